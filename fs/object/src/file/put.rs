//! Atomic file writes: write a temporary file next to the target, flush it, and move it into place.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::Timestamp;
use forebay_wire::tier::{TierError, TierUser};
use futures::stream::{Stream, StreamExt};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, RenameFlags, openat, renameat, renameat2};
use nix::libc::{ENOENT, ESTALE};
use nix::sys::stat::{Mode, fchmod, fstat, fstatat, futimens, mkdirat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchown, linkat};

use super::access::{SEARCH, WRITE, may, may_replace};
use super::identity::{assume, assume_root, can_assume};
use super::partial::{explain_temp, remove};
use super::path::{described, readable, step};
use super::{FileTier, TEMP_PREFIX, object};
use crate::{Modes, ObjectMeta, PutMode, name};

/// Maximum number of retries when the directory that a write created has been replaced.
const MAX_REPLACED_RETRIES: u32 = 16;

/// A write in progress. Dropping it before it completes removes the temporary file.
struct Part {
    dir: OwnedFd,
    name: String,
    temp: String,
    file: File,
    placed: bool,
    user: Option<TierUser>,
    /// The permission bits that the file gets once it is complete.
    bits: u32,
    group: Option<u32>,
    mtime: Option<Timestamp>,
}

impl Drop for Part {
    fn drop(&mut self) {
        if !self.placed {
            let _user = assume(self.user.as_ref());
            // A failure cannot be handled here. The leftover file has a recognisable name and is never listed.
            let _ = remove(&self.dir, &self.temp);
        }
    }
}

impl FileTier {
    pub(crate) async fn put<S>(
        self: Arc<Self>,
        key: &str,
        mut data: S,
        mode: PutMode,
        modes: Modes,
    ) -> Result<ObjectMeta, TierError>
    where
        S: Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    {
        let owned = key.to_owned();
        let begin = move |tier: &Self| tier.begin(&owned, mode, &modes).map_err(|e| tier.explain_write(&owned, &e));
        let mut part = self.clone().block(key, begin).await?;
        while let Some(bytes) = data.next().await {
            let (bytes, owned) = (bytes?, key.to_owned());
            let write = move |tier: &Self| {
                part.file.write_all(&bytes).map_err(|e| tier.explain_write(&owned, &e))?;
                Ok(part)
            };
            part = self.clone().block(key, write).await?;
        }
        let owned = key.to_owned();
        let end = move |tier: &Self| end(part, &owned, mode).map_err(|e| tier.explain_write(&owned, &e));
        self.block(key, end).await
    }

    /// Copies with `copy_file_range`, so that a file server or a filesystem with reflinks does the work.
    pub(crate) async fn copy(self: Arc<Self>, from: &str, key: &str, modes: Modes) -> Result<ObjectMeta, TierError> {
        let (from, to) = (from.to_owned(), key.to_owned());
        let copy = move |tier: &Self| {
            let copied = tier.begin(&to, PutMode::Overwrite, &modes).and_then(|mut part| {
                io::copy(&mut tier.open_file(&from)?.0, &mut part.file)?;
                end(part, &to, PutMode::Overwrite)
            });
            copied.map_err(|e| tier.explain_write(&to, &e))
        };
        self.block(key, copy).await
    }

    fn begin(&self, key: &str, mode: PutMode, modes: &Modes) -> io::Result<Part> {
        let (_, name) = name::split(key);
        if name.is_empty() || name.starts_with(TEMP_PREFIX) {
            return Err(io::Error::new(io::ErrorKind::InvalidFilename, "this name is reserved"));
        }
        let gone = |error: &io::Error| [Some(ENOENT), Some(ESTALE)].contains(&error.raw_os_error());
        let mut tries = 0;
        loop {
            match self.begin_once(key, mode, modes) {
                // A concurrent write replaced our new, still empty directory with its own; see `make_dir`.
                Err(error) if gone(&error) && tries < MAX_REPLACED_RETRIES => tries += 1,
                begun => return begun,
            }
        }
    }

