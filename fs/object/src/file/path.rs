//! Resolves keys to open files, one path component at a time and without following symlinks.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use forebay_wire::tier::TierUser;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open, openat};
use nix::sys::stat::{Mode, fstat, fstatat};

use super::access::{SEARCH, may};
use super::identity::{assume, assume_root, can_assume};
use super::{FileTier, TEMP_PREFIX};
use crate::name;

// With O_PATH, passing through a directory needs no permission to list it.
const DIR: OFlag = OFlag::O_PATH.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);
// Without O_NONBLOCK, opening a FIFO would block until it has a writer.
const FILE: OFlag = OFlag::O_RDONLY.union(OFlag::O_NONBLOCK).union(OFlag::O_CLOEXEC);

impl FileTier {
    /// Opens the tier's root.
    pub(super) fn open_root(&self) -> io::Result<OwnedFd> {
        match open(&self.root, DIR, Mode::empty()) {
            // Attaching the tier gives users the way to its root.
            Err(Errno::EACCES) if self.user.is_some() => {
                let _root = assume_root()?;
                Ok(open(&self.root, DIR, Mode::empty())?)
            }
            opened => Ok(opened?),
        }
    }

    /// Opens the directory `dir`. If `user` is given, checks search permission on it and on every directory leading to
    /// it.
    pub(super) fn open_dir(&self, dir: &str, user: Option<&TierUser>) -> io::Result<OwnedFd> {
        let mut fd = self.open_root()?;
        may(&fd, user, SEARCH)?;
        for part in dir.split('/').filter(|part| !part.is_empty()) {
            fd = step(&fd, part)?;
            may(&fd, user, SEARCH)?;
        }
        Ok(fd)
    }

    /// Opens the regular file `key`, and its directory.
    pub(super) fn open_file(&self, key: &str) -> io::Result<(File, OwnedFd)> {
        let (dir, name) = name::split(key);
        match self.open_dir(dir, None).and_then(|dir| Ok((open_file_in(&dir, name)?, dir))) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied && self.user.is_none() && can_assume() => {
                self.open_as_owners(dir, name)
            }
            opened => opened,
        }
    }

    /// Opens a file on a server that squashes root, taking each step as the owner of what it needs access to. Recalls
    /// need this: they serve all users of a file, whose access was checked when it was imported.
    fn open_as_owners(&self, dir: &str, name: &str) -> io::Result<(File, OwnedFd)> {
        let owner = |stat: nix::libc::stat| TierUser { uid: stat.st_uid, gid: stat.st_gid, groups: Vec::new() };
        let mut fd = self.open_root()?;
        for part in dir.split('/').filter(|part| !part.is_empty()) {
            let _owner = assume(Some(&owner(fstat(&fd)?)))?;
            fd = step(&fd, part)?;
        }
        let _directory_owner = assume(Some(&owner(fstat(&fd)?)))?;
        let file = open_file_in(&fd, name).or_else(|_| {
            let _file_owner = assume(Some(&owner(fstatat(&fd, name, AtFlags::AT_SYMLINK_NOFOLLOW)?)))?;
            open_file_in(&fd, name)
        })?;
        Ok((file, fd))
    }
}

/// Opens `dir` again, for listing, flushing or changing it.
pub(super) fn readable(dir: &impl AsFd) -> io::Result<OwnedFd> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    openat(dir, ".", flags, Mode::empty()).map_err(|errno| described(errno, dir, ""))
}

/// Adds the mode and owner of `name`, or of `dir` if that is the obstacle, to a refusal.
pub(super) fn described(errno: Errno, dir: &impl AsFd, name: &str) -> io::Error {
    if errno != Errno::EACCES {
        return errno.into();
    }
    let of_name = fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW).map(|stat| ("it", stat));
    let Ok((what, stat)) = of_name.or_else(|_| fstat(dir).map(|stat| ("the directory", stat))) else {
        return errno.into();
    };
    let (mode, owner, group) = (stat.st_mode & 0o7777, stat.st_uid, stat.st_gid);
    let reason = format!("permission denied; {what} has mode {mode:04o}, owner {owner} and group {group}");
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

/// Opens the subdirectory `name` of `dir`.
pub(super) fn step(dir: &OwnedFd, name: &str) -> io::Result<OwnedFd> {
    openat(dir, name, DIR | OFlag::O_NOFOLLOW, Mode::empty()).map_err(|errno| described(errno, dir, name))
}

/// Opens the regular file `name` in `dir`. Other file types are treated as absent.
pub(super) fn open_file_in(dir: &OwnedFd, name: &str) -> io::Result<File> {
    if name.is_empty() || name.starts_with(TEMP_PREFIX) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let opened = openat(dir, name, FILE | OFlag::O_NOFOLLOW, Mode::empty());
    let file = File::from(opened.map_err(|errno| described(errno, dir, name))?);
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Whether an open failed because it hit a symlink.
pub(super) fn is_link(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::ELOOP as i32)
}
