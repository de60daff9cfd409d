//! Clones a tree within a job's view. The clone's files share their data with the originals.
//!
//! A clone is built in a directory that only root can enter, and then renamed into place, so it appears whole. The
//! source is read with the user's credentials, and the clone belongs to the user.

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{NewContent, NewNode, RenameHow, SetAttr, SetTime, XattrWhen};
use forebay_wire::tier::{TierError, TierUser};
use forebay_wire::view_path::{Entry, Resolver, Step, Target, Trail};
use futures::{StreamExt, TryStreamExt, stream};

use super::ROOT;
use super::calls::{Calls, dataset_path};
use crate::core::CloneSource;
use crate::fs::{CLONE_ROOT, CLONED_INPUTS, CLONED_OUTPUTS, CONTROL, JOBS};

/// On a cloned input: the id of its dataset.
const DATASET_XATTR: &[u8] = b"trusted.forebay-dataset";
/// Entries that are cloned concurrently.
const CONCURRENCY: usize = 32;
/// Directory entries per request.
const PAGE: u32 = 1024;
/// Bytes that are copied at a time where they cannot be shared.
const COPY_BYTES: u32 = 4 << 20;
/// How often a file is cloned again because it has changed meanwhile.
const TRIES: u32 = 4;

/// One clone in progress.
struct Cloner<'a> {
    fs: &'a Filesystem,
    user: Cred,
    /// For an output: the view, the path at which the job sees it, and the way from there to the output.
    view: Option<(InodeId, &'a str, Trail)>,
}

/// A directory whose entries are to be cloned.
struct Pending {
    from: Attr,
    to: InodeId,
    trail: Trail,
}

fn shown(trail: &Trail) -> String {
    trail.iter().map(|(name, _)| String::from_utf8_lossy(name)).collect::<Vec<_>>().join("/").replacen('/', ":", 1)
}

fn not_copyable(path: String, reason: &str) -> ClientError {
    TierError::NotCopyable { path, reason: reason.into() }.into()
}

pub(super) async fn run(calls: &Calls, view: &str, source: &CloneSource, user: TierUser) -> Result<(), ClientError> {
    let (fs, owner) = (&calls.fs, (user.uid, user.gid));
    let user = Cred::of_user(user.uid, user.gid, user.groups);
    let top = fs.resolve(&ROOT, &format!("{JOBS}/{view}")).await?.ino;
    let control = calls.directory(top, CONTROL, (0, 0), 0o755, None).await?.ino;
    let clones = calls.directory(control, CLONED_OUTPUTS, (0, 0), 0o700, None).await?.ino;
    // What an interrupted clone leaves is removed with the view.
    let unfinished = format!("unfinished-{}", forebay_client::Cluster::new_task_id()?);
    let unfinished = (clones, unfinished.as_bytes());
    match source {
        CloneSource::Input { name, dataset } => {
            let (inputs, id) =
                (calls.directory(top, CLONED_INPUTS, owner, 0o700, None).await?.ino, dataset.to_string());
            if let Some(old) = calls.lookup(inputs, name).await? {
                if fs.getxattr(&ROOT, old.ino, DATASET_XATTR).await.is_ok_and(|of| of == id.as_bytes()) {
                    return Ok(());
                }
                let aside = format!("{name}.before-{}", old.ino.0);
                fs.rename(&ROOT, (inputs, name.as_bytes()), (inputs, aside.as_bytes()), RenameHow::NoReplace).await?;
            }
            let from = fs.resolve(&ROOT, &dataset_path(*dataset)).await?;
            let clone = Cloner { fs, user, view: None }.tree(from, unfinished, Trail::new()).await?;
            fs.setxattr(&ROOT, clone, DATASET_XATTR, id.as_bytes(), XattrWhen::Always).await?;
            fs.rename(&ROOT, unfinished, (inputs, name.as_bytes()), RenameHow::NoReplace).await
        }
        CloneSource::Output { serial, path, view_path } => {
            let name = serial.to_string();
            if calls.lookup(clones, &name).await?.is_some() {
                return Ok(());
            }
            let mut cloner = Cloner { fs, user, view: None };
            let named = path.replacen('/', ":", 1);
            let trail = match cloner.resolve(Resolver::new(top, view_path, Trail::new(), path.as_bytes())).await? {
                Target::Inside(trail) if !trail.is_empty() => trail,
                Target::Missing => return Err(TierError::NoOutput { path: named }.into()),
                _ => return Err(not_copyable(named, "leads out of the job's scratch")),
            };
            let mut from = fs.getattr(trail[trail.len() - 1].1).await?;
            if !matches!(from.kind, FileKind::Regular | FileKind::Directory) {
                return Err(not_copyable(named, "is a pipe, socket or device"));
            }
            if trail.len() == 1 {
                // A scratch directory is always 0700, which says nothing about who may read the results.
                (from.mode, from.gid) = (0o755, owner.1);
            }
            cloner.view = Some((top, view_path, trail.clone()));
            let dir = fs.mkdir(&ROOT, clones, unfinished.1, 0o700).await?.ino;
            cloner.tree(from, (dir, CLONE_ROOT.as_bytes()), trail).await?;
            fs.rename(&ROOT, unfinished, (clones, name.as_bytes()), RenameHow::NoReplace).await
        }
    }
}

