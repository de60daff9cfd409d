//! Enumerates what an export copies: a tree and, for a job, the symlink targets that would be removed with its scratch.
//!
//! | The link leads to | Result |
//! |---|---|
//! | something that is copied anyway, nothing, or a place outside all scratches | recorded in the manifest |
//! | a file or directory elsewhere in the job's view, or one that the patterns leave out | the target is copied under the link's name |
//! | a directory that contains the output, or another scratch | the export fails |
//!
//! Every lookup is made with the user's credentials, and none outside the view.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::tier::TierError;
use forebay_wire::view_path::{Entry, Resolver, Step, Target, Trail};
use futures::future::BoxFuture;

use crate::lock;
use crate::task::{Task, Work};
use crate::walk::{self, Found, WalkOptions};

/// A job's view.
#[derive(Clone)]
pub(crate) struct View {
    pub ino: InodeId,
    /// The path at which the job saw the view.
    pub path: String,
}

impl View {
    /// Whether the link at `path` reaches `to`, outside the view, only while the view or a staged input exists.
    fn is_needed_by(&self, path: &str, target: &str, to: &str) -> bool {
        let mount = self.path.rsplitn(3, '/').last().unwrap_or_default();
        let is_input =
            to.strip_prefix(mount).is_some_and(|rest| rest.starts_with("/.forebay/") || rest.starts_with("-datasets/"));
        let leaves_output = !target.starts_with('/') && forebay_tier::link::lexical(path, target).is_none();
        is_input || leaves_output || target.starts_with(&format!("{}/", self.path))
    }
}

/// One entry of an export.
pub(crate) enum Item {
    /// A file, and the modes of the directories from the export's root down to it.
    File(Attr, Vec<u16>),
    /// A link to record; `resolves_to` is the path of its target in the export.
    Link { attr: Attr, parents: Vec<u16>, target: String, resolves_to: Option<String>, will_dangle: bool },
    /// A directory below the root. The patterns may select only some of its contents, and not the directory.
    Directory { attr: Attr, parents: Vec<u16>, is_selected: bool },
    /// Something that the patterns leave out. A directory's path ends in `/`.
    Excluded,
    /// A pipe, socket or device.
    Special,
}

/// What an export knows of its source before it writes.
#[derive(Default)]
pub(super) struct Survey {
    pub inodes: Vec<InodeId>,
    /// Their paths, with a final `/`.
    pub directories: Vec<String>,
    /// The path, the group and the mode of each directory whose copy keeps its group.
    pub groups: Vec<(String, u32, u16)>,
    /// The size of the largest file; `None` without files.
    pub largest_bytes: Option<u64>,
    /// The permission bits of those who may list every directory.
    pub readers: u16,
}

/// Called with the path of each entry below the export's root.
pub(crate) type Visit<'v> = dyn Fn(String, Item) -> BoxFuture<'v, Result<(), TierError>> + Sync + 'v;

/// A tree to walk: the output itself, or a directory that a link in it leads to.
#[derive(Clone)]
struct Tree {
    /// Its path in the export.
    path: String,
    attr: Attr,
    trail: Trail,
    /// The link that leads to it, and that link's text.
    link: Option<(Attr, String)>,
    /// Modes of the directories above it in the export.
    parents: Vec<u16>,
}

impl Tree {
    fn parents_of(&self, found: &Found) -> Vec<u16> {
        [self.parents.as_slice(), found.parents.as_slice()].concat()
    }
}

/// The entries of an export.
#[derive(Clone)]
pub(crate) struct Source<'a> {
    work: &'a Work,
    cred: Cred,
    /// `None` if links are not followed.
    view: Option<View>,
    root: Tree,
    selection: Selection,
}

fn not_copyable(path: &str, reason: impl Into<String>) -> TierError {
    TierError::NotCopyable { path: path.to_owned(), reason: reason.into() }
}

/// The paths in the export of what `trail` leads to, one for each of the `copied` directories that contains it.
fn copied_as(copied: &HashMap<InodeId, String>, trail: &Trail) -> Vec<String> {
    let path_from = |at: usize, base: &String| {
        trail[at + 1..].iter().fold(base.clone(), |path, (below, _)| name::join(&path, &String::from_utf8_lossy(below)))
    };
    trail.iter().enumerate().filter_map(|(at, (_, ino))| Some(path_from(at, copied.get(ino)?))).collect()
}

async fn read_link(work: &Work, shown: &str, ino: InodeId) -> Result<Bytes, TierError> {
    work.retry_on_fs(shown, |fs: Filesystem| async move { fs.readlink(&Cred::ROOT, ino).await }).await
}

