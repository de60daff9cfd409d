//! A directory as a cold tier.
//!
//! Objects are regular files; [`FileTier::entries`] also shows directories, symlinks and special files. No read or
//! write follows a symlink below the root, so users cannot reach anything outside the root by rearranging its contents.
//! The directories *above* the root are trusted: the operator who attached the tier is responsible for them.
//!
//! An operation for a user runs on a thread that has that user's filesystem identity.
//!
//! A write goes to a hidden file next to its target ([`TEMP_PREFIX`], never listed). The file is flushed and renamed or
//! linked into place, and then the directory is flushed. Any write by an application changes the ETag, but reads
//! survive a copy or a restore of the tier.

mod access;
mod identity;
mod link;
mod modes;
mod mounts;
mod partial;
mod path;
mod put;
mod version;
mod walk;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_types::{ByteRange, Timestamp};
use forebay_wire::tier::{TierError, TierUser};
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{UnlinkatFlags, unlinkat};

pub use self::mounts::paths_to;
use self::version::{ctime_ns, etag_of, has_same_size, is_copy};
pub(crate) use self::version::{has_ctime, with_ctime};
pub use self::version::{has_same_owner, is_same_file, with_owner};
pub use self::walk::{Entry, First};
use crate::{ObjectMeta, name};

/// Name prefix of the temporary files of writes in progress.
pub const TEMP_PREFIX: &str = ".forebay-part.";
const MODE_LIMIT: &str = "forebay-mode-limit";
/// Timeout for each operation on the directory, because a network filesystem can hang forever.
const DEADLINE: Duration = Duration::from_secs(60);

/// A directory as a cold tier.
#[derive(Debug)]
pub struct FileTier {
    root: PathBuf,
    /// The user that operations run as; `None` for the operator.
    user: Option<TierUser>,
    /// See [`crate::Tier::as_writer`].
    writer: Option<u64>,
}

impl FileTier {
    /// Opens the tier whose root is the directory `path`.
    pub(crate) fn open(path: &str) -> Result<Self, TierError> {
        if !path.starts_with('/') && !path.is_empty() {
            let reason = format!("tier URL 'file://{path}' has no absolute directory: write file:///directory");
            return Err(TierError::Invalid { reason });
        }
        Ok(Self { root: Path::new("/").join(path), user: None, writer: None })
    }

    pub(crate) fn as_user(&self, user: Option<&TierUser>) -> Arc<Self> {
        Arc::new(Self { root: self.root.clone(), user: user.cloned(), writer: self.writer })
    }

    pub(crate) fn as_writer(&self, writer: Option<u64>) -> Arc<Self> {
        Arc::new(Self { root: self.root.clone(), user: self.user.clone(), writer })
    }

    pub(crate) fn url(&self, key: &str) -> String {
        format!("file://{}", name::join(&self.root.to_string_lossy(), key))
    }

    /// The URLs of the [paths to](paths_to) `key`, without the symlinks that lead to the tier's root, or a final `/`.
    pub async fn real_urls(self: Arc<Self>, key: &str) -> Result<Vec<String>, TierError> {
        let key = key.to_owned();
        let find = move |tier: &Self| {
            let root = tier.root.canonicalize().unwrap_or_else(|_| tier.root.clone());
            let path: PathBuf = root.join(key.trim_start_matches('/')).components().collect();
            Ok(paths_to(&path).iter().map(|path| format!("file://{}", path.display())).collect())
        };
        self.block("", find).await
    }

    /// Converts an I/O error on `key` to the error that movers report.
    fn explain(&self, key: &str, error: &io::Error) -> TierError {
        let (url, reason) = (self.url(key), error.to_string());
        match error.kind() {
            _ if path::is_link(error) => TierError::Forbidden { url, reason: "it is a symbolic link".to_owned() },
            io::ErrorKind::NotFound => TierError::Missing { url },
            // A file is where a directory is needed, or the reverse.
            io::ErrorKind::NotADirectory | io::ErrorKind::IsADirectory => TierError::BadName { url, reason },
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => TierError::Forbidden { url, reason },
            io::ErrorKind::AlreadyExists => TierError::Exists { url },
            io::ErrorKind::InvalidFilename => TierError::BadName { url, reason },
            _ => TierError::Unavailable { url, reason },
        }
    }

