//! Lists directories and walks trees, in the live filesystem, in a snapshot or in frozen directories.
//!
//! A [`Listing`] is a position in one directory, and [`Tree::read`] returns the page at it and the next position. A
//! caller that retries, or keeps a stack of its own, holds the position. [`Tree::pages`] reads a whole directory, and a
//! [`Walk`] reads the directories that its caller enters.
//!
//! No page has `.` or `..`, so a page may be empty. An entry that exists throughout a listing appears exactly once.

use forebay_types::{Cred, InodeId};
use forebay_wire::meta::DirEntry;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};

use crate::ClientError;
use crate::namespace::is_plain;
use crate::namespace::reader::NamespaceReader;

/// Entries per request for names only.
const NAMES: u32 = 1024;
static ROOT: Cred = Cred::ROOT;

/// Some entries, and the position after them unless the directory ends there.
type Page = (Vec<DirEntry>, Option<Listing>);

/// A position in a directory. It stays valid while entries change, and in another session.
#[derive(Clone, Copy, Debug)]
pub struct Listing {
    dir: InodeId,
    after: u64,
    limit: u32,
    with_attrs: bool,
}

impl Listing {
    /// The start of a directory, for entries without attributes.
    pub fn names(dir: InodeId) -> Self {
        Self { dir, after: 0, limit: NAMES, with_attrs: false }
    }

    /// The start of a directory, for `limit` entries at a time. Some may lack their attributes.
    pub fn with_attrs(dir: InodeId, limit: u32) -> Self {
        Self { dir, after: 0, limit, with_attrs: true }
    }

    pub fn is_at_start(self) -> bool {
        self.after == 0
    }
}

/// The directories of a filesystem or a snapshot, as the superuser reads them.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    names: &'a NamespaceReader,
    cred: &'a Cred,
    /// Whether listings go through the session's cache and prefetcher.
    is_cached: bool,
}

impl<'a> Tree<'a> {
    pub(crate) fn new(names: &'a NamespaceReader, is_cached: bool) -> Self {
        Self { names, cred: &ROOT, is_cached }
    }

    /// Reads with a user's permissions instead.
    pub fn as_user(self, cred: &'a Cred) -> Self {
        Self { cred, ..self }
    }

    /// Reads one page. The future is boxed so that only this crate compiles it.
    pub fn read(self, at: Listing) -> BoxFuture<'a, Result<Page, ClientError>> {
        Box::pin(async move {
            let Listing { dir, after, limit, with_attrs } = at;
            let (mut entries, is_end) = match self.is_cached {
                true => self.names.readdir(self.cred, dir, after, limit, with_attrs).await?,
                false => self.names.list_parts(self.cred, dir, after, limit, with_attrs).await?,
            };
            let rest = entries.last().filter(|_| !is_end).map(|last| Listing { after: last.cookie, ..at });
            entries.retain(|entry| is_plain(&entry.name));
            Ok((entries, rest))
        })
    }

    /// The pages of a directory. Each is read when it is polled, and an error ends them.
    pub fn pages(self, from: Listing) -> BoxStream<'a, Result<Vec<DirEntry>, ClientError>> {
        Box::pin(stream::try_unfold(Some(from), move |rest| async move {
            let Some(at) = rest else { return Ok(None) };
            self.read(at).await.map(Some)
        }))
    }

    pub async fn is_empty(self, dir: InodeId) -> Result<bool, ClientError> {
        Ok(self.read(Listing { limit: 3, ..Listing::names(dir) }).await?.0.is_empty())
    }

    /// Starts a walk at `top`. See [`Walk::enter`] for `context`.
    pub fn walk<T: Clone>(self, top: InodeId, context: T) -> Walk<'a, T> {
        Walk { tree: self, stack: vec![(Listing::names(top), context)] }
    }
}

/// A depth-first walk. The directories that are entered after a page come before the next page, so the walk holds at
/// most one page of directories for each level.
pub struct Walk<'a, T> {
    tree: Tree<'a>,
    stack: Vec<(Listing, T)>,
}

/// One page of a walk.
pub struct WalkPage<T> {
    pub dir: InodeId,
    pub context: T,
    /// After an error, the walk continues with another directory.
    pub entries: Result<Vec<DirEntry>, ClientError>,
    /// Whether no further page of this directory follows.
    pub is_last: bool,
}

impl<T: Clone> Walk<'_, T> {
    /// Adds a directory. Each of its pages comes with `context`, such as its path.
    pub fn enter(&mut self, dir: InodeId, context: T) {
        self.stack.push((Listing::names(dir), context));
    }

    pub async fn next(&mut self) -> Option<WalkPage<T>> {
        let (at, context) = self.stack.pop()?;
        let (entries, rest) = match self.tree.read(at).await {
            Ok((entries, rest)) => (Ok(entries), rest),
            Err(error) => (Err(error), None),
        };
        self.stack.extend(rest.map(|rest| (rest, context.clone())));
        Some(WalkPage { dir: at.dir, context, entries, is_last: rest.is_none() })
    }
}
