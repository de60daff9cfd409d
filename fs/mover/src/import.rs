//! Import: creates the files, directories and symlinks of a source. It writes only metadata, and the data stays in the
//! cold tier. [`scan`] decides what is created.
//!
//! Import is idempotent: it skips an existing file from the same object. A file from another version of the object is
//! an error, because a dataset must not mix versions.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_object::Tier;
use forebay_tier::expected::Expected;
use forebay_tier::exports::Directory;
use forebay_tier::import::{Existing, directory_mode, existing, extents, file_mode, restored_directory_mode};
use forebay_tier::name;
use forebay_tier::progress::Account;
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId, TierId};
use forebay_wire::meta::{NewContent, NewNode, SetAttr, SetTime};
use forebay_wire::tier::{Staging, TierError};
use futures::future::{BoxFuture, FutureExt, join_all};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::creates::Creates;
use super::error::is_gone;
use super::imported::record;
use super::recall::recorded;
pub(crate) use super::scan::SourceFile as ImportEntry;
use super::scan::{self, Contents, Filter, Request, SourceLink};
use super::task::Work;
use super::transfer::Subject;
use super::{lock, spread};

/// Directories and symlinks that are created or changed concurrently.
const CONCURRENCY: usize = 32;
/// Capacity of the directory cache. Beyond it, directories are looked up again.
const DIRECTORIES_KEPT: usize = 16_384;

/// Where an import creates its files, and with which owner. The fields are those of [`Staging`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Import {
    pub tier: TierId,
    into: InodeId,
    uid: u32,
    gid: u32,
    mode: u16,
    sealed: bool,
}

/// The directories that are known to exist, by their path below the import's root.
#[derive(Default)]
pub(crate) struct Directories {
    known: Mutex<HashMap<String, Arc<OnceCell<InodeId>>>>,
}

impl Directories {
    fn cell(&self, path: &str) -> Arc<OnceCell<InodeId>> {
        let mut known = lock(&self.known);
        if known.len() >= DIRECTORIES_KEPT {
            known.clear();
        }
        known.entry(path.to_owned()).or_default().clone()
    }
}

/// Imports the objects below a prefix, or the one object it names.
pub(crate) async fn run(work: &Work, staging: Staging) -> Result<(), TierError> {
    let Staging { into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude, links, .. } = staging;
    let (how, filter) = (Import { tier, into, uid, gid, mode, sealed }, &Filter { include, exclude, links });
    let (user, prefix) = (as_user.as_ref(), prefix.as_str());
    work.retry(|| crate::identity::need_mounted(&work.stores, tier)).boxed().await?;
    let tier = &work.retry(|| work.tier(tier)).await?.as_user(user);
    if user.is_none() && uid == 0 {
        keep_private(work, tier, prefix, into).await?;
    }
    let scanned = &Mutex::new(Contents::default());
    let attempt = || {
        work.task.change(Account::start_over);
        let list = move |queue: spread::Queue<ImportEntry>| async move {
            let request = Request { tier, user, filter, queue: Some(&queue), needs_data: true, step: &|| Ok(()) };
            let contents = scan::run(request, prefix).await?;
            *lock(scanned) = contents;
            Ok(())
        };
        spread::run(work, how, &|()| (), list).boxed()
    };
    work.retry(attempt).await?;
    let Contents { directories, links, left_out, .. } = std::mem::take(&mut *lock(scanned));
    work.task.set_left_out(left_out);
    let target = Target { work, how: &how, directories: &Directories::default() };
    let listed: Vec<&String> = directories.iter().filter(|(_, found)| found.is_listed).map(|(path, _)| path).collect();
    target.each(&listed, &|path| target.directory(path).map(|made| made.map(drop)).boxed()).await;
    target.each(&links, &|link| target.link(link).boxed()).await;
    // Last, because each new name changes its directory's time.
    let described: Vec<_> = directories.iter().filter(|(_, found)| found.mode.is_some()).collect();
    target.each(&described, &|(path, found)| target.restore(path, found).boxed()).await;
    Ok(())
}