impl Cloner<'_> {
    async fn resolve(&self, mut resolver: Resolver) -> Result<Target, ClientError> {
        loop {
            let (dir, name) = match resolver.step() {
                Step::Lookup { dir, name } => (dir, name),
                Step::Done(target) => return Ok(target),
            };
            resolver.found(match self.fs.lookup(&self.user, dir, &name).await {
                Ok(attr) if attr.kind == FileKind::Directory => Entry::Directory(attr.ino),
                Ok(attr) if attr.kind == FileKind::Symlink => {
                    Entry::Symlink(self.fs.readlink(&ROOT, attr.ino).await?.into())
                }
                Ok(attr) => Entry::File(attr.ino),
                Err(ClientError::Posix(Errno::NoEntry | Errno::NameTooLong)) => Entry::Missing,
                Err(error) => return Err(error),
            });
        }
    }

    /// Clones a file or a directory with all that is below it, and returns the clone's inode.
    async fn tree(&self, from: Attr, to: (InodeId, &[u8]), trail: Trail) -> Result<InodeId, ClientError> {
        let mut pending = VecDeque::from_iter(self.entry(from, to, trail).await?);
        while let Some(Pending { from, to, trail }) = pending.pop_front() {
            let (mut after, trail) = (0, &trail);
            loop {
                let (entries, end) = self.fs.readdir(&self.user, from.ino, after, PAGE, false).await?;
                after = entries.last().map_or(after, |entry| entry.cookie);
                let is_last = end || entries.is_empty();
                let names: Vec<Bytes> =
                    entries.into_iter().map(|it| it.name).filter(|it| it != "." && it != "..").collect();
                let clones = stream::iter(names).map(|name| self.named(from.ino, to, name, trail));
                let below: Vec<_> = clones.buffer_unordered(CONCURRENCY).try_collect().await?;
                pending.extend(below.into_iter().flatten());
                if is_last {
                    break;
                }
            }
            self.describe(to, &from).await?;
        }
        Ok(self.fs.lookup(&ROOT, to.0, to.1).await?.ino)
    }

    async fn named(
        &self,
        from: InodeId,
        to: InodeId,
        name: Bytes,
        trail: &Trail,
    ) -> Result<Option<Pending>, ClientError> {
        let mut trail = trail.clone();
        let cloned = async {
            let attr = self.fs.lookup(&self.user, from, &name).await?;
            trail.push((name.to_vec(), attr.ino));
            self.entry(attr, (to, &name), trail.clone()).await
        };
        match cloned.await {
            // The job has removed it meanwhile.
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) if self.view.is_some() => {
                match self.fs.unlink(&ROOT, to, &name).await {
                    Ok(()) | Err(ClientError::Posix(Errno::NoEntry)) => Ok(None),
                    Err(error) => Err(error),
                }
            }
            Err(ClientError::Posix(errno @ Errno::Access)) => {
                Err(TierError::Filesystem { path: shown(&trail), errno }.into())
            }
            other => other,
        }
    }

    /// Clones one inode. Returns a directory, whose entries are still to be cloned.
    async fn entry(
        &self,
        from: Attr,
        (dir, name): (InodeId, &[u8]),
        trail: Trail,
    ) -> Result<Option<Pending>, ClientError> {
        match from.kind {
            FileKind::Directory => {
                self.need_read(from.ino).await?;
                return Ok(Some(Pending { from, to: self.fs.mkdir(&ROOT, dir, name, 0o700).await?.ino, trail }));
            }
            FileKind::Regular => self.file(from, (dir, name), &trail).await?,
            FileKind::Symlink => match self.linked_file(&trail).await? {
                Some(target) => self.file(target, (dir, name), &trail).await?,
                None => {
                    let node = NewNode::Symlink(self.fs.readlink(&ROOT, from.ino).await?);
                    self.describe(self.fs.create(&ROOT, dir, name, node, 0o777, true).await?.attr.ino, &from).await?;
                }
            },
            _ => {}
        }
        Ok(None)
    }

    /// Returns the file that an output's symlink leads to, if that is elsewhere in the view, and so not in the clone.
    async fn linked_file(&self, trail: &Trail) -> Result<Option<Attr>, ClientError> {
        let (Some((view, view_path, root)), Some(((name, _), above))) = (&self.view, trail.split_last()) else {
            return Ok(None);
        };
        let Target::Inside(target) = self.resolve(Resolver::new(*view, view_path, above.to_vec(), name)).await? else {
            return Ok(None);
        };
        if target.starts_with(root) {
            return Ok(None);
        }
        match self.fs.getattr(target.last().map_or(*view, |(_, ino)| *ino)).await? {
            attr if attr.kind == FileKind::Directory => {
                Err(not_copyable(shown(trail), "links to a directory outside the copied one"))
            }
            attr => Ok(Some(attr).filter(|attr| attr.kind == FileKind::Regular)),
        }
    }

    /// The shard applies the mode and the ACL before it looks for a `user.*` attribute.
    async fn need_read(&self, ino: InodeId) -> Result<(), ClientError> {
        match self.fs.getxattr(&self.user, ino, b"user.forebay").await {
            Err(ClientError::Posix(Errno::NoData)) => Ok(()),
            found => found.map(drop),
        }
    }

    async fn file(&self, mut from: Attr, (dir, name): (InodeId, &[u8]), trail: &Trail) -> Result<(), ClientError> {
        if from.uid != self.user.uid || from.mode & 0o400 == 0 {
            self.need_read(from.ino).await?;
        }
        let (uid, gid) = (self.user.uid, from.gid);
        for tries in 1..=TRIES {
            let content = NewContent { uid, gid, mtime: from.mtime, size: 0, extents: Vec::new(), sealed: false };
            let to = self.fs.mover().import(dir, name, 0o600, content).await?.attr.ino;
            self.data(&from, to).await?;
            let now = self.fs.getattr(from.ino).await?;
            if self.fs.is_incomplete(&now).await? {
                return Err(not_copyable(shown(trail), forebay_wire::xattr::INCOMPLETE_REASON));
            }
            // A log that keeps growing is taken as far as it had come.
            let has_grown = tries == TRIES && now.size > from.size && now.truncations == from.truncations;
            if has_grown || (now.size, now.mtime) == (from.size, from.mtime) {
                return self.describe(to, &from).await;
            }
            self.fs.unlink(&ROOT, dir, name).await?;
            from = now;
        }
        Err(not_copyable(shown(trail), "keeps being rewritten"))
    }

    async fn data(&self, from: &Attr, to: InodeId) -> Result<(), ClientError> {
        let mut at = 0;
        while at < from.size {
            let done = match self.fs.share_range(from.ino, ByteRange::between(at, from.size), (to, at), false).await {
                Err(ClientError::Posix(Errno::CrossDevice)) => {
                    let data = self.fs.read(from.ino, at, (from.size - at).min(COPY_BYTES.into()) as u32).await?;
                    let len = data.len() as u64;
                    self.fs.write(to, at, data).await?;
                    self.fs.fsync(to).await?;
                    len
                }
                shared => shared?,
            };
            if done == 0 {
                break;
            }
            at += done;
        }
        Ok(())
    }

    /// Gives a clone its owner, and the mode and time of its original.
    async fn describe(&self, to: InodeId, from: &Attr) -> Result<(), ClientError> {
        let mode = match &self.view {
            None => from.mode | 0o200,
            // The group's bits are the mask of the ACL, which the clone lacks.
            Some(_) if from.acl => from.mode & 0o700,
            Some(_) => from.mode,
        };
        let is_link = from.kind == FileKind::Symlink;
        let own = if from.kind == FileKind::Directory { 0o500 } else { 0o400 };
        let (uid, gid, mtime) = (Some(self.user.uid), Some(from.gid), Some(SetTime::At(from.mtime)));
        let set = SetAttr { uid, gid, mtime, mode: (!is_link).then_some(mode & 0o777 | own), ..SetAttr::default() };
        self.fs.set(&ROOT, to, set).await.map(drop)
    }
}