/// Runs a resolver to its end; errors name `shown`.
async fn resolve(work: &Work, cred: &Cred, mut resolver: Resolver, shown: &str) -> Result<Target, TierError> {
    loop {
        let (dir, name) = match resolver.step() {
            Step::Lookup { dir, name } => (dir, name),
            Step::Done(target) => return Ok(target),
        };
        let name = name.as_slice();
        let entry = match work.retry_on_fs(shown, |fs| async move { fs.lookup(cred, dir, name).await }).await {
            Ok(attr) if attr.kind == FileKind::Directory => Entry::Directory(attr.ino),
            Ok(attr) if attr.kind == FileKind::Symlink => {
                Entry::Symlink(read_link(work, shown, attr.ino).await?.to_vec())
            }
            Ok(attr) => Entry::File(attr.ino),
            Err(TierError::Filesystem { errno: Errno::NoEntry | Errno::NameTooLong, .. }) => Entry::Missing,
            Err(error) => return Err(error),
        };
        resolver.found(entry);
    }
}

impl<'a> Source<'a> {
    /// The tree at an inode.
    pub async fn at(work: &'a Work, cred: Cred, root: InodeId) -> Result<Self, TierError> {
        let mut attr = walk::root(work, root).await?;
        if attr.kind == FileKind::Directory {
            attr.mode = walk::copy_mode(work, &cred, "", &attr).await?;
        }
        let root = Tree { path: String::new(), attr, trail: Trail::new(), link: None, parents: Vec::new() };
        Ok(Self { work, cred, view: None, root, selection: Selection::default() })
    }

    /// Fails unless the root, which is called `shown`, is a file or a directory.
    pub fn of_data(self, shown: &str) -> Result<Self, TierError> {
        match self.kind() {
            FileKind::Regular | FileKind::Directory => Ok(self),
            FileKind::Symlink => Err(not_copyable(shown, "is a symbolic link")),
            _ => Err(not_copyable(shown, "is a pipe, socket or device")),
        }
    }

    /// Limits a directory to the entries that the patterns select. A single file is taken whatever they are.
    pub fn selecting(self, selection: Selection) -> Self {
        if self.kind() == FileKind::Directory { Self { selection, ..self } } else { self }
    }

    /// The file or directory that `path` leads to in a view.
    pub async fn in_view(work: &'a Work, cred: Cred, view: View, path: &str) -> Result<Self, TierError> {
        let (scratch, below) = path.split_once('/').unwrap_or((path, ""));
        let shown = format!("{scratch}:{below}");
        let resolver = Resolver::new(view.ino, &view.path, Trail::new(), path.as_bytes());
        let trail = match resolve(work, &cred, resolver, &shown).await? {
            Target::Inside(trail) => trail,
            Target::Missing => return Err(TierError::NoOutput { path: shown }),
            Target::Loop => return Err(not_copyable(&shown, "is a loop of symbolic links")),
            Target::Outside(to) | Target::OtherScratch(to) => {
                return Err(not_copyable(&shown, format!("leads out of the job's scratch, to {to}")));
            }
        };
        let Some(&(_, ino)) = trail.last() else { return Err(not_copyable(&shown, "leads above the job's scratch")) };
        let mut source = Self::at(work, cred, ino).await?.of_data(&shown)?;
        if trail.len() == 1 {
            // The mode of a scratch or a workspace is not its user's choice, so only `as_reachable` applies it.
            (source.root.attr.mode, source.root.attr.gid) = (0o755, source.cred.gid);
        }
        (source.root.trail, source.view) = (trail, Some(view));
        Ok(source)
    }

    /// Takes from the root's mode the bits of the users whom the directories above it keep out, except the `shared`
    /// ones. A copy in a directory tier lacks those directories. `path` is the root's, if it is absolute.
    pub async fn as_reachable(&self, path: &str, shared: u16) -> Result<Self, TierError> {
        let (work, root) = (self.work, self.root.attr);
        let mut next = match self.root.trail.as_slice() {
            _ if root.kind == FileKind::Directory => Some(root.ino),
            [.., (_, dir), _] => Some(*dir),
            _ if path.starts_with('/') => {
                let find = |fs: Filesystem| async move { fs.resolve(&Cred::ROOT, name::split(path).0).await };
                Some(work.retry_on_fs(path, find).await?.ino)
            }
            _ => None,
        };
        let mut reach = if next.is_some() { 0o077 } else { 0 };
        while let Some(ino) = next.filter(|_| reach != 0) {
            reach &= self.passing(ino, &root, path).await?;
            let up = work.retry_on_fs(path, |fs: Filesystem| async move { fs.parent_of(ino).await }).await?;
            next = (up != ino).then_some(up);
        }
        let mut source = self.clone();
        source.root.attr.mode &= !0o077 | reach | shared;
        Ok(source)
    }

