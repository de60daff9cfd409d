//! Permission checks on behalf of a user. A daemon that runs as root acts as the user and leaves them to the kernel. An
//! unprivileged daemon checks owner, group and mode itself, and an ACL can then only take rights away.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use forebay_wire::tier::{TierError, TierUser};

use super::FileTier;
use super::identity::can_assume;
use super::modes::copy_mode;
use super::path::{is_link, open_file_in, readable};
use super::put::try_create;
use crate::name;

/// Permission to read a file or list a directory.
pub(super) const READ: u32 = 4;
/// Permission to change a file, or the entries of a directory.
pub(super) const WRITE: u32 = 2;
/// Permission to traverse a directory.
pub(super) const SEARCH: u32 = 1;
const STICKY: u32 = 0o1000;

/// Whether the owner and group in `meta`, with the bits `mode`, give `user` all of `wanted`.
fn allowed(meta: &Metadata, mode: u16, user: &TierUser, wanted: u32) -> bool {
    let shift = if user.uid == meta.uid() {
        6
    } else if user.gid == meta.gid() || user.groups.contains(&meta.gid()) {
        3
    } else {
        0
    };
    user.uid == 0 || u32::from(mode) >> shift & wanted == wanted
}

pub(super) fn metadata(file: &impl AsFd) -> io::Result<Metadata> {
    File::from(file.as_fd().try_clone_to_owned()?).metadata()
}

/// Fails unless `user` has all of `wanted` on an open file. `None` is the operator, and always passes.
pub(super) fn may(file: &impl AsFd, user: Option<&TierUser>, wanted: u32) -> io::Result<()> {
    let Some(user) = user else { return Ok(()) };
    // The kernel would not notice a group or an entry of an ACL that has fewer rights than others.
    let anyone = Some(user).filter(|user| user.uid == TierUser::ANYONE);
    if can_assume() && anyone.is_none() {
        // The kernel checks every other permission when it is used.
        return if wanted == READ | SEARCH { readable(file).map(drop) } else { Ok(()) };
    }
    let meta = metadata(file)?;
    if allowed(&meta, copy_mode(file, &meta, anyone)?, user, wanted) {
        return Ok(());
    }
    let what = match wanted {
        READ => "reading",
        SEARCH => "passing through",
        _ if wanted & WRITE != 0 => "writing",
        _ => "listing",
    };
    let (mode, owner, group) = (meta.mode() & 0o7777, meta.uid(), meta.gid());
    let reason = format!("mode {mode:04o} of owner {owner}, group {group} forbids {what} to user {}", user.uid);
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

/// Fails unless `user` may create or replace the file `name` in the open directory `dir`.
pub(super) fn may_replace(dir: &OwnedFd, name: &str, user: Option<&TierUser>) -> io::Result<()> {
    may(dir, user, WRITE | SEARCH)?;
    let (Some(user), Ok(there)) = (user, open_file_in(dir, name)) else { return Ok(()) };
    let (dir, there) = (metadata(dir)?, there.metadata()?);
    if dir.mode() & STICKY != 0 && ![0, dir.uid(), there.uid()].contains(&user.uid) {
        let reason = format!("it belongs to user {} and is in a sticky directory", there.uid());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(())
}

impl FileTier {
    /// Checks that `user` may read the object, or list the directory, at `prefix`.
    pub(super) fn may_read(&self, prefix: &str, user: &TierUser) -> Result<(), TierError> {
        let explain = |e: io::Error| self.explain(prefix, &e);
        let (dir, name) = name::split(prefix);
        let parent = self.open_dir(dir, Some(user)).map_err(explain)?;
        match open_file_in(&parent, name) {
            Ok(file) => return may(&file, Some(user), READ).map_err(explain),
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(explain(e)),
            Err(e) if is_link(&e) => {
                let reason = "it is a symbolic link, and its target is missing or may not be staged".to_owned();
                return Err(TierError::Forbidden { url: self.url(prefix), reason });
            }
            Err(_) => {}
        }
        let dir = self.open_dir(prefix, Some(user)).map_err(explain)?;
        may(&dir, Some(user), READ | SEARCH).map_err(explain)
    }

    /// Checks that `user` may create objects below `prefix`, including any missing directories.
    pub(super) fn may_write(&self, prefix: &str, user: &TierUser) -> Result<(), TierError> {
        let mut dir = prefix;
        loop {
            match self.open_dir(dir, Some(user)) {
                Ok(fd) => {
                    let tried =
                        may(&fd, Some(user), WRITE | SEARCH).and_then(|()| try_create(&fd, &self.temp_name("")?));
                    return tried.map_err(|e| self.explain(dir, &e));
                }
                Err(e) if e.kind() == io::ErrorKind::NotFound && !dir.is_empty() => dir = name::split(dir).0,
                Err(e) => return Err(self.explain(dir, &e)),
            }
        }
    }
}
