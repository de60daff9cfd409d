//! Resolves a path in a job's view as the job's kernel did, but never accesses anything outside the view.
//!
//! The caller alternates [`Resolver::step`] and [`Resolver::found`], and does each lookup with the user's credentials.
//! Outside the view the path is resolved lexically, so that a link which leaves the view and returns is still
//! recognised.

use std::collections::VecDeque;

use forebay_types::InodeId;

/// Maximum number of symlinks followed in one path, as in Linux.
const LINKS_MAX: u32 = 40;
/// The directory of a view that holds links to its inputs.
const INPUTS: &[u8] = b"in";

/// The symlink-free path from the view to a file, as names and inodes.
pub type Trail = Vec<(Vec<u8>, InodeId)>;

/// The result of resolving a path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// A file or directory in the view. The view itself has an empty trail.
    Inside(Trail),
    /// The path does not exist.
    Missing,
    /// The path has too many symlinks.
    Loop,
    /// An absolute path outside the view, which removing a scratch directory does not affect.
    Outside(String),
    /// An absolute path in another job's view, or in what may be this view below another mount point.
    OtherScratch(String),
}

/// What the resolver needs next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Look a name up, and pass the result to [`Resolver::found`].
    Lookup { dir: InodeId, name: Vec<u8> },
    /// Resolution has finished.
    Done(Target),
}

/// The result of a lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Entry {
    /// There is no such name.
    Missing,
    /// A directory.
    Directory(InodeId),
    /// A symbolic link with this target.
    Symlink(Vec<u8>),
    /// A file of any other kind.
    File(InodeId),
}

/// The resolution of one path.
#[derive(Debug)]
pub struct Resolver {
    view: InodeId,
    view_path: Vec<Vec<u8>>,
    /// The current position while it is outside the view, relative to the node's root.
    outside: Option<Vec<Vec<u8>>>,
    /// The current position while it is inside the view.
    trail: Trail,
    pending: VecDeque<Vec<u8>>,
    links: u32,
    failure: Option<Target>,
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = Vec<u8>> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).map(<[u8]>::to_vec)
}

impl Resolver {
    /// Resolves `path` from the directory at `start`. The job saw the directory `view` at the absolute `view_path`.
    pub fn new(view: InodeId, view_path: &str, start: Trail, path: &[u8]) -> Self {
        let (view_path, pending) = (components(view_path.as_bytes()).collect(), components(path).collect());
        Self { view, view_path, outside: None, trail: start, pending, links: 0, failure: None }
    }

    /// Advances to the next lookup, or to the end.
    pub fn step(&mut self) -> Step {
        if let Some(failure) = &self.failure {
            return Step::Done(failure.clone());
        }
        while let Some(name) = self.pending.front().cloned() {
            match (&mut self.outside, name == b"..") {
                (None, false) => {
                    return Step::Lookup { dir: self.trail.last().map_or(self.view, |(_, ino)| *ino), name };
                }
                (None, true) => {
                    if self.trail.pop().is_none() {
                        self.outside = Some(self.view_path[..self.view_path.len().saturating_sub(1)].to_vec());
                    }
                }
                (Some(path), true) => {
                    path.pop();
                }
                (Some(path), false) => {
                    path.push(name);
                    if *path == self.view_path {
                        self.outside = None;
                    }
                }
            }
            self.pending.pop_front();
        }
        Step::Done(self.outside.as_ref().map_or_else(|| Target::Inside(self.trail.clone()), |path| self.classify(path)))
    }

    /// Supplies the result of the lookup that [`Self::step`] returned.
    pub fn found(&mut self, entry: Entry) {
        let name = self.pending.pop_front().unwrap_or_default();
        match entry {
            Entry::Directory(ino) => self.trail.push((name, ino)),
            Entry::File(ino) if self.pending.is_empty() => self.trail.push((name, ino)),
            Entry::File(_) | Entry::Missing => self.failure = Some(Target::Missing),
            Entry::Symlink(_) if self.links == LINKS_MAX => self.failure = Some(Target::Loop),
            Entry::Symlink(target) => {
                self.links += 1;
                components(&target).rev().for_each(|name| self.pending.push_front(name));
                if target.starts_with(b"/") {
                    self.trail.clear();
                    self.outside = Some(Vec::new());
                }
            }
        }
    }

    fn classify(&self, path: &[Vec<u8>]) -> Target {
        let text = format!("/{}", String::from_utf8_lossy(&path.join(&b'/')));
        let depth = self.view_path.len();
        let (views, own_name) =
            (&self.view_path[..depth.saturating_sub(1)], &self.view_path[depth.saturating_sub(2)..]);
        let view_ends_at = if path.len() > views.len() && path.starts_with(views) {
            Some(depth)
        } else {
            path.windows(2).position(|pair| pair == own_name).map(|at| at + 2)
        };
        match view_ends_at {
            Some(end) if path.get(end).is_none_or(|name| name != INPUTS) => Target::OtherScratch(text),
            _ => Target::Outside(text),
        }
    }
}

#[cfg(test)]
#[path = "view_path_tests.rs"]
mod tests;
