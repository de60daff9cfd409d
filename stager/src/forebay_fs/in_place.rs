//! Finds, counts and holds the paths that users name.

use async_trait::async_trait;
use forebay_client::{ClientError, Filesystem, Listing, absent_is_none, unless_gone};
use forebay_tier::name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, Uuid};
use forebay_wire::level::Level;
use forebay_wire::meta::{DirEntry, XattrWhen};
use forebay_wire::tier::{Progress, TaskState, TierError, TierUser};
use forebay_wire::view_path::{Entry, Resolver, Step, Target, Trail};
use futures::{StreamExt, TryStreamExt, stream};

use super::calls::Calls;
use super::trees::cred_of;
use super::{ForebayFs, ROOT, failed};
use crate::core::datasets::{Link, Show};
use crate::fs::{FsError, HOLD_PREFIX, PathFs};

/// Directory entries per request.
pub(super) const PAGE: u32 = 1024;
/// Entries that are looked at concurrently.
pub(super) const CONCURRENCY: usize = 32;
/// Directories that are counted concurrently.
const DIRECTORIES_AT_ONCE: usize = 16;

/// The shard applies the mode and the ACL before it looks for a `user.*` attribute.
pub(super) async fn need_read(fs: &Filesystem, user: &Cred, ino: InodeId) -> Result<(), ClientError> {
    match fs.getxattr(user, ino, b"user.forebay").await {
        Err(ClientError::Posix(Errno::NoData)) => Ok(()),
        found => found.map(drop),
    }
}

/// Returns an entry's attributes, unless it is gone. A listing has none for the inodes of other shards.
pub(super) async fn attr_of(fs: &Filesystem, entry: &DirEntry) -> Result<Option<Attr>, ClientError> {
    if entry.attr.is_some() { Ok(entry.attr) } else { unless_gone(fs.getattr(entry.ino).await) }
}

async fn follow(
    fs: &Filesystem,
    mut resolver: Resolver,
    user: &Cred,
) -> Result<Result<(String, Attr), Target>, ClientError> {
    let trail = loop {
        let (dir, name) = match resolver.step() {
            Step::Lookup { dir, name } => (dir, name),
            Step::Done(Target::Inside(trail)) => break trail,
            Step::Done(elsewhere) => return Ok(Err(elsewhere)),
        };
        resolver.found(match absent_is_none(fs.lookup(user, dir, &name).await)? {
            None => Entry::Missing,
            Some(attr) if attr.kind == FileKind::Directory => Entry::Directory(attr.ino),
            Some(attr) if attr.kind == FileKind::Symlink => Entry::Symlink(fs.readlink(&ROOT, attr.ino).await?.into()),
            Some(attr) => Entry::File(attr.ino),
        });
    };
    let ino = trail.last().map_or(fs.root(), |(_, ino)| *ino);
    need_read(fs, user, ino).await?;
    let path = trail.iter().map(|(name, _)| format!("/{}", String::from_utf8_lossy(name))).collect();
    Ok(Ok((path, fs.getattr(ino).await?)))
}

/// One page of a directory, with the directory's path.
type Page = (String, InodeId, Listing);

/// Returns the files of a page, and the pages that it leads to.
async fn read_page(fs: &Filesystem, user: &Cred, (path, dir, at): Page) -> Result<(Vec<Attr>, Vec<Page>), ClientError> {
    let read = async {
        if at.is_at_start() && user.uid != 0 {
            need_read(fs, user, dir).await?;
            fs.lookup(user, dir, b"..").await?;
        }
        fs.tree().read(at).await
    };
    let (entries, rest) = match unless_gone(read.await) {
        Err(ClientError::Posix(errno @ Errno::Access)) => return Err(TierError::Filesystem { path, errno }.into()),
        read => read?.unwrap_or_default(),
    };
    let mut pages = Vec::from_iter(rest.map(|rest| (path.clone(), dir, rest)));
    for entry in entries.iter().filter(|entry| entry.kind == FileKind::Directory) {
        let below = name::join(&path, &String::from_utf8_lossy(&entry.name));
        pages.push((below, entry.ino, Listing::with_attrs(entry.ino, PAGE)));
    }
    let files = entries.into_iter().filter(|entry| entry.kind == FileKind::Regular).collect::<Vec<_>>();
    let files = stream::iter(files).map(|entry| async move { attr_of(fs, &entry).await });
    let files: Vec<_> = files.buffer_unordered(CONCURRENCY).try_collect().await?;
    Ok((files.into_iter().flatten().collect(), pages))
}

