//! Lists this node's mounts from `/proc/self/mountinfo`, and unmounts or aborts them.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// Filesystem type of a Forebay mount in `/proc/mounts`.
pub const FSTYPE: &str = "fuse.forebay";
/// The same for a mount with the option `blkdev`.
const BLOCK_FSTYPE: &str = "fuseblk.forebay";
/// Filesystem type of an automounter's trigger, which is meant to be mounted on or below.
pub(crate) const AUTOFS: &str = "autofs";
/// The FUSE subtype: the part after `fuse.`.
pub const SUBTYPE: &str = "forebay";
/// The FUSE subtype of a dataset mount.
pub const DATASETS_SUBTYPE: &str = "forebay-datasets";
/// How long [`MountEntry::is_dead`] waits for an answer. A dead connection fails at once.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// Where the kernel lists FUSE connections, by device number.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// A mount.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountEntry {
    /// Device, `major:minor`.
    pub device: String,
    /// The directory of the filesystem that it shows; `/` unless it is a bind mount.
    pub root: PathBuf,
    /// Whether this mount refuses changes.
    pub read_only: bool,
    /// Whether it runs no programs.
    pub no_exec: bool,
    pub mountpoint: PathBuf,
    /// Filesystem type, such as `ext4`.
    pub fstype: String,
    /// Source, such as `/dev/sda1`.
    pub source: String,
}

