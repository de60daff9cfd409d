//! Binds directories of the node's mount, and binds them again after its client has been restarted.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_mount::mounts::{self, MountEntry};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::statvfs;

use super::{Node, failed};
use crate::status::{Result, status};

/// A name in the path of every directory at which the kubelet has a CSI volume published.
const KUBELET_DIRECTORY: &str = "kubernetes.io~csi";

pub fn mounted_at(target: &Path) -> Result<Option<MountEntry>> {
    mounts::at(target).map_err(failed("read the mount table"))
}

/// Removes every mount at a path. A healed volume has one for each client that it has seen.
pub fn unmount_all(target: &Path) -> Result<()> {
    while mounted_at(target)?.is_some() {
        let unmounted = umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        unmounted.map_err(|errno| failed(format!("unmount {}", target.display()))(errno.into()))?;
    }
    Ok(())
}

fn is_dead(mountpoint: &Path) -> bool {
    matches!(statvfs(mountpoint), Err(Errno::ENOTCONN | Errno::ECONNABORTED))
}

fn change(source: Option<&Path>, target: &Path, flags: MsFlags) -> Result<()> {
    let mounted = mount(source, target, None::<&str>, flags, None::<&str>);
    mounted.map_err(|errno| failed(format!("mount at {}", target.display()))(errno.into()))
}

pub fn bind(source: &Path, target: &Path) -> Result<()> {
    change(Some(source), target, MsFlags::MS_BIND)
}

/// Binds by way of a private mount. Flags do not propagate to the kubelet's namespace once a mount is there. And the
/// target must not be a peer of the node's mount, or healing a writable volume would cover a read-only one.
fn bind_with_flags(source: &OwnedFd, target: &Path, flags: MsFlags) -> Result<()> {
    let made = nix::unistd::mkdtemp(&std::env::temp_dir().join("forebay-csi-XXXXXX"));
    let between = made.map_err(|errno| failed("create a temporary directory")(errno.into()))?;
    let bound = (|| {
        bind(&PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd())), &between)?;
        change(None, &between, MsFlags::MS_PRIVATE)?;
        change(
            None,
            &between,
            MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | flags,
        )?;
        bind(&between, target)
    })();
    bound.and(unmount_all(&between)).and(std::fs::remove_dir(&between).map_err(failed("remove a temporary directory")))
}

impl Node {
    /// Without this check, a pod could get an empty directory on the node's own disk.
    pub(super) fn live_mount(&self) -> Result<MountEntry> {
        let ours = mounts::ours().map_err(failed("read the mount table"))?;
        let live = mounted_at(&self.mount)?.filter(|entry| ours.contains(entry) && !is_dead(&self.mount));
        live.ok_or_else(|| {
            status!(Unavailable, "no Forebay client serves {}: start the node's mount", self.mount.display())
        })
    }

    /// Finds a path below the mount, without following a symlink.
    pub(super) fn open(&self, path: &Path, flags: OFlag) -> Result<OwnedFd> {
        let root = File::open(&self.mount).map_err(failed(format!("open {}", self.mount.display())))?;
        let confined = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
        let how = OpenHow::new().flags(flags | OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(confined);
        openat2(&root, &Path::new(".").join(path), how).map_err(|errno| match errno {
            Errno::ENOENT => status!(NotFound, "the filesystem has no /{}", path.display()),
            Errno::ELOOP | Errno::ENOTDIR => {
                status!(InvalidArgument, "/{} has a symlink, or is no directory", path.display())
            }
            errno => failed(format!("open /{}", path.display()))(errno.into()),
        })
    }

    pub(super) fn publish_directory(&self, path: &Path, target: &Path, flags: MsFlags) -> Result<()> {
        let (live, source) = (self.live_mount()?, self.open(path, OFlag::O_DIRECTORY)?);
        match mounted_at(target)? {
            Some(present)
                if present.root != live.root.join(path) || present.read_only != flags.contains(MsFlags::MS_RDONLY) =>
            {
                return Err(status!(
                    AlreadyExists,
                    "{} has another volume, or the other access mode",
                    target.display()
                ));
            }
            Some(_) if !is_dead(target) => return Ok(()),
            Some(_) => {}
            None => std::fs::create_dir_all(target).map_err(failed(format!("create {}", target.display())))?,
        }
        bind_with_flags(&source, target, flags)
    }

    /// Covers each dead volume of this filesystem with a live one. Pods with `HostToContainer` propagation then see that.
    pub(super) fn heal(&self) {
        let (Ok(live), Ok(all)) = (self.live_mount(), mounts::ours()) else { return };
        let filesystem = |entry: &MountEntry| entry.source.split_once('/').map(|(_, rest)| rest.to_owned());
        for old in all.iter().filter(|entry| entry.device != live.device && filesystem(entry) == filesystem(&live)) {
            let target = &old.mountpoint;
            let is_volume = target.iter().any(|name| name == KUBELET_DIRECTORY);
            let (Ok(path), true) = (old.root.strip_prefix(&live.root), is_volume) else { continue };
            let Ok(_claim) = self.claim_within(target, Duration::ZERO) else { continue };
            if !mounted_at(target).is_ok_and(|top| top.as_ref() == Some(old)) || !is_dead(target) {
                continue;
            }
            let mut flags = MsFlags::empty();
            flags.set(MsFlags::MS_RDONLY, old.read_only);
            flags.set(MsFlags::MS_NOEXEC, old.no_exec);
            match self.publish_directory(path, target, flags) {
                Ok(()) => {
                    tracing::info!(target = %target.display(), "bound a volume again after a restart of the client")
                }
                Err(status) => {
                    tracing::debug!(target = %target.display(), reason = status.message, "cannot bind a volume again")
                }
            }
        }
    }
}