    fn begin_once(&self, key: &str, mode: PutMode, modes: &Modes) -> io::Result<Part> {
        let (dir, name) = name::split(key);
        let (dir, excluded) = self.make_dirs(dir, &modes.directories)?;
        may_replace(&dir, name, self.user.as_ref())?;
        // `end` decides. This check spares a repeated export the time and the space for a second copy.
        if mode == PutMode::Create && fstatat(&dir, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok() {
            return Err(Errno::EEXIST.into());
        }
        let temp = self.temp_name(name)?;
        let file = create_temp(&dir, &temp)?;
        let bits = (u32::from(modes.file) & 0o777 & !excluded) | 0o400;
        let (user, group, mtime) = (self.user.clone(), modes.group, modes.mtime);
        Ok(Part { dir, name: name.to_owned(), temp, file, placed: false, user, bits, group, mtime })
    }

    /// Opens the directory `dir`, durably creating any missing components. `modes` are those of its last components.
    /// Also returns the permission bits of the users that `modes` keeps out and the actual directories let in.
    pub(super) fn make_dirs(&self, dir: &str, modes: &[u16]) -> io::Result<(OwnedFd, u32)> {
        let user = self.user.as_ref();
        let parts: Vec<&str> = dir.split('/').filter(|part| !part.is_empty()).collect();
        let wanted = |depth: usize| (depth + modes.len()).checked_sub(parts.len() + 1).map(|at| u32::from(modes[at]));
        let mut fd = self.open_root()?;
        may(&fd, user, SEARCH)?;
        let mut excluded = admitted_beyond(&fd, wanted(0))?;
        for (at, part) in parts.iter().enumerate() {
            let mode = wanted(at + 1);
            fd = match step(&fd, part) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    make_dir(&fd, part, &self.temp_name(part)?, user, mode.map_or(0o755, |mode| mode & !excluded))?
                }
                other => other?,
            };
            may(&fd, user, SEARCH)?;
            let open_to = admitted_beyond(&fd, mode)?;
            if open_to != 0 && *part == name::EVICTED {
                // Release 0.1.0 left evicted data readable. If this fails, the new object's own mode still holds.
                let _ = readable(&fd).map(|dir| fchmod(&dir, Mode::S_IRWXU));
            }
            excluded |= open_to;
        }
        Ok((fd, excluded))
    }
}

/// Returns the permission bits of the classes, group and others, that may enter `dir` but not a directory of `mode`.
fn admitted_beyond(dir: &OwnedFd, mode: Option<u32>) -> io::Result<u32> {
    let Some(mode) = mode else { return Ok(0) };
    Ok((fstat(dir)?.st_mode & !mode & 0o011) * 7)
}

/// Creates a hidden file that only its owner can read.
fn create_temp(dir: &OwnedFd, temp: &str) -> io::Result<File> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let opened = openat(dir, temp, flags, Mode::from_bits_truncate(0o600));
    Ok(File::from(opened.map_err(|errno| described(errno, dir, ""))?))
}

/// Fails if creating a file in `dir` is forbidden. Other obstacles, such as a full disk, may be gone when it matters.
pub(super) fn try_create(dir: &OwnedFd, temp: &str) -> io::Result<()> {
    match create_temp(dir, temp) {
        Ok(file) => {
            drop(file);
            remove(dir, temp)
        }
        Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => Err(e),
        Err(_) => Ok(()),
    }
}

