//! Symlinks and directories of a directory tier: finding where a link leads, and creating both.
//!
//! The kernel never follows a link. [`FileTier::resolve`] reads each one and takes the next step itself, so it cannot
//! leave the tier's root.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use forebay_types::Timestamp;
use forebay_wire::tier::TierError;
use nix::errno::Errno;
use nix::fcntl::{readlinkat, renameat};
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::symlinkat;

use super::FileTier;
use super::access::{SEARCH, may, may_replace};
use super::partial::{explain_temp, remove};
use super::path::{described, step};
use super::put::{sync, time_spec};
use crate::{PutMode, name};

/// Maximum number of symlinks followed in one path, as in Linux.
const LINKS_MAX: u32 = 40;

impl FileTier {
    /// Returns the key that `key` leads to, which has no symlink in it. Returns `None` if it leads nowhere, out of the
    /// tier, or through a directory that is closed to the handle's user.
    pub async fn resolve(self: Arc<Self>, key: &str) -> Result<Option<String>, TierError> {
        let owned = key.to_owned();
        self.block(key, move |tier| match tier.follow(&owned).map_err(|e| tier.explain(&owned, &e)) {
            Err(error) if !error.is_transient() => Ok(None),
            found => found,
        })
        .await
    }

    fn follow(&self, key: &str) -> io::Result<Option<String>> {
        let user = self.user.as_ref();
        let root = self.open_dir("", user)?;
        let mut trail: Vec<(String, OwnedFd)> = Vec::new();
        let mut pending: VecDeque<String> = parts(key).collect();
        let mut links = 0;
        let key_of =
            |trail: &[(String, OwnedFd)]| trail.iter().fold(String::new(), |key, (part, _)| name::join(&key, part));
        while let Some(part) = pending.pop_front() {
            if part == ".." {
                if trail.pop().is_none() {
                    return Ok(None);
                }
                continue;
            }
            let dir = trail.last().map_or(&root, |(_, dir)| dir);
            match readlinkat(dir, part.as_str()) {
                Ok(_) if links == LINKS_MAX => return Ok(None),
                Ok(target) => {
                    let Some(mut target) = target.to_str() else { return Ok(None) };
                    if target.starts_with('/') {
                        let Some(below) = self.below_root(target) else { return Ok(None) };
                        target = below;
                        trail.clear();
                    }
                    parts(target).rev().for_each(|part| pending.push_front(part));
                    links += 1;
                }
                // It is not a symlink.
                Err(Errno::EINVAL) if pending.is_empty() => return Ok(Some(name::join(&key_of(&trail), &part))),
                Err(Errno::EINVAL) => {
                    let next = step(dir, &part)?;
                    may(&next, user, SEARCH)?;
                    trail.push((part, next));
                }
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(Some(key_of(&trail)))
    }

    /// Returns an absolute path relative to the tier's root, which may itself be reached through symlinks.
    fn below_root<'a>(&self, path: &'a str) -> Option<&'a str> {
        let path = Path::new(path);
        path.strip_prefix(&self.root).ok().or_else(|| path.strip_prefix(self.root.canonicalize().ok()?).ok())?.to_str()
    }

    /// Durably creates the directory `key` and those above it. `modes` are as in [`crate::Modes::directories`].
    pub async fn put_directory(self: Arc<Self>, key: &str, modes: Vec<u16>) -> Result<(), TierError> {
        let owned = key.to_owned();
        self.block(key, move |tier| {
            tier.check_not_evicted(&owned)?;
            tier.make_dirs(&owned, &modes).map(drop).map_err(|e| tier.explain(&owned, &e))
        })
        .await
    }

    /// Durably creates the symlink `key`, in directories of these `modes`. A link with the same target is kept. Returns
    /// false if the filesystem has no symlinks.
    pub async fn put_link(
        self: Arc<Self>,
        key: &str,
        target: String,
        mode: PutMode,
        modes: Vec<u16>,
    ) -> Result<bool, TierError> {
        let owned = key.to_owned();
        self.block(key, move |tier| {
            tier.check_not_evicted(&owned)?;
            tier.link(&owned, &target, mode, &modes).map_err(|e| tier.explain(&owned, &e))
        })
        .await
    }

    fn link(&self, key: &str, target: &str, mode: PutMode, modes: &[u16]) -> io::Result<bool> {
        let (dir, name) = name::split(key);
        let (dir, _) = self.make_dirs(dir, modes)?;
        may_replace(&dir, name, self.user.as_ref())?;
        match symlinkat(target, &dir, name) {
            Ok(()) => {}
            Err(Errno::EEXIST) if readlinkat(&dir, name).is_ok_and(|there| there == target) => {}
            Err(Errno::EEXIST) if mode == PutMode::Overwrite => {
                let temp = self.temp_name(name)?;
                symlinkat(target, &dir, temp.as_str())?;
                if let Err(errno) = renameat(&dir, temp.as_str(), &dir, name) {
                    remove(&dir, &temp)?;
                    return Err(explain_temp(errno, &dir));
                }
            }
            Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS) => return Ok(false),
            Err(errno) => return Err(described(errno, &dir, "")),
        }
        sync(&dir).map(|()| true)
    }

    /// Sets the modification time of a directory or symlink, unless it is another user's or does not exist.
    pub async fn set_mtime(self: Arc<Self>, key: &str, mtime: Timestamp) -> Result<(), TierError> {
        let owned = key.to_owned();
        self.block(key, move |tier| {
            let (dir, name) = name::split(&owned);
            let dir = tier.open_dir(dir, tier.user.as_ref()).map_err(|e| tier.explain(&owned, &e))?;
            match utimensat(&dir, name, &TimeSpec::UTIME_OMIT, &time_spec(mtime), UtimensatFlags::NoFollowSymlink) {
                Ok(()) | Err(Errno::EPERM | Errno::EACCES | Errno::ENOENT | Errno::EOPNOTSUPP | Errno::ENOSYS) => {
                    Ok(())
                }
                Err(errno) => Err(tier.explain(&owned, &errno.into())),
            }
        })
        .await
    }

    fn check_not_evicted(&self, key: &str) -> Result<(), TierError> {
        if name::is_evicted(key) {
            return Err(TierError::Forbidden { url: self.url(key), reason: "evicted data is private".to_owned() });
        }
        Ok(())
    }
}

fn parts(path: &str) -> impl DoubleEndedIterator<Item = String> {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(str::to_owned)
}