/// Closes the target of an administrator's import to other users, if a directory that leads to the source is closed.
async fn keep_private(work: &Work, tier: &Tier, prefix: &str, into: InodeId) -> Result<(), TierError> {
    let Some(root) = tier.url("").strip_prefix("file://").map(PathBuf::from) else { return Ok(()) };
    let paths: Vec<PathBuf> = name::with_parents(name::trim(prefix)).map(|path| root.join(path)).collect();
    let is_closed = |path: &PathBuf| path.metadata().is_ok_and(|found| found.is_dir() && found.mode() & 0o001 == 0);
    if !tokio::task::spawn_blocking(move || paths.iter().any(is_closed)).await.unwrap_or(true) {
        return Ok(());
    }
    let close = |fs: Filesystem| {
        async move {
            let is_new = fs.tree().is_empty(into).await? && into != InodeId::ROOT;
            let mode = fs.getattr(into).await?.mode;
            if is_new && mode & 0o007 != 0 {
                fs.set(&Cred::ROOT, into, SetAttr { mode: Some(mode & !0o077), ..SetAttr::default() }).await?;
            }
            Ok(is_new || mode & 0o007 == 0)
        }
        .boxed()
    };
    if work.retry_on_fs("", close).await? {
        return Ok(());
    }
    let reason =
        format!("{} is closed to other users, but the target is open: import into a new directory", tier.url(prefix));
    Err(TierError::Invalid { reason })
}

/// Creates one file, and counts it in the task.
pub(crate) async fn create(
    work: &Work,
    how: &Import,
    directories: &Directories,
    batch: &Creates,
    file: &ImportEntry,
) -> Result<(), TierError> {
    let (counted, target) = (work.found(file.size_bytes), Target { work, how, directories });
    work.retry(|| target.file(batch, file)).await?;
    counted.finish();
    Ok(())
}

/// The directory that an import fills.
#[derive(Clone, Copy)]
struct Target<'a> {
    work: &'a Work,
    how: &'a Import,
    directories: &'a Directories,
}

