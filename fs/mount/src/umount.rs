//! Flushes a mount from outside its daemon, for `forebay local sync` and as the helper of umount(8).
//!
//! Without a loop device, the kernel ends a FUSE connection without asking the daemon, so `umount` would return before
//! closed files are durable. umount(8) runs one of [`HELPERS`] instead if that exists, which flushes first.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::libc::{ENOTCONN, O_PATH};

use crate::mounts;
use crate::node::force::real_path;

/// The links to `forebay-client` that umount(8) looks for, by the mount's type.
pub(crate) const HELPERS: [&str; 2] = ["/sbin/umount.fuse.forebay", "/sbin/umount.fuseblk.forebay"];
/// umount(8) itself.
pub const PROGRAM: &str = "/bin/umount";

/// Why [`sync`] failed.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The mount table cannot be read.
    #[error("cannot read /proc/self/mountinfo: {0}; is /proc mounted?")]
    Table(io::Error),
    /// There is no such mount.
    #[error("no Forebay filesystem is mounted {place}; 'findmnt -t fuse.forebay,fuseblk.forebay' lists the mounts")]
    NotMounted {
        /// `at` and the path, or `on this node`.
        place: String,
    },
    /// Some data may not be durable.
    #[error("cannot flush {}: {source}; {remedy}", mountpoint.display())]
    Flush {
        mountpoint: PathBuf,
        source: io::Error,
        /// What to do.
        remedy: &'static str,
    },
}

/// Makes everything durable that was written to a mount, or to all mounts. Returns the mountpoints. A mount that fails
/// does not keep the others from being flushed.
pub fn sync(mountpoint: Option<&Path>) -> Result<Vec<PathBuf>, SyncError> {
    let results: Vec<_> = chosen(mountpoint)?.into_iter().map(|entry| sync_one(entry.mountpoint)).collect();
    results.into_iter().collect()
}

/// The Forebay mounts at a path, or all of them. Fails if there is none.
pub(crate) fn chosen(mountpoint: Option<&Path>) -> Result<Vec<mounts::MountEntry>, SyncError> {
    let wanted = mountpoint.map(real_path);
    let mut all = mounts::ours().map_err(SyncError::Table)?;
    all.retain(|found| wanted.as_ref().is_none_or(|wanted| *wanted == found.mountpoint));
    if all.is_empty() {
        let place = mountpoint.map_or_else(|| "on this node".to_owned(), |at| format!("at {}", at.display()));
        return Err(SyncError::NotMounted { place });
    }
    Ok(all)
}

fn sync_one(mountpoint: PathBuf) -> Result<PathBuf, SyncError> {
    let flushed = File::open(&mountpoint).and_then(|root| {
        // Unlike `syncfs`, this ends at `timeo` on a hard mount.
        let first = forebay_fuse::flush::request(&root);
        if first == Err(Errno::ETIMEDOUT) {
            return Ok(first?);
        }
        // This hands the dirty pages of shared mappings to the daemon.
        let pages = nix::unistd::syncfs(&root);
        Ok(first.and(forebay_fuse::flush::request(&root)).and(pages)?)
    });
    let Err(source) = flushed else { return Ok(mountpoint) };
    let remedy = match source.raw_os_error() {
        Some(ENOTCONN) => "its client has died, so unmount it and mount again",
        _ => "see 'forebay status' and the client's log",
    };
    Err(SyncError::Flush { mountpoint, source, remedy })
}

/// Returns the arguments if this process was started as the helper of umount(8): the mountpoint, then flags.
pub fn helper_arguments() -> Option<Vec<OsString>> {
    let mut arguments = std::env::args_os();
    let name = PathBuf::from(arguments.next()?);
    HELPERS.iter().find(|helper| Path::new(helper).file_name() == name.file_name())?;
    Some(arguments.collect())
}

/// Flushes the mount, then becomes umount(8). Returns only if that cannot be started.
///
/// As on a local disk, a failed flush does not prevent the unmount. A lazy or forced unmount does not wait at all, and
/// with `-N` the path belongs to another mount namespace.
pub fn run_helper(arguments: &[OsString]) -> io::Error {
    // By this name, a hard mount knows that the open below must end at `timeo`.
    let _ = nix::sys::prctl::set_name(c"umount.forebay");
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    if let Some(mountpoint) = arguments.first().map(Path::new).filter(|_| !["-l", "-f", "-N"].into_iter().any(has))
        // umount(8) gives a path, and answers a flag such as `--version` itself.
        && !mountpoint.as_os_str().as_encoded_bytes().starts_with(b"-")
        && let Err(error) = File::open(mountpoint).and_then(|root| Ok(forebay_fuse::flush::request(&root)?))
        // A dead client has nothing to flush.
        && error.raw_os_error() != Some(ENOTCONN)
    {
        let mountpoint = mountpoint.display();
        forebay_program::message!("umount: cannot flush {mountpoint}: {error}; data may be lost, see the client's log");
    }
    let mut umount = Command::new(PROGRAM);
    if let Some(mountpoint) = arguments.first().filter(|_| has("-l") && !has("-N"))
        && let Ok(lifeline) = hold(Path::new(mountpoint))
    {
        umount.stdin(lifeline);
    }
    umount.args(["--internal-only", "--no-canonicalize"]).args(arguments).exec()
}

/// Starts a process that holds a mount until the returned pipe is closed. On a loop device, the last holder waits for the
/// daemon and cannot be killed, and that must not be a lazy unmount.
fn hold(mountpoint: &Path) -> io::Result<io::PipeWriter> {
    mounts::at(mountpoint)?.filter(mounts::MountEntry::is_blkdev).ok_or(io::ErrorKind::NotFound)?;
    let (root, (reader, writer)) = (File::options().read(true).custom_flags(O_PATH).open(mountpoint)?, io::pipe()?);
    Command::new("/bin/cat").stdin(reader).stdout(Stdio::null()).stderr(root).current_dir("/").spawn().map(|_| writer)
}