    pub(crate) fn checked(&self, key: &str) -> Result<(), TierError> {
        name::check_path(key).map_err(|reason| TierError::BadName { url: self.url(key), reason: reason.to_owned() })
    }

    /// Validates `key` and runs `work` on a blocking thread, as the handle's user and with a timeout.
    async fn block<T: Send + 'static>(
        self: Arc<Self>,
        key: &str,
        work: impl FnOnce(&Self) -> Result<T, TierError> + Send + 'static,
    ) -> Result<T, TierError> {
        self.checked(key)?;
        let unavailable = |reason: String| TierError::Unavailable { url: self.url(key), reason };
        let tier = self.clone();
        let as_user = move || {
            let _user = identity::assume(tier.user.as_ref()).map_err(|e| tier.explain("", &e))?;
            work(&tier)
        };
        match tokio::time::timeout(DEADLINE, tokio::task::spawn_blocking(as_user)).await {
            Ok(Ok(result)) => result,
            Ok(Err(e)) => Err(unavailable(e.to_string())),
            Err(_) => Err(unavailable(format!("no answer within {} s", DEADLINE.as_secs()))),
        }
    }

    /// Creates the root directory if it is missing.
    pub(crate) async fn create_root(self: Arc<Self>) -> Result<(), TierError> {
        self.block("", |tier| {
            let is_missing = tier.root.symlink_metadata().is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
            let Some(parent) = tier.root.parent().filter(|_| is_missing) else { return Ok(()) };
            let created = std::fs::DirBuilder::new().mode(0o755).create(&tier.root);
            match created.and_then(|()| std::fs::File::open(parent)?.sync_all()) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                Err(e) if e.kind() == io::ErrorKind::NotFound => {
                    Err(TierError::Missing { url: format!("file://{}", parent.display()) })
                }
                done => done.map_err(|e| tier.explain("", &e)),
            }
        })
        .await
    }

    pub(crate) async fn head(self: Arc<Self>, key: &str) -> Result<ObjectMeta, TierError> {
        let owned = key.to_owned();
        self.block(key, move |tier| {
            let describe = |(file, dir)| object(owned.clone(), &file, &dir, tier.user.as_ref());
            let found = tier.open_file(&owned).and_then(describe);
            found.map_err(|e| tier.explain(&owned, &e))
        })
        .await
    }

    pub(crate) async fn get_range(
        self: Arc<Self>,
        key: &str,
        etag: &str,
        range: ByteRange,
    ) -> Result<Bytes, TierError> {
        let (owned, etag) = (key.to_owned(), etag.to_owned());
        self.block(key, move |tier| tier.read(&owned, &etag, range)).await
    }

    fn read(&self, key: &str, etag: &str, range: ByteRange) -> Result<Bytes, TierError> {
        let explain = |e: io::Error| self.explain(key, &e);
        let changed = |found: String| TierError::Changed { url: self.url(key), expected: etag.to_owned(), found };
        let (file, dir) = self.open_file(key).map_err(explain)?;
        let meta = file.metadata().map_err(explain)?;
        let found = etag_of(&meta, &dir).map_err(explain)?;
        // An evicted object is never rewritten, and it may be the only copy, so even a restore without times will do.
        let is_evicted = name::is_evicted(key) && has_same_size(etag, &found);
        if !(is_same_file(etag, &found) || is_evicted || is_copy(etag, &found, &meta)) {
            return Err(changed(found));
        }
        if range.end() > meta.len() {
            let reason = format!("{} has {} bytes, but the read ends at {}", self.url(key), meta.len(), range.end());
            return Err(TierError::Invalid { reason });
        }
        let mut data = vec![0; range.len as usize];
        let read = file.read_exact_at(&mut data, range.offset);
        // Check again, because another process may have written or truncated the file during the read.
        let after = etag_of(&file.metadata().map_err(explain)?, &dir).map_err(explain)?;
        if !is_same_file(&found, &after) {
            return Err(changed(after));
        }
        read.map_err(explain)?;
        Ok(data.into())
    }

    pub(crate) async fn delete(self: Arc<Self>, keys: Vec<String>) -> Result<(), TierError> {
        for key in keys {
            let owned = key.clone();
            self.clone().block(&key, move |tier| tier.unlink(&owned)).await?;
        }
        Ok(())
    }

    /// Removes those of the directories `keys` that are empty, in order.
    pub async fn remove_empty_directories(self: Arc<Self>, keys: Vec<String>) -> Result<(), TierError> {
        self.block("", move |tier| {
            for (dir, name) in keys.iter().map(|key| name::split(key)) {
                // One that is missing, in use or not ours stays as it is.
                let _ = tier.open_dir(dir, None).map(|fd| unlinkat(&fd, name, UnlinkatFlags::RemoveDir));
            }
            Ok(())
        })
        .await
    }

    /// Fails if the tier's filesystem is read-only or full.
    pub async fn need_writable(self: Arc<Self>) -> Result<(), TierError> {
        self.block("", |tier| {
            let found = statvfs(&tier.root).map_err(|errno| tier.explain("", &errno.into()))?;
            let reason = if found.flags().contains(FsFlags::ST_RDONLY) {
                "its filesystem has become read-only"
            } else if found.blocks() > 0 && found.blocks_available() == 0 {
                "its filesystem is full"
            } else if found.files() > 0 && found.files_available() == 0 {
                "its filesystem has no free inodes"
            } else if nix::unistd::access(&tier.root, nix::unistd::AccessFlags::W_OK) == Err(nix::errno::Errno::EPERM) {
                "its directory is immutable"
            } else {
                return Ok(());
            };
            Err(TierError::Unavailable { url: tier.url(""), reason: reason.into() })
        })
        .await
    }

    fn unlink(&self, key: &str) -> Result<(), TierError> {
        let (dir, name) = name::split(key);
        let unlinked = self.open_dir(dir, None).and_then(|fd| Ok(unlinkat(&fd, name, UnlinkatFlags::NoRemoveDir)?));
        match unlinked {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(|e| self.explain(key, &e)),
        }
    }

    pub(crate) async fn check_access(
        self: Arc<Self>,
        user: TierUser,
        prefix: &str,
        write: bool,
    ) -> Result<(), TierError> {
        let owned = prefix.to_owned();
        self.block(prefix, move |tier| match write {
            true => tier.may_write(&owned, &user),
            false => tier.may_read(&owned, &user),
        })
        .await
    }
}