async fn count(fs: &Filesystem, path: &str, top: InodeId, user: &Cred) -> Result<Progress, ClientError> {
    let (top, mut files, mut bytes, mut cold_bytes) = (fs.getattr(top).await?, 0, 0u64, 0u64);
    // Holes take no space.
    let mut add = |file: &Attr| {
        files += 1;
        bytes = bytes.saturating_add(file.allocated_bytes.min(file.size).max(file.cold_bytes));
        cold_bytes = cold_bytes.saturating_add(file.cold_bytes);
    };
    let mut pending = Vec::new();
    match top.kind {
        FileKind::Directory => pending.push((path.to_owned(), top.ino, Listing::with_attrs(top.ino, PAGE))),
        _ => add(&top),
    }
    while !pending.is_empty() {
        let pages = pending.split_off(pending.len().saturating_sub(DIRECTORIES_AT_ONCE));
        for (found, more) in
            futures::future::try_join_all(pages.into_iter().map(|page| read_page(fs, user, page))).await?
        {
            found.iter().for_each(&mut add);
            pending.extend(more);
        }
    }
    let (state, done_bytes) = (TaskState::Done, bytes - cold_bytes);
    Ok(Progress { version: 0, state, files, done_files: files, bytes, done_bytes, moved_bytes: 0, saved_bytes: 0 })
}

#[async_trait]
impl PathFs for ForebayFs {
    async fn is_upgraded(&self) -> Result<bool, FsError> {
        if self.cluster.level() < Level::NEWEST {
            self.cluster.current_map().await.map_err(failed("/".into()))?;
        }
        Ok(self.cluster.level() >= Level::NEWEST)
    }

    async fn follow(
        &self,
        mount: &str,
        path: &str,
        user: &TierUser,
    ) -> Result<Result<(String, Attr), Target>, FsError> {
        let find = |Calls { fs }| async move {
            follow(&fs, Resolver::new(fs.root(), mount, Trail::new(), path.as_bytes()), &cred_of(user)).await
        };
        self.with(&format!("{mount}{path}"), find).await
    }

    async fn count(&self, path: &str, top: InodeId, user: Option<&TierUser>) -> Result<Progress, FsError> {
        self.with(path, |Calls { fs }| async move { count(&fs, path, top, &user.map_or(Cred::ROOT, cred_of)).await })
            .await
    }

    async fn hold(&self, ino: InodeId, dataset: Uuid, held: bool) -> Result<(), FsError> {
        let name = &format!("{HOLD_PREFIX}input-{dataset}");
        let change = |Calls { fs }| async move {
            if held {
                return fs.setxattr(&ROOT, ino, name.as_bytes(), b"1", XattrWhen::Always).await;
            }
            match unless_gone(fs.removexattr(&ROOT, ino, name.as_bytes()).await) {
                Err(ClientError::Posix(Errno::NoData)) => Ok(()),
                removed => removed.map(drop),
            }
        };
        self.with(&format!("the hold of dataset {dataset}"), change).await
    }

    async fn place_link(&self, link: &Link, path: &str, user: &TierUser) -> Result<Result<InodeId, String>, FsError> {
        self.with(link.path(), |calls| async move { calls.place_link(link, path, &cred_of(user)).await }).await
    }

    async fn show(&self, show: &Show) -> Result<bool, FsError> {
        self.with(&show.path, |calls| async move { calls.show(show).await }).await
    }
}
