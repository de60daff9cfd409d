//! Copies directories, links and files, and shares the files' data. It reads with a user's credentials, and the result
//! belongs to that user.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem, Listing, unless_gone, wall_clock};
use forebay_tier::export::{ABANDONED, Doubt, abandoned_value};
use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_tier::whole::Shown;
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{NewContent, NewNode, SetAttr, SetTime, XattrWhen};
use forebay_wire::tier::TierError;
use forebay_wire::view_path::{Entry, Resolver, Step, Target, Trail};
use forebay_wire::xattr;
use futures::{StreamExt, TryStreamExt, stream};

use crate::core::OutputFiles;
use crate::forebay_fs::ROOT;
use crate::forebay_fs::in_place::need_read;
use crate::forebay_fs::rest::{QUIET, being_written, evidence, is_abandoned, is_cut};

/// Entries that are cloned concurrently.
const CONCURRENCY: usize = 32;
/// Bytes that are copied at a time where they cannot be shared.
const COPY_BYTES: u32 = 4 << 20;
/// How often a file is cloned again because it has changed meanwhile.
const TRIES: u32 = 4;
const CUT_REASON: &str = "is cut short, because a write found no space (to accept it: setfattr -x user.forebay.cut)";

/// One clone in progress.
pub(in crate::forebay_fs) struct Cloner<'a> {
    pub(super) fs: &'a Filesystem,
    pub(super) user: Cred,
    /// Whether the source is a job's, which may change it meanwhile.
    is_output: bool,
    /// Where the job sees its output.
    pub(super) output: OutputFiles,
    /// Whether the clone of a file that is open for writing is marked as unfinished.
    pub(super) marks_open_files: bool,
    /// Paths in the export that the clone lacks altogether.
    pub(super) left_out: HashSet<String>,
    /// The bits that clones get in a directory which a group or a share may write.
    shared_mode: u16,
    selection: Selection,
    /// The clone of each directory, and the attributes that it gets last.
    directories: Mutex<HashMap<InodeId, (InodeId, Option<Attr>)>>,
    /// The inodes below an output that have been cloned.
    sources: Mutex<Vec<InodeId>>,
    /// The files whose writers have only just closed them, each with its path and its clone.
    young: Mutex<Vec<(String, Attr, InodeId)>>,
}

/// An entry of the source.
#[derive(Clone)]
pub(super) struct Place {
    pub trail: Trail,
    /// Its path in the export, which the patterns apply to.
    pub path: String,
}

fn shown(trail: &Trail) -> String {
    trail.iter().map(|(name, _)| String::from_utf8_lossy(name)).collect::<Vec<_>>().join("/").replacen('/', ":", 1)
}

pub(super) fn not_copyable(path: String, reason: &str) -> ClientError {
    TierError::NotCopyable { path, reason: reason.into() }.into()
}

impl<'a> Cloner<'a> {
    /// Prepares to copy parts of the directory `view` into `clone`.
    pub(super) fn of_output(
        fs: &'a Filesystem,
        user: Cred,
        (view, clone): (InodeId, InodeId),
        selection: Selection,
    ) -> Self {
        Self {
            fs,
            user,
            is_output: true,
            output: OutputFiles::default(),
            marks_open_files: false,
            left_out: HashSet::new(),
            shared_mode: 0,
            selection,
            directories: Mutex::new(HashMap::from([(view, (clone, None))])),
            sources: Mutex::default(),
            young: Mutex::default(),
        }
    }

    /// Clones a file, or all of a directory, that does not change, for its user to write. Returns the clone.
    pub async fn writable(
        fs: &'a Filesystem,
        user: Cred,
        from: InodeId,
        to: (InodeId, &[u8]),
        shared_mode: u16,
    ) -> Result<InodeId, ClientError> {
        let of_output = Self::of_output(fs, user, (from, from), Selection::default());
        let cloner = Self { is_output: false, shared_mode, directories: Mutex::default(), ..of_output };
        cloner.entry(fs.getattr(from).await?, to, "", true).await?;
        cloner.tree(Place { trail: vec![(Vec::new(), from)], path: String::new() }, &mut HashSet::new()).await?;
        cloner.describe_directories().await?;
        Ok(fs.lookup(&ROOT, to.0, to.1).await?.ino)
    }