    /// Returns the bits of a copy of `entry` whose users, its group and others, can pass through the directory `dir`.
    async fn passing(&self, dir: InodeId, entry: &Attr, shown: &str) -> Result<u16, TierError> {
        let dir = walk::root(self.work, dir).await?;
        let mode = walk::copy_mode(self.work, &Cred::ROOT, shown, &dir).await?;
        let group = if entry.kind == FileKind::Directory && self.cred.uid != 0 { self.cred.gid } else { entry.gid };
        let mode = if dir.gid == group { mode } else { forebay_meta::mode_in_other_group(mode) };
        Ok((mode & 0o011) * 7)
    }

    /// Returns the group that the copy of a directory gets afterwards. Only root's copies keep theirs.
    fn kept_group(&self, dir: &Attr) -> Option<u32> {
        let has_own_rights = dir.mode >> 3 & 0o7 != dir.mode & 0o7;
        (self.cred.uid == 0 && dir.kind == FileKind::Directory && dir.gid != 0 && has_own_rights).then_some(dir.gid)
    }

    /// Returns the file type of the root.
    pub fn kind(&self) -> FileKind {
        self.root.attr.kind
    }

    /// Returns the mode of the root if it is a directory.
    pub fn directory_mode(&self) -> Option<u16> {
        (self.kind() == FileKind::Directory).then_some(self.root.attr.mode)
    }

    /// Walks the source without recording failures, which the copy will meet again.
    pub(super) async fn survey(&self) -> Result<Survey, TierError> {
        let work = Work::new(Arc::new(Task::new(0)), self.work.stores.clone(), self.work.fs);
        let (cred, view, root) = (self.cred.clone(), self.view.clone(), self.root.clone());
        let survey =
            Mutex::new(Survey { inodes: vec![root.attr.ino], readers: 0o044 & root.attr.mode, ..Survey::default() });
        lock(&survey).groups.extend(self.kept_group(&root.attr).map(|gid| (String::new(), gid, root.attr.mode)));
        let source = Source { work: &work, cred, view, root, selection: self.selection.clone() };
        source
            .each(&|path, item| {
                let mut survey = lock(&survey);
                match item {
                    Item::File(attr, _) => {
                        survey.inodes.push(attr.ino);
                        survey.largest_bytes = survey.largest_bytes.max(Some(attr.size));
                    }
                    Item::Directory { attr, .. } => {
                        survey.inodes.push(attr.ino);
                        survey.readers &= attr.mode;
                        survey.groups.extend(self.kept_group(&attr).map(|gid| (path.clone(), gid, attr.mode)));
                        survey.directories.push(format!("{path}/"));
                    }
                    Item::Link { .. } | Item::Excluded | Item::Special => {}
                }
                Box::pin(async { Ok(()) })
            })
            .await?;
        Ok(std::mem::take(&mut *lock(&survey)))
    }

