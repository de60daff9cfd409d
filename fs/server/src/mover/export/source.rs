//! Enumerates what an export copies: a tree and, for a job, the symlink targets that would be removed with its scratch.
//!
//! | The link leads to | Result |
//! |---|---|
//! | something that is copied anyway, nothing, or a place outside all scratches | recorded in the manifest |
//! | a file or directory elsewhere in the job's view | the target is copied under the link's name |
//! | a directory that contains the output, or another scratch | the export fails |
//!
//! Every lookup is made with the user's credentials, and none outside the view.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use forebay_client::Filesystem;
use forebay_tier::link::{Entry, Resolver, Step, Target, Trail};
use forebay_tier::name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::tier::TierError;
use futures::future::BoxFuture;

use crate::mover::lock;
use crate::mover::task::Work;
use crate::mover::walk::{self, Found, WalkOptions};

/// A job's view.
pub(super) struct View {
    pub ino: InodeId,
    /// The path at which the job saw the view.
    pub path: String,
}

/// One entry of an export.
pub(super) enum Item {
    /// A file, and the modes of the directories from the export's root down to it.
    File(Attr, Vec<u16>),
    /// A link to record; `resolves_to` is the path of its target in the export.
    Link {
        target: String,
        resolves_to: Option<String>,
    },
    EmptyDirectory {
        mode: u16,
    },
    /// A pipe, socket or device.
    Special,
}

/// Called with the path of each entry below the export's root.
pub(super) type Visit<'v> = dyn Fn(String, Item) -> BoxFuture<'v, Result<(), TierError>> + Sync + 'v;

/// A tree to walk: the output itself, or a directory that a link in it leads to.
#[derive(Clone)]
struct Tree {
    /// Its path in the export.
    path: String,
    attr: Attr,
    trail: Trail,
    /// The text of the link that leads to it.
    target: String,
    /// Modes of the directories above it in the export.
    parents: Vec<u16>,
}

impl Tree {
    fn parents_of(&self, found: &Found) -> Vec<u16> {
        [self.parents.as_slice(), found.parents.as_slice()].concat()
    }
}

/// The entries of an export.
pub(super) struct Source<'a> {
    work: &'a Work,
    cred: Cred,
    /// `None` if links are not followed.
    view: Option<View>,
    root: Tree,
}

fn not_copyable(path: &str, reason: impl Into<String>) -> TierError {
    TierError::NotCopyable { path: path.to_owned(), reason: reason.into() }
}

/// The path in the export of what `trail` leads to, if that is in one of the `copied` directories.
fn copied_as(copied: &HashMap<InodeId, String>, trail: &Trail) -> Option<String> {
    let (at, base) = trail.iter().enumerate().find_map(|(at, (_, ino))| Some((at, copied.get(ino)?)))?;
    Some(
        trail[at + 1..]
            .iter()
            .fold(base.clone(), |path, (below, _)| name::join(&path, &String::from_utf8_lossy(below))),
    )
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
        let attr = walk::root(work, root).await?;
        let root = Tree { path: String::new(), attr, trail: Trail::new(), target: String::new(), parents: Vec::new() };
        Ok(Self { work, cred, view: None, root })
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
        let mut source = Self::at(work, cred, ino).await?;
        if !matches!(source.kind(), FileKind::Regular | FileKind::Directory) {
            return Err(not_copyable(&shown, "is a pipe, socket or device"));
        }
        if trail.len() == 1 {
            // A scratch directory is always 0700, which says nothing about who may read the results.
            source.root.attr.mode = 0o755;
        }
        (source.root.trail, source.view) = (trail, Some(view));
        Ok(source)
    }

    /// Returns the file type of the root.
    pub fn kind(&self) -> FileKind {
        self.root.attr.kind
    }

    /// Returns the mode of the root if it is a directory.
    pub fn directory_mode(&self) -> Option<u16> {
        (self.kind() == FileKind::Directory).then_some(self.root.attr.mode)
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
                match copied_as(&copied, &tree.trail) {
                    None => {
                        copied.insert(tree.attr.ino, tree.path.clone());
                        trees.push_back(tree);
                    }
                    resolves_to => visit(tree.path, Item::Link { target: tree.target, resolves_to }).await?,
                }
            }
        }
        Ok(())
    }

    /// Visits one tree, and returns the directories outside the output that its links lead to.
    async fn walk<'v>(&self, tree: &Tree, visit: &Visit<'v>) -> Result<Vec<Tree>, TierError> {
        let linked = Mutex::new(Vec::new());
        let (how, later) = (WalkOptions { cred: self.cred.clone(), respect_holds: false }, &linked);
        walk::each(self.work, tree.attr, how, |found| {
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
        Ok(std::mem::take(&mut *lock(&linked)))
    }

    async fn item(
        &self,
        tree: &Tree,
        found: &Found,
        path: &str,
        later: &Mutex<Vec<Tree>>,
    ) -> Result<Option<Item>, TierError> {
        if !found.exact {
            return Err(not_copyable(path, "has a name that is not UTF-8"));
        }
        Ok(match found.attr.kind {
            FileKind::Regular => Some(Item::File(found.attr, tree.parents_of(found))),
            FileKind::Symlink => return self.link(tree, found, path, later).await,
            // Non-empty directories are implied by the paths of their files.
            FileKind::Directory => {
                (found.empty && !path.is_empty()).then_some(Item::EmptyDirectory { mode: found.attr.mode })
            }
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
        let Some(view) = &self.view else { return Ok(Some(Item::Link { target, resolves_to: None })) };
        let resolver = Resolver::new(view.ino, &view.path, tree.trail.clone(), found.path.as_bytes());
        let trail = match resolve(self.work, &self.cred, resolver, path).await? {
            Target::Inside(trail) => trail,
            Target::OtherScratch(to) => return Err(not_copyable(path, format!("links into another scratch, to {to}"))),
            Target::Missing | Target::Loop | Target::Outside(_) => {
                return Ok(Some(Item::Link { target, resolves_to: None }));
            }
        };
        let resolves_to = copied_as(&HashMap::from([(self.root.attr.ino, String::new())]), &trail);
        if resolves_to.is_some() {
            return Ok(Some(Item::Link { target, resolves_to }));
        }
        let Some(&(_, ino)) = trail.last().filter(|_| !self.root.trail.starts_with(&trail)) else {
            return Err(not_copyable(path, "links to a directory that contains the output"));
        };
        let attr = walk::root(self.work, ino).await?;
        Ok(match attr.kind {
            FileKind::Regular => Some(Item::File(attr, tree.parents_of(found))),
            FileKind::Directory => {
                lock(later).push(Tree { path: path.to_owned(), attr, trail, target, parents: tree.parents_of(found) });
                None
            }
            _ => Some(Item::Link { target, resolves_to: None }),
        })
    }
}