impl Target<'_> {
    /// Runs `change` with retries for each item. A failure is recorded in the task.
    async fn each<'i, T: Sync>(
        self,
        items: &'i [T],
        change: &(dyn Fn(&'i T) -> BoxFuture<'i, Result<(), TierError>> + Sync),
    ) {
        for batch in items.chunks(CONCURRENCY) {
            let mut changing = Vec::new();
            for item in batch {
                changing.push(self.work.retry(move || change(item)).boxed());
            }
            for error in join_all(changing).await.into_iter().filter_map(Result::err) {
                self.work.failed(error);
            }
        }
    }

    async fn file(self, batch: &Creates, file: &ImportEntry) -> Result<(), TierError> {
        let (Import { tier, uid, gid, sealed, .. }, (directory, name)) = (*self.how, name::split(&file.path));
        let (parent, mode) = (self.directory(directory).await?, file_mode(self.how.mode, file.mode));
        let extents = extents(tier, &file.key, &file.etag, file.size_bytes);
        let content = NewContent { uid, gid, mtime: file.mtime, size: file.size_bytes, sealed, extents };
        if !batch.create(self.work, parent, name.as_bytes(), mode, content.clone()).await {
            let made = self
                .work
                .on_fs(&file.path, |fs| async move { fs.mover().import(parent, name.as_bytes(), mode, content).await })
                .await
                .map_err(|error| self.forget_if_removed(error))?;
            if !made.created {
                self.compare(file, &made.attr).await?;
            }
        }
        let Some(blake3) = file.blake3.clone().filter(|_| file.size_bytes > 0) else { return Ok(()) };
        let expected =
            Expected { key: Some(file.key.clone()), etag: file.etag.clone(), blake3, blocks: file.blocks.clone() };
        match self.record_hash(parent, &file.path, &expected).await {
            Err(error) if is_gone(&error) => Ok(()),
            recorded => recorded,
        }
    }

    /// Gives a file its manifest's hashes. One with hot data stays as it is, because a change would void its origin.
    async fn record_hash(self, parent: InodeId, path: &str, expected: &Expected) -> Result<(), TierError> {
        let lookup =
            |fs: Filesystem| async move { fs.lookup(&Cred::ROOT, parent, name::split(path).1.as_bytes()).await };
        let attr = self.work.on_fs(path, lookup).await?;
        let subject = Subject { work: self.work, path, ino: attr.ino };
        if attr.cold_bytes == attr.size && record::of(subject, &attr).await?.is_none() {
            record::write(subject, expected).await?;
        }
        Ok(())
    }

    /// Makes the removal of a cached directory a transient error, so that the retry looks it up again.
    fn forget_if_removed(self, error: TierError) -> TierError {
        let TierError::Filesystem { path, errno: Errno::NoEntry | Errno::Stale } = error else { return error };
        lock(&self.directories.known).clear();
        TierError::Filesystem { path, errno: Errno::Again }
    }

    /// Checks that an existing file was imported from this object.
    async fn compare(self, file: &ImportEntry, attr: &Attr) -> Result<(), TierError> {
        let subject = Subject { work: self.work, path: &file.path, ino: attr.ino };
        let (mut found, mut record) = (Vec::new(), None);
        if attr.kind == FileKind::Regular && attr.size > 0 {
            // Any byte identifies the source, and the first is the quickest to look up.
            found = subject.look(ByteRange::new(0, 1)).await?.1;
            record = recorded(&subject).await?;
        }
        let wanted = (self.how.tier, file.key.as_str(), file.etag.as_str(), file.size_bytes);
        match existing(attr, &found, record.as_ref(), wanted) {
            Existing::Same => Ok(()),
            // The tier knows whether the object is a copy of the one that was imported, for example after a restore.
            Existing::Changed(had) => {
                self.work.tier(self.how.tier).await?.get_range(&file.key, &had, ByteRange::new(0, 0)).await.map(drop)
            }
            Existing::Directory => Err(both(&file.path)),
            Existing::Foreign => Err(exists(&file.path)),
        }
    }

    /// Returns the directory at `path` below the import's root, creating it if necessary.
    async fn directory(self, path: &str) -> Result<InodeId, TierError> {
        let paths: Vec<&str> = name::with_parents(path).collect();
        let mut at = self.how.into;
        for path in paths.into_iter().rev() {
            // Files in a listing mostly share a directory, and the first one creates it for the others.
            let (cell, parent) = (self.directories.cell(path), at);
            at = *cell.get_or_try_init(|| self.make_directory(parent, path)).await?;
        }
        Ok(at)
    }

    async fn make_directory(self, parent: InodeId, path: &str) -> Result<InodeId, TierError> {
        let Import { uid, gid, mode, .. } = *self.how;
        let (mode, name) = (directory_mode(mode), name::split(path).1);
        let made = self
            .work
            .on_fs(path, |fs| async move {
                let attr = fs.make_dir(&Cred::ROOT, parent, name.as_bytes(), mode).await?;
                // A directory still owned by root is new, or was left by an import that stopped at this point.
                if attr.uid == 0 && (attr.uid, attr.gid) != (uid, gid) {
                    let set = SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
                    return fs.set(&Cred::ROOT, attr.ino, set).await;
                }
                Ok(attr)
            })
            .await;
        match made {
            Ok(attr) => Ok(attr.ino),
            Err(TierError::Filesystem { errno: Errno::NotDirectory, .. }) => Err(both(path)),
            Err(error) => Err(error),
        }
    }

    async fn link(self, link: &SourceLink) -> Result<(), TierError> {
        let (directory, name) = name::split(&link.path);
        let parent = self.directory(directory).await?;
        let (uid, gid, mtime) = (Some(self.how.uid), Some(self.how.gid), link.mtime.map(SetTime::At));
        let is_there = self.work.on_fs(&link.path, |fs| async move {
            let node = NewNode::Symlink(Bytes::copy_from_slice(&link.target));
            let made = fs.create(&Cred::ROOT, parent, name.as_bytes(), node, 0o777, false).await?;
            let (ino, is_link) = (made.attr.ino, made.attr.kind == FileKind::Symlink);
            if !(made.created || (is_link && fs.readlink(&Cred::ROOT, ino).await? == link.target)) {
                return Ok(false);
            }
            fs.set(&Cred::ROOT, ino, SetAttr { uid, gid, mtime, ..SetAttr::default() }).await.map(|_| true)
        });
        if is_there.await? { Ok(()) } else { Err(exists(&link.path)) }
    }

    /// Gives a directory its source's mode and time, if the import has created it.
    async fn restore(self, path: &str, source: &Directory) -> Result<(), TierError> {
        let Import { into, uid, mode, .. } = *self.how;
        let mode = source.mode.map(|source| restored_directory_mode(mode, source));
        let set = SetAttr { mode, mtime: source.mtime.map(SetTime::At), ..SetAttr::default() };
        let restored = self.work.on_fs(path, |fs| async move {
            let (mut at, mut owner) = (into, uid);
            for name in path.split('/') {
                let attr = fs.lookup(&Cred::ROOT, at, name.as_bytes()).await?;
                if attr.kind != FileKind::Directory {
                    return Ok(());
                }
                (at, owner) = (attr.ino, attr.uid);
            }
            if owner == uid { fs.set(&Cred::ROOT, at, set).await.map(drop) } else { Ok(()) }
        });
        match restored.await {
            Err(error) if is_gone(&error) => Ok(()),
            other => other,
        }
    }
}

fn both(path: &str) -> TierError {
    TierError::BadName { url: path.to_owned(), reason: "it is a file and a directory at once".to_owned() }
}

fn exists(path: &str) -> TierError {
    TierError::Filesystem { path: path.to_owned(), errno: Errno::Exists }
}