    /// Visits every entry. The failure of an entry is recorded in the task, and the others are still visited.
    pub async fn each<'v>(&self, visit: &Visit<'v>) -> Result<(), TierError> {
        let mut copied = HashMap::from([(self.root.attr.ino, String::new())]);
        let mut trees = VecDeque::from([self.root.clone()]);
        while let Some(tree) = trees.pop_front() {
            let mut linked = self.walk(&tree, visit).await?;
            // The first link to a directory gets the copy, in every run of the task.
            linked.sort_by(|a, b| a.path.cmp(&b.path));
            for tree in linked {
                let resolves_to = copied_as(&copied, &tree.trail).into_iter().find(|path| self.selection.enters(path));
                match tree {
                    Tree { path, parents, link: Some((attr, target)), .. } if resolves_to.is_some() => {
                        visit(path, Item::Link { attr, parents, target, resolves_to, will_dangle: false }).await?;
                    }
                    tree => {
                        copied.insert(tree.attr.ino, tree.path.clone());
                        trees.push_back(tree);
                    }
                }
            }
        }
        Ok(())
    }

    /// Visits one tree, and returns the directories that its links lead to.
    async fn walk<'v>(&self, tree: &Tree, visit: &Visit<'v>) -> Result<Vec<Tree>, TierError> {
        let (linked, skipped) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        let (how, later) = (WalkOptions { cred: self.cred.clone(), for_copy: true, ..WalkOptions::ROOT }, &linked);
        // A directory that is left out is not read, so it cannot fail the export.
        let enters = |below: &str| {
            let path = name::join(&tree.path, below);
            let is_entered = self.selection.enters(&path);
            if !is_entered {
                lock(&skipped).push(format!("{path}/"));
            }
            is_entered
        };
        walk::each_entered(self.work, tree.attr, how, &enters, |found| {
            Box::pin(async move {
                let path = name::join(&tree.path, &found.path);
                let visited = match self.item(tree, &found, &path, later).await {
                    Ok(Some(item)) => visit(path, item).await,
                    other => other.map(drop),
                };
                if let Err(error) = visited {
                    self.work.failed(error);
                }
            })
        })
        .await?;
        let skipped = std::mem::take(&mut *lock(&skipped));
        for path in skipped {
            visit(path, Item::Excluded).await?;
        }
        Ok(std::mem::take(&mut *lock(&linked)))
    }

    async fn item(
        &self,
        tree: &Tree,
        found: &Found,
        path: &str,
        later: &Mutex<Vec<Tree>>,
    ) -> Result<Option<Item>, TierError> {
        let (attr, parents) = (found.attr, tree.parents_of(found));
        let is_selected = match attr.kind {
            FileKind::Directory => self.selection.takes_directory(path),
            _ => self.selection.takes(path),
        };
        Ok(match attr.kind {
            _ if is_selected && !found.exact => return Err(not_copyable(path, "has a name that is not UTF-8")),
            FileKind::Directory => {
                (found.exact && !path.is_empty()).then_some(Item::Directory { attr, parents, is_selected })
            }
            FileKind::Symlink if is_selected => return self.link(tree, found, path, later).await,
            // The patterns may select files in the directory that it leads to.
            FileKind::Symlink if found.exact && self.selection.enters(path) && !self.selection.excludes(path) => {
                match self.link(tree, found, path, later).await {
                    Ok(None) => None,
                    Err(error) if error.is_transient() => return Err(error),
                    _ => Some(Item::Excluded),
                }
            }
            _ if !is_selected => Some(Item::Excluded),
            FileKind::Regular => Some(Item::File(attr, parents)),
            _ => Some(Item::Special),
        })
    }

    /// Decides how to export a symlink. Returns `None` if it leads to a directory, which is added to `later` instead.
    async fn link(
        &self,
        tree: &Tree,
        found: &Found,
        path: &str,
        later: &Mutex<Vec<Tree>>,
    ) -> Result<Option<Item>, TierError> {
        let target = String::from_utf8(read_link(self.work, path, found.attr.ino).await?.to_vec())
            .map_err(|_| not_copyable(path, "links to a name that is not UTF-8"))?;
        let parents = tree.parents_of(found);
        let link = |resolves_to, will_dangle| {
            Some(Item::Link {
                attr: found.attr,
                parents: parents.clone(),
                target: target.clone(),
                resolves_to,
                will_dangle,
            })
        };
        let recorded = |resolves_to| link(resolves_to, false);
        let Some(view) = &self.view else { return Ok(recorded(None)) };
        let resolver = Resolver::new(view.ino, &view.path, tree.trail.clone(), found.path.as_bytes());
        let trail = match resolve(self.work, &self.cred, resolver, path).await? {
            Target::Inside(trail) => trail,
            Target::OtherScratch(to) => return Err(not_copyable(path, format!("links into another scratch, to {to}"))),
            Target::Missing | Target::Loop => return Ok(recorded(None)),
            Target::Outside(to) => return Ok(link(None, view.is_needed_by(path, &target, &to))),
        };
        let inside = copied_as(&HashMap::from([(self.root.attr.ino, String::new())]), &trail).pop();
        let Some(&(_, ino)) = trail.last().filter(|_| inside.is_some() || !self.root.trail.starts_with(&trail)) else {
            return Err(not_copyable(path, "links to a directory that contains the output"));
        };
        let mut attr = walk::root(self.work, ino).await?;
        // The target's copy lacks the directories that hide it. Those that it shares with the output, and the top of a
        // scratch, are left to `as_reachable`.
        let common = trail.iter().zip(&self.root.trail).take_while(|(step, own)| step == own).count();
        for (_, dir) in trail[..trail.len() - 1].iter().skip(common.max(1)) {
            attr.mode &= !0o077 | self.passing(*dir, &attr, path).await?;
        }
        Ok(match attr.kind {
            FileKind::Regular if inside.as_ref().is_none_or(|path| !self.selection.takes(path)) => {
                Some(Item::File(attr, parents))
            }
            FileKind::Directory if !self.selection.enters(path) => Some(Item::Excluded),
            FileKind::Directory => {
                lock(later).push(Tree {
                    path: path.to_owned(),
                    attr,
                    trail,
                    link: Some((found.attr, target)),
                    parents,
                });
                None
            }
            _ => recorded(inside),
        })
    }
}