fn make_dir(parent: &OwnedFd, name: &str, temp: &str, user: Option<&TierUser>, mode: u32) -> io::Result<OwnedFd> {
    may(parent, user, WRITE | SEARCH)?;
    // Use a temporary name, so that a concurrent write cannot find it before it has its owner and mode.
    let bits = (mode & 0o777) | 0o700;
    mkdirat(parent, temp, Mode::from_bits_truncate(bits)).map_err(|errno| described(errno, parent, ""))?;
    let placed = step(parent, temp).and_then(|dir| {
        let dir = readable(&dir)?;
        chown_to_user(&dir, user)?;
        let made = fstat(&dir)?;
        let inherited = made.st_mode & Mode::S_ISGID.bits();
        let is_member =
            |user: &TierUser| user.uid == 0 || user.gid == made.st_gid || user.groups.contains(&made.st_gid);
        // The kernel clears that bit when a user outside the group changes the mode.
        if inherited == 0 || user.is_none_or(is_member) {
            set_mode(&dir, bits | inherited)?;
        }
        match renameat2(parent, temp, parent, name, RenameFlags::RENAME_NOREPLACE) {
            // Network filesystems lack this flag. A plain rename can replace only an empty directory.
            Err(Errno::EINVAL | Errno::ENOSYS) => renameat(parent, temp, parent, name)?,
            other => other?,
        }
        Ok(dir)
    });
    let dir = match placed {
        Ok(dir) => dir,
        Err(error) => {
            remove(parent, temp)?;
            let other_was_first =
                [io::ErrorKind::AlreadyExists, io::ErrorKind::DirectoryNotEmpty].contains(&error.kind());
            return if other_was_first { step(parent, name) } else { Err(explain_temp(error, parent)) };
        }
    };
    sync(parent)?;
    Ok(dir)
}

/// Makes `user` the owner, unless the file was created as that user.
fn chown_to_user(file: &impl std::os::fd::AsFd, user: Option<&TierUser>) -> io::Result<()> {
    let Some(user) = user.filter(|_| !can_assume()) else { return Ok(()) };
    Ok(fchown(file, Some(Uid::from_raw(user.uid)), Some(Gid::from_raw(user.gid)))?)
}

fn set_mode(file: &impl std::os::fd::AsFd, bits: u32) -> io::Result<()> {
    match fchmod(file, Mode::from_bits_truncate(bits)) {
        // The filesystem has no modes, or its ACLs overrule them. The file stays as private as it was created.
        Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(()),
        changed => Ok(changed?),
    }
}

pub(super) fn sync(dir: &OwnedFd) -> io::Result<()> {
    // A user may be allowed to write to a directory without being allowed to read it.
    match readable(dir).or_else(|_| assume_root().and_then(|_root| readable(dir))) {
        Ok(dir) => File::from(dir).sync_all(),
        // Only a file server refuses root, and it makes changes of directories durable before it replies.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied && can_assume() => Ok(()),
        Err(e) => Err(e),
    }
}

pub(super) fn time_spec(time: Timestamp) -> TimeSpec {
    TimeSpec::new(time.secs, time.nanos.into())
}

fn end(mut part: Part, key: &str, mode: PutMode) -> io::Result<ObjectMeta> {
    match part.mtime.map(|mtime| futimens(&part.file, &TimeSpec::UTIME_OMIT, &time_spec(mtime))) {
        // The filesystem does not let the writer set times. The manifest still has them.
        None | Some(Ok(()) | Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS)) => {}
        Some(Err(errno)) => return Err(errno.into()),
    }
    chown_to_user(&part.file, part.user.as_ref())?;
    if part.group.is_some_and(|group| fchown(&part.file, None, Some(Gid::from_raw(group))).is_err()) {
        part.bits &= 0o707 | ((part.bits & 0o007) << 3);
    }
    set_mode(&part.file, part.bits)?;
    part.file.sync_all()?;
    match mode {
        PutMode::Overwrite => {
            renameat(&part.dir, part.temp.as_str(), &part.dir, part.name.as_str())
                .map_err(|errno| explain_temp(errno, &part.dir))?;
            part.placed = true;
        }
        // Unlike a rename, a link fails if the target exists. The temporary name is removed either way.
        PutMode::Create => {
            linkat(&part.dir, part.temp.as_str(), &part.dir, part.name.as_str(), AtFlags::empty())
                .map_err(|errno| explain_temp(errno, &part.dir))?;
            remove(&part.dir, &part.temp)?;
            part.placed = true;
        }
    }
    sync(&part.dir)?;
    object(key.to_owned(), &part.file, &part.dir, part.user.as_ref())
}
