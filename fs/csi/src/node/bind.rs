//! Binds directories of the node's mount, and binds them again after its client has been restarted.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_mount::mounts::{self, MountEntry};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statvfs::statvfs;

use super::{Node, failed};
use crate::status::{Result, status};

/// One of these names is in every path at which the kubelet has a CSI volume published, or has bound a `subPath` of it.
const KUBELET_DIRECTORIES: [&str; 2] = ["kubernetes.io~csi", SUBPATHS];
const SUBPATHS: &str = "volume-subpaths";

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
    let folder = made.map_err(|errno| failed("create a temporary directory")(errno.into()))?;
    let (source, between) = (PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd())), folder.join("mount"));
    let is_file = source.metadata().is_ok_and(|found| !found.is_dir());
    let bound = (|| {
        let made = if is_file { std::fs::write(&between, "") } else { std::fs::create_dir(&between) };
        made.map_err(failed("create a temporary mountpoint"))?;
        bind(&source, &between)?;
        change(None, &between, MsFlags::MS_PRIVATE)?;
        change(
            None,
            &between,
            MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | flags,
        )?;
        bind(&between, target)
    })();
    let unmounted = unmount_all(&between);
    // Nothing recursive, because the volume may still be there. If this fails, so does the next call.
    let _ = if is_file { std::fs::remove_file(&between) } else { std::fs::remove_dir(&between) };
    bound.and(unmounted).and(std::fs::remove_dir(&folder).map_err(failed("remove a temporary directory")))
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
    /// Returns the number of volumes that stay dead.
    pub(super) fn heal(&self) -> usize {
        let (live, all) = (self.live_mount().ok(), mounts::ours().unwrap_or_default());
        let is_volume =
            |old: &&MountEntry| old.mountpoint.iter().any(|name| KUBELET_DIRECTORIES.iter().any(|it| name == *it));
        let stays_dead = |old: &&MountEntry| {
            let target = &old.mountpoint;
            let Ok(_claim) = self.claim_within(target, Duration::ZERO) else { return false };
            let is_top = mounted_at(target).is_ok_and(|top| top.as_ref() == Some(old));
            is_top && is_dead(target) && !live.as_ref().is_some_and(|live| self.bind_again(old, live))
        };
        let is_old = |entry: &&MountEntry| live.as_ref().is_none_or(|live| entry.device != live.device);
        all.iter().filter(is_volume).filter(is_old).filter(stays_dead).count()
    }

    fn bind_again(&self, old: &MountEntry, live: &MountEntry) -> bool {
        let filesystem = |entry: &MountEntry| entry.source.split_once('/').map(|(_, rest)| rest.to_owned());
        // A failed lookup in the dead mount marks a name like this, and the kernel then refuses to cover its mounts. The
        // kubelet binds a missing `subPath` again, but would give a pod the empty directory below a volume.
        let is_subpath = old.mountpoint.iter().any(|name| name == SUBPATHS);
        let unlinked = old.root.as_os_str().as_bytes().strip_suffix(b"//deleted").filter(|_| is_subpath);
        let root = unlinked.map_or(old.root.as_path(), |root| Path::new(OsStr::from_bytes(root)));
        let (Ok(path), true) = (root.strip_prefix(&live.root), filesystem(old) == filesystem(live)) else {
            return false;
        };
        let (mut flags, target) = (MsFlags::empty(), old.mountpoint.display());
        flags.set(MsFlags::MS_RDONLY, old.read_only);
        flags.set(MsFlags::MS_NOEXEC, old.no_exec);
        // A `subPath` may be a file.
        let bound = self.open(path, OFlag::empty()).and_then(|source| {
            unlinked.map_or(Ok(()), |_| unmount_all(&old.mountpoint))?;
            bind_with_flags(&source, &old.mountpoint, flags)
        });
        match &bound {
            Ok(()) => tracing::info!(%target, "bound a volume again after a restart of the client"),
            Err(status) => tracing::debug!(%target, reason = status.message, "cannot bind a volume again"),
        }
        bound.is_ok()
    }
}
