//! Volumes with `volumeMode: Block`: images that `forebay block` attaches. The pods of a node share one loop device.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use forebay_mount::mounts::{self, MountEntry};
use nix::fcntl::OFlag;

use super::bind::{bind, mounted_at};
use super::{Node, failed};
use crate::id::VolumeId;
use crate::proto;
use crate::status::{Result, status};

fn run(program: impl AsRef<OsStr>, words: &[&str], path: &Path) -> Result<String> {
    let name = program.as_ref().display().to_string();
    let done = Command::new(program).args(words).arg(path).output().map_err(failed(format!("run {name}")))?;
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned()),
        false => Err(status!(FailedPrecondition, "{}", String::from_utf8_lossy(&done.stderr).trim())),
    }
}

/// Runs `forebay block`, from the directory of this program.
fn block(words: &[&str], path: &Path) -> Result<String> {
    let program = std::env::current_exe().map_err(failed("find this program"))?.with_file_name("forebay");
    run(program, &[&["block"], words].concat(), path)
}

/// This node's loop devices with this backing file, and whether each is read-only. It works on a dead mount too.
fn devices_of(image: &Path) -> Vec<(PathBuf, bool)> {
    let describe = |device: std::fs::DirEntry| {
        let value =
            |name| std::fs::read_to_string(device.path().join(name)).ok().map(|text| text.trim_end().to_owned());
        let backing = value("loop/backing_file")?;
        // Once its mount has been detached, the kernel shows the path from the filesystem's root.
        let is_it = Path::new(&backing) == image
            || image.ends_with(backing.trim_start_matches('/')) && !Path::new(&backing).exists();
        is_it.then(|| (Path::new("/dev").join(device.file_name()), value("ro").as_deref() == Some("1")))
    };
    std::fs::read_dir("/sys/block").into_iter().flatten().flatten().filter_map(describe).collect()
}

pub fn is_device(entry: &MountEntry) -> bool {
    entry.root.parent() == Some(Path::new("/"))
        && entry.root.to_string_lossy().starts_with("/loop")
        && !entry.fstype.starts_with("fuse")
}

/// Reads from a published device, past the page cache.
pub fn need_working(device: &Path) -> Result<()> {
    #[repr(align(4096))]
    struct Block([u8; 4096]);
    let opened = File::options().read(true).custom_flags(OFlag::O_DIRECT.bits()).open(device);
    opened.and_then(|mut file| file.read(&mut Block([0; 4096]).0)).map(drop).map_err(|error| {
        status!(
            FailedPrecondition,
            "its device has lost the node's Forebay client: {error}: delete its pods on this node"
        )
    })
}

impl Node {
    pub(super) fn image_size(&self, id: &VolumeId) -> Result<u64> {
        self.live_mount()?;
        let found = File::from(self.open(Path::new(&id.path()), OFlag::empty())?)
            .metadata()
            .map_err(failed("inspect the image"))?;
        found.is_file().then_some(found.len()).ok_or_else(|| status!(InvalidArgument, "/{} is no image", id.path()))
    }

    pub(super) fn publish_image(&self, id: &VolumeId, target: &Path, read_only: bool) -> Result<()> {
        let image = self.mount.join(id.path());
        let _claim = self.claim(&image)?;
        self.image_size(id)?;
        if let Some(present) = mounted_at(target)? {
            let is_it = devices_of(&image).iter().any(|(device, _)| device.file_name() == present.root.file_name());
            return if is_it {
                need_working(target)
            } else {
                Err(status!(AlreadyExists, "{} has another volume", target.display()))
            };
        }
        // The file comes before the device, so that the call which unpublishes it knows of both.
        File::create(target).map_err(failed(format!("create {}", target.display())))?;
        let attached = run("losetup", &["--list", "--noheadings", "--output", "NAME", "--associated"], &image)?;
        let is_live = |device: &PathBuf| attached.split_whitespace().any(|name| Path::new(name) == device);
        let device = match devices_of(&image).into_iter().find(|(device, its)| *its == read_only && is_live(device)) {
            Some((device, _)) => device,
            None => block(if read_only { &["attach", "--ro"] } else { &["attach"] }, &image)?.into(),
        };
        bind(&device, target)
    }

    /// Detaches the devices of an image that no pod has any longer.
    pub(super) fn release_image(&self, id: &VolumeId) -> Result<()> {
        let image = self.mount.join(id.path());
        let (_claim, all) = (self.claim(&image)?, mounts::all().map_err(failed("read the mount table"))?);
        for (device, _) in devices_of(&image) {
            if !all.iter().any(|entry| is_device(entry) && entry.root.file_name() == device.file_name()) {
                block(&["detach"], &device)?;
            }
        }
        Ok(())
    }

    pub(super) fn expand(&self, request: proto::Published) -> Result<proto::Expanded> {
        let image = self.mount.join(VolumeId::parse(&request.volume_id)?.path());
        devices_of(&image).iter().try_for_each(|(device, _)| run("losetup", &["--set-capacity"], device).map(drop))?;
        Ok(proto::Expanded::default())
    }
}
