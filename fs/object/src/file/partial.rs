//! Names the temporary files of writes, and removes those that a killed host has left.
//!
//! A name is [`TEMP_PREFIX`], then the writer and a hash of the target's name if the handle has a
//! [writer](crate::Tier::as_writer), and last a random number. No name is used twice, so a paused host can never move
//! another host's partial file into place. A write whose temporary file is removed fails with a transient error.

use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_wire::tier::TierError;
use nix::dir::Dir;
use nix::errno::Errno;
use nix::sys::stat::fstat;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::access::{SEARCH, WRITE, may};
use super::identity::assume_root;
use super::path::readable;
use super::{FileTier, TEMP_PREFIX};
use crate::name;

/// The search of a directory stops once it has taken this long and seen [`SEARCH_MIN_NAMES`]. A huge directory that many
/// jobs share would otherwise exceed the operation's deadline each time.
const SEARCH_MAX: Duration = Duration::from_secs(20);
const SEARCH_MIN_NAMES: usize = 10_000;

impl FileTier {
    /// Returns a new temporary name for a write of the entry `target`.
    pub(super) fn temp_name(&self, target: &str) -> io::Result<String> {
        let random = getrandom::u64().map_err(|e| io::Error::other(e.to_string()))?;
        Ok(format!("{}{random:016x}", self.temp_prefix(Some(target))))
    }

    /// The start of this handle's temporary names, for one target or for all.
    fn temp_prefix(&self, target: Option<&str>) -> String {
        let Some(writer) = self.writer else { return TEMP_PREFIX.to_owned() };
        let Some(target) = target else { return format!("{TEMP_PREFIX}{writer:016x}.") };
        let mut hash = DefaultHasher::new();
        hash.write(target.as_bytes());
        format!("{TEMP_PREFIX}{writer:016x}.{:08x}.", hash.finish() as u32)
    }

    /// Removes the temporary files of the handle's writer from the directory `key`, or those of all writers if it has
    /// none. Fails only if the filesystem does not answer; what cannot be removed is logged.
    pub async fn remove_partial_files(self: Arc<Self>, key: &str) -> Result<(), TierError> {
        if self.checked(key).is_err() {
            // Nothing can have been written there.
            return Ok(());
        }
        let owned = key.to_owned();
        self.block(key, move |tier| {
            tier.remove_or_log(&owned, &tier.temp_prefix(None));
            Ok(())
        })
        .await
    }

    /// Like [`Self::explain`], for a failed write. If the tier is full, it removes the writer's earlier attempts at
    /// `key`, because they may hold the space that the next attempt needs.
    pub(super) fn explain_write(&self, key: &str, error: &io::Error) -> TierError {
        if self.writer.is_some() && matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            let (dir, target) = name::split(key);
            self.remove_or_log(dir, &self.temp_prefix(Some(target)));
        }
        self.explain(key, error)
    }

    fn remove_or_log(&self, key: &str, prefix: &str) {
        let found = match self.open_dir(key, self.user.as_ref()) {
            Ok(dir) => names_with_prefix(&dir, prefix).map(|names| (dir, names)),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => return,
            Err(e) => Err(e),
        };
        let (dir, names) = match found {
            Ok(found) => found,
            Err(error) => return tracing::info!(url = ?self.url(key), %error, "cannot look for temporary files"),
        };
        for name in names {
            if let Err(error) = may(&dir, self.user.as_ref(), WRITE | SEARCH).and_then(|()| remove(&dir, &name)) {
                tracing::warn!(url = ?self.url(&name::join(key, &name)), %error, "cannot remove a temporary file");
            }
        }
    }
}

fn names_with_prefix(dir: &OwnedFd, prefix: &str) -> io::Result<Vec<String>> {
    // A user may be allowed to write to a directory without being allowed to read it.
    let listable = readable(dir).or_else(|_| assume_root().and_then(|_root| readable(dir)))?;
    let (start, mut names) = (Instant::now(), Vec::new());
    for (seen, entry) in Dir::from_fd(listable)?.into_iter().enumerate() {
        names.extend(entry?.file_name().to_str().ok().filter(|name| name.starts_with(prefix)).map(str::to_owned));
        if seen >= SEARCH_MIN_NAMES && start.elapsed() > SEARCH_MAX {
            tracing::warn!(seen, "a directory is too large to search all of it for temporary files");
            break;
        }
    }
    Ok(names)
}

/// Removes a temporary file, symlink or empty directory, unless it is gone.
pub(super) fn remove(dir: &OwnedFd, name: &str) -> io::Result<()> {
    let removed = match unlinkat(dir, name, UnlinkatFlags::NoRemoveDir) {
        Err(Errno::EISDIR) => unlinkat(dir, name, UnlinkatFlags::RemoveDir),
        removed => removed,
    };
    match removed {
        Err(Errno::ENOENT) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Makes an error about a temporary entry of `dir` transient, if only that entry is gone.
pub(super) fn explain_temp(error: impl Into<io::Error>, dir: &OwnedFd) -> io::Error {
    let error = error.into();
    if error.kind() == io::ErrorKind::NotFound && fstat(dir).is_ok_and(|dir| dir.st_nlink > 0) {
        return io::Error::other("its temporary file was removed during the write");
    }
    error
}

#[cfg(test)]
#[path = "partial_tests.rs"]
mod tests;