    fn directories(&self) -> MutexGuard<'_, HashMap<InodeId, (InodeId, Option<Attr>)>> {
        self.directories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The inodes that have been cloned below `root`, and `root` itself.
    pub(super) fn sources(&self, root: InodeId) -> Vec<InodeId> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().chain([root]).collect()
    }

    fn clone_of(&self, directory: InodeId) -> Result<InodeId, ClientError> {
        self.directories().get(&directory).map(|(clone, _)| *clone).ok_or(Errno::Again.into())
    }

    /// Runs a resolver, and clones each entry that it passes, but nothing below its target.
    pub(super) async fn follow(&self, mut resolver: Resolver, shown: &str) -> Result<Target, ClientError> {
        loop {
            let (dir, name) = match resolver.step() {
                Step::Lookup { dir, name } => (dir, name),
                Step::Done(target) => return Ok(target),
            };
            let attr = match self.fs.lookup(&self.user, dir, &name).await {
                Err(ClientError::Posix(Errno::NoEntry | Errno::NameTooLong)) => {
                    resolver.found(Entry::Missing);
                    continue;
                }
                found => found?,
            };
            let to = self.clone_of(dir)?;
            if attr.kind == FileKind::Regular
                && self.fs.lookup(&ROOT, to, &name).await.is_ok_and(|it| it.kind == FileKind::Fifo)
            {
                self.fs.unlink(&ROOT, to, &name).await?;
            }
            self.entry(attr, (to, &name), shown, true).await?;
            resolver.found(match attr.kind {
                FileKind::Directory => Entry::Directory(attr.ino),
                FileKind::Symlink => Entry::Symlink(self.target_of(attr.ino).await?.into()),
                _ => Entry::File(attr.ino),
            });
        }
    }

    /// Clones what is below an output, and what its links lead to within the view.
    pub(super) async fn linked_trees(
        &self,
        (view, view_path): (InodeId, &str),
        root: Place,
    ) -> Result<(), ClientError> {
        let (mut trees, mut entered) = (VecDeque::from([root.clone()]), HashSet::new());
        while let Some(tree) = trees.pop_front() {
            let mut links = self.tree(tree, &mut entered).await?;
            // As in an export, the first link to a directory gives its path.
            links.sort_by(|a, b| a.path.cmp(&b.path));
            for Place { mut trail, path } in links {
                let (link, Some((name, ino))) = (shown(&trail), trail.pop()) else { continue };
                if self.leads_to_left_out(&path, ino).await? {
                    continue;
                }
                if let Target::Inside(trail) = self.follow(Resolver::new(view, view_path, trail, &name), &link).await?
                    && !root.trail.starts_with(&trail)
                    && self.selection.enters(&path)
                {
                    trees.push_back(Place { trail, path });
                }
            }
        }
        self.describe_directories().await
    }

    /// The text of a link, by the view's own path. An export takes any other for a place outside the job.
    async fn target_of(&self, link: InodeId) -> Result<Bytes, ClientError> {
        let target = self.fs.readlink(&ROOT, link).await?;
        let in_view =
            |(alias, own): &(String, String)| Some([own.as_bytes(), target.strip_prefix(alias.as_bytes())?].concat());
        let in_view = self.output.aliases.iter().find_map(in_view);
        Ok(in_view.map_or(target, Bytes::from))
    }

    async fn leads_to_left_out(&self, path: &str, link: InodeId) -> Result<bool, ClientError> {
        if self.left_out.is_empty() {
            return Ok(false);
        }
        let target = unless_gone(self.target_of(link).await)?.unwrap_or_default();
        let (target, OutputFiles { view_path, path: top, .. }) = (String::from_utf8_lossy(&target), &self.output);
        let (path, target) =
            target.strip_prefix(&format!("{view_path}/{top}/")).map_or((path, &*target), |it| ("", it));
        let target = forebay_tier::link::lexical(path, target).unwrap_or_default();
        Ok(name::with_parents(&target).any(|part| self.left_out.contains(part)))
    }

    /// Clones what is below a directory whose own clone exists. Returns the links that an export would follow.
    async fn tree(&self, top: Place, entered: &mut HashSet<InodeId>) -> Result<Vec<Place>, ClientError> {
        let (mut pending, mut links) = (vec![top], Vec::new());
        while let Some(place) = pending.pop() {
            let Some(&(_, from)) = place.trail.last().filter(|(_, ino)| entered.insert(*ino)) else { continue };
            let Ok(to) = self.clone_of(from) else { continue };
            let mut pages = self.fs.tree().as_user(&self.user).pages(Listing::names(from));
            while let Some(page) = unless_gone(pages.try_next().await)?.flatten() {
                let clones = stream::iter(page).map(|entry| self.named((from, to), entry.name, &place));
                let found: Vec<_> = clones.buffer_unordered(CONCURRENCY).try_collect().await?;
                for (kind, below) in found.into_iter().flatten() {
                    if kind == FileKind::Directory { &mut pending } else { &mut links }.push(below);
                }
            }
        }
        Ok(links)
    }

    /// Clones one entry. Returns it if it is a directory to enter or a link to follow.
    async fn named(
        &self,
        (from, to): (InodeId, InodeId),
        name: Bytes,
        above: &Place,
    ) -> Result<Option<(FileKind, Place)>, ClientError> {
        let (mut trail, path) = (above.trail.clone(), name::join(&above.path, &String::from_utf8_lossy(&name)));
        if self.left_out.contains(&path) {
            return Ok(None);
        }
        let (is_taken, is_entered) = (self.selection.takes(&path), self.selection.enters(&path));
        let cloned = async {
            let attr = self.fs.lookup(&self.user, from, &name).await?;
            trail.push((name.to_vec(), attr.ino));
            if self.is_output && (is_taken || is_entered && attr.kind == FileKind::Directory) {
                self.sources.lock().unwrap_or_else(PoisonError::into_inner).push(attr.ino);
            }
            if attr.kind == FileKind::Directory && is_entered {
                need_read(self.fs, &self.user, attr.ino).await?;
            }
            self.entry(attr, (to, &name), &shown(&trail), is_taken).await.map(|()| attr.kind)
        };
        match cloned.await {
            Ok(kind @ FileKind::Directory) if is_entered => Ok(Some((kind, Place { trail, path }))),
            Ok(kind @ FileKind::Symlink)
                if self.is_output && (is_taken || (is_entered && !self.selection.excludes(&path))) =>
            {
                Ok(Some((kind, Place { trail, path })))
            }
            // The job has removed it meanwhile.
            Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) if self.is_output => {
                match self.fs.unlink(&ROOT, to, &name).await {
                    Ok(()) | Err(ClientError::Posix(Errno::NoEntry)) => Ok(None),
                    Err(error) => Err(error),
                }
            }
            Err(ClientError::Posix(errno @ Errno::Access)) => {
                Err(TierError::Filesystem { path: shown(&trail), errno }.into())
            }
            other => other.map(|_| None),
        }
    }

    /// Clones one inode, unless its name is in the clone already. A pipe stands in for what an export only counts.
    async fn entry(
        &self,
        from: Attr,
        (dir, name): (InodeId, &[u8]),
        shown: &str,
        is_taken: bool,
    ) -> Result<(), ClientError> {
        let node = match from.kind {
            FileKind::Directory => {
                let clone = self.fs.make_dir(&ROOT, dir, name, 0o700).await?.ino;
                // A directory that the job has moved meanwhile would be cloned at only one of its places.
                let known = self.directories().insert(from.ino, (clone, Some(from)));
                return if known.is_none_or(|(known, _)| known == clone) {
                    Ok(())
                } else {
                    Err(not_copyable(shown.into(), "was moved while it was cloned"))
                };
            }
            FileKind::Regular if is_taken => return self.file(from, (dir, name), shown).await,
            FileKind::Symlink => NewNode::Symlink(self.target_of(from.ino).await?),
            _ if self.is_output => NewNode::Fifo,
            _ => return Ok(()),
        };
        match self.fs.create(&ROOT, dir, name, node, 0o777, true).await {
            Ok(made) if from.kind == FileKind::Symlink => self.describe(made.attr.ino, &from).await,
            Ok(_) | Err(ClientError::Posix(Errno::Exists)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn describe_directories(&self) -> Result<(), ClientError> {
        let all: Vec<(InodeId, Attr)> =
            self.directories().values().filter_map(|(clone, attr)| Some((*clone, (*attr)?))).collect();
        stream::iter(all)
            .map(|(clone, attr)| async move { self.describe(clone, &attr).await })
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await
    }

    async fn file(&self, mut from: Attr, (dir, name): (InodeId, &[u8]), shown: &str) -> Result<(), ClientError> {
        if from.uid != self.user.uid || from.mode & 0o400 == 0 {
            need_read(self.fs, &self.user, from.ino).await?;
        }
        let (uid, gid) = (self.user.uid, from.gid);
        for tries in 1..=TRIES {
            let content = NewContent { uid, gid, mtime: from.mtime, size: 0, extents: Vec::new(), sealed: false };
            let made = self.fs.mover().import(dir, name, 0o600, content).await?;
            if !made.created {
                return Ok(());
            }
            let to = made.attr.ino;
            self.data(&from, to).await?;
            let is_open =
                self.marks_open_files && !being_written(self.fs, from.ino.shard(), vec![from.ino]).await?.is_empty();
            let now = self.fs.getattr(from.ino).await?;
            // The file may have been recalled or evicted while it was cloned.
            if let Some((name, hash)) = self.fs.expected_hash(if from.cold_bytes > 0 { &from } else { &now }).await? {
                self.fs.setxattr(&ROOT, to, name.as_bytes(), &hash, XattrWhen::Always).await?;
            }
            if self.fs.is_incomplete(&now).await? {
                return Err(not_copyable(shown.into(), xattr::INCOMPLETE_REASON));
            }
            if is_cut(self.fs, &now).await? {
                return Err(not_copyable(shown.into(), CUT_REASON));
            }
            // A log that keeps growing is taken as far as it had come.
            let has_grown = tries == TRIES && now.size > from.size && now.truncations == from.truncations;
            if has_grown || (now.size, now.mtime) == (from.size, from.mtime) {
                let is_unfinished = self.is_output && (is_open || has_grown || is_abandoned(self.fs, &now).await?);
                let is_young = wall_clock().secs.abs_diff(now.mtime.secs) <= QUIET.as_secs();
                // A numbered save replaces no copy, and one that is cut for good must not hold back the others.
                let is_step = self.marks_open_files && now.truncations == 0 && name.iter().any(u8::is_ascii_digit);
                if is_step
                    && (is_unfinished || is_young || now.xattrs)
                    && matches!(Box::pin(evidence(self.fs, shown, &from, to)).await?.1, Shown::Cut | Shown::Unended)
                {
                    return self.fs.unlink(&ROOT, dir, name).await;
                }
                if is_unfinished {
                    self.mark_unfinished(&from, to).await?;
                } else if self.marks_open_files && is_young {
                    self.young.lock().unwrap_or_else(PoisonError::into_inner).push((shown.to_owned(), now, to));
                } else if self.marks_open_files && (now.xattrs || now.truncations > 0) {
                    // To read all the other results at each copy would cost too much.
                    Box::pin(self.mark_if_interrupted(shown, &now, to)).await?;
                }
                return self.describe(to, &from).await;
            }
            self.fs.unlink(&ROOT, dir, name).await?;
            from = now;
        }
        Err(not_copyable(shown.into(), "keeps being rewritten"))
    }

    async fn mark_unfinished(&self, file: &Attr, clone: InodeId) -> Result<(), ClientError> {
        let value = abandoned_value(file);
        self.fs.setxattr(&ROOT, clone, ABANDONED.as_bytes(), value.as_bytes(), XattrWhen::Always).await
    }

    /// A program that fails in a save closes its file like one that succeeds.
    async fn mark_if_interrupted(&self, shown: &str, file: &Attr, clone: InodeId) -> Result<(), ClientError> {
        match evidence(self.fs, shown, file, clone).await? {
            (_, Shown::Cut | Shown::Unended) | (Some(Doubt::Failed), Shown::Nothing) => {
                self.mark_unfinished(file, clone).await
            }
            _ => Ok(()),
        }
    }

    /// Judges the files that had only just been closed, once their nodes have had the time to mark them.
    pub(super) async fn judge_young_files(&self) -> Result<(), ClientError> {
        let young = std::mem::take(&mut *self.young.lock().unwrap_or_else(PoisonError::into_inner));
        if !young.is_empty() {
            // Nothing announces that a writer lives on.
            tokio::time::sleep(QUIET).await;
        }
        let judge = |(shown, file, clone): (String, Attr, InodeId)| async move {
            self.mark_if_interrupted(&shown, &Attr { xattrs: true, ..file }, clone).await
        };
        stream::iter(young).map(judge).buffer_unordered(CONCURRENCY).try_collect().await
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
        // The group's bits are the mask of the ACL, which the clone lacks.
        let mode = if from.acl { from.mode & 0o700 } else { from.mode } | if self.is_output { 0 } else { 0o200 };
        let is_link = from.kind == FileKind::Symlink;
        let shared = if mode & 0o040 == 0 { 0 } else { self.shared_mode };
        let own = if from.kind == FileKind::Directory { 0o500 | shared } else { 0o400 | shared & 0o777 };
        let (uid, gid, mtime) = (Some(self.user.uid), Some(from.gid), Some(SetTime::At(from.mtime)));
        let set = SetAttr { uid, gid, mtime, mode: (!is_link).then_some(mode & 0o777 | own), ..SetAttr::default() };
        self.fs.set(&ROOT, to, set).await.map(drop)
    }
}