impl ObjectMeta {
    /// The permission bits that a copy may have. The mode of a file with an ACL has more: its group's are the mask.
    pub fn mode_limit(&self) -> u16 {
        self.metadata.get(MODE_LIMIT).and_then(|bits| u16::from_str_radix(bits, 8).ok()).unwrap_or(0o777)
    }
}

/// Builds an object's metadata from that of a file in `dir`. The user metadata has the file's `mode`, and the
/// [limit](ObjectMeta::mode_limit) for a copy that `user` makes, in octal.
fn object(key: String, file: &std::fs::File, dir: &OwnedFd, user: Option<&TierUser>) -> io::Result<ObjectMeta> {
    let meta = &file.metadata()?;
    let mtime = Timestamp { secs: meta.mtime(), nanos: meta.mtime_nsec() as u32 };
    let bits = [("mode", meta.mode()), (MODE_LIMIT, modes::copy_mode(file, meta, user)?.into())];
    let metadata = bits.map(|(name, bits)| (name.to_owned(), format!("{bits:o}"))).into();
    let (etag, ctime_ns) = (etag_of(meta, dir)?, Some(ctime_ns(meta)));
    Ok(ObjectMeta { key, size_bytes: meta.len(), etag, mtime, ctime_ns, metadata, archived: false })
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