/// Everything mounted in this process's namespace, in the order it was mounted.
pub fn all() -> io::Result<Vec<MountEntry>> {
    Ok(std::fs::read("/proc/self/mountinfo")?.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// The mount at a path; the topmost if there are several.
pub fn at(mountpoint: &Path) -> io::Result<Option<MountEntry>> {
    Ok(all()?.into_iter().rfind(|entry| entry.mountpoint == mountpoint))
}

/// Whether an automounter manages `path` or a directory above it. Does not access the path.
pub(crate) fn is_automounted(path: &Path) -> bool {
    all().unwrap_or_default().iter().any(|entry| entry.fstype == AUTOFS && path.starts_with(&entry.mountpoint))
}

/// All Forebay mounts.
pub fn ours() -> io::Result<Vec<MountEntry>> {
    Ok(all()?.into_iter().filter(MountEntry::is_ours).collect())
}

/// Parses one line of mountinfo: `id parent major:minor root mountpoint options [optional...] - type source options`.
fn parse(line: &[u8]) -> Option<MountEntry> {
    let mut fields = line.split(|byte| *byte == b' ');
    let device = String::from_utf8_lossy(fields.nth(2)?).into_owned();
    let [root, mountpoint] =
        [fields.next()?, fields.next()?].map(|path| PathBuf::from(OsString::from_vec(unescape(path))));
    let options = fields.next()?;
    let [read_only, no_exec] =
        [&b"ro"[..], b"noexec"].map(|flag| options.split(|byte| *byte == b',').any(|it| it == flag));
    fields.find(|field| *field == b"-")?;
    let fstype = String::from_utf8_lossy(&unescape(fields.next()?)).into_owned();
    let source = String::from_utf8_lossy(&unescape(fields.next()?)).into_owned();
    Some(MountEntry { device, root, read_only, no_exec, mountpoint, fstype, source })
}

/// Decodes the kernel's octal escapes for whitespace and backslashes.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, tail)) = rest.split_first() {
        let octal = tail.get(..3).filter(|digits| *first == b'\\' && digits.iter().all(|d| (b'0'..=b'7').contains(d)));
        match octal {
            Some(digits) => {
                out.push(digits.iter().fold(0u8, |value, digit| value.wrapping_mul(8) + (digit - b'0')));
                rest = &tail[3..];
            }
            None => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    out
}

impl MountEntry {
    /// Whether this is a Forebay mount other than a dataset mount.
    pub(crate) fn is_ours(&self) -> bool {
        self.fstype == FSTYPE || self.is_blkdev()
    }

    /// Whether this is a Forebay mount with the option `blkdev`.
    pub(crate) fn is_blkdev(&self) -> bool {
        self.fstype == BLOCK_FSTYPE
    }

    /// The name of the FUSE connection: the device number as the kernel encodes it internally.
    fn connection(&self) -> Option<u32> {
        let (major, minor) = self.device.split_once(':')?;
        Some(major.parse::<u32>().ok()? << 20 | minor.parse::<u32>().ok()?)
    }

    /// Unmounts it, unless it is no longer the mount at its mountpoint. With `lazy`, it is detached even if files are
    /// open, and ends when the last one is closed.
    pub fn unmount(&self, lazy: bool) -> io::Result<()> {
        if at(&self.mountpoint)?.is_none_or(|entry| entry.device != self.device) {
            return Ok(());
        }
        let flags = if lazy { MntFlags::MNT_DETACH } else { MntFlags::empty() };
        Ok(umount2(&self.mountpoint, flags | MntFlags::UMOUNT_NOFOLLOW)?)
    }

    /// Whether this is a dataset mount whose daemon has exited.
    pub(crate) fn is_dead_dataset_mount(&self) -> bool {
        self.fstype.strip_prefix("fuse.") == Some(DATASETS_SUBTYPE) && self.is_dead()
    }

    /// Whether its FUSE connection has ended.
    pub(crate) fn is_dead(&self) -> bool {
        // The kernel never answers statfs from a cache. It blocks if the daemon is alive but stuck, hence the thread.
        let (mountpoint, (sender, answer)) = (self.mountpoint.clone(), std::sync::mpsc::channel());
        std::thread::spawn(move || sender.send(nix::sys::statvfs::statvfs(&mountpoint)));
        matches!(answer.recv_timeout(PROBE_WAIT), Ok(Err(Errno::ENOTCONN | Errno::ECONNABORTED)))
    }

    /// Aborts the FUSE connection, so that all waiting and future requests fail at once.
    pub fn abort(&self) -> io::Result<()> {
        self.abort_switch()?.write_all(b"1")
    }

    /// Opens the control file that aborts the connection when written to. Mounts fusectl if needed, as systemd would.
    pub(crate) fn abort_switch(&self) -> io::Result<File> {
        let connection = self.connection().ok_or(io::ErrorKind::InvalidData)?;
        let path = Path::new(CONNECTIONS).join(connection.to_string()).join("abort");
        if !path.exists() {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            // If another process has just mounted it, the open succeeds. Otherwise the open reports the failure.
            let _ = mount(Some("fusectl"), CONNECTIONS, Some("fusectl"), flags, None::<&str>);
        }
        File::options().write(true).open(path)
    }

    /// Returns up to 8 processes that have open files or their working directory in the mount, as `pid (name)`.
    pub fn holders(&self) -> Vec<String> {
        const MOST: usize = 8;
        let Ok(processes) = std::fs::read_dir("/proc") else { return Vec::new() };
        let own = std::process::id().to_string();
        let pids = processes.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        pids.filter(|pid| *pid != own && pid.bytes().all(|byte| byte.is_ascii_digit()))
            .filter(|pid| self.is_held_by(Path::new("/proc").join(pid).as_path()))
            .map(|pid| {
                let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
                format!("{pid} ({})", name.trim())
            })
            .take(MOST)
            .collect()
    }

    fn is_held_by(&self, process: &Path) -> bool {
        let inside = |link: PathBuf| std::fs::read_link(link).is_ok_and(|target| target.starts_with(&self.mountpoint));
        let open = || {
            let files = std::fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
            files.into_iter().any(|file| inside(file.path()))
        };
        ["cwd", "root", "exe"].iter().any(|link| inside(process.join(link))) || open()
    }
}

#[cfg(test)]
#[path = "mounts_tests.rs"]
mod tests;
