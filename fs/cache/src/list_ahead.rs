//! Which directories are listed before anybody asks for them, and what they had.
//!
//! Whoever goes through a tree lists one directory after the other, in the order in which the one above has them, and waits for a
//! message each time. So when a second one is listed the one after it is as well, and ever more of them as long as they are asked
//! for. What a directory had is told once, and only while it is believed to be as it was. It is told whole or not at all: a shard may
//! tell of a change while the lease is still good, so a listing that began here and went on there could have a name as it was and as it is.
//!
//! Protocol of the shell: [`ListAhead::begins`] when somebody begins to list a directory, which says what to list besides, and
//! [`ListAhead::take`] for what that has; [`ListAhead::ended`] for each that was listed ahead; [`ListAhead::listed`] with all entries that
//! shards have told.

use forebay_types::{Cred, FileKind, InodeId};
use forebay_wire::meta::DirEntry;

use crate::latest::Latest;

/// Most entries of a directory that is listed ahead.
pub const ENTRIES_AHEAD: u32 = 256;
/// Directories listed ahead of the one that somebody lists.
const MOST_AHEAD: u32 = 16;
/// More of them for each that was asked for.
const MORE_AHEAD: u32 = 2;
/// Directories of which it is remembered which comes next.
const MOST_KNOWN: usize = 1 << 14;
/// Directories of which entries are kept. Whoever goes down a tree comes back for them later.
const MOST_KEPT: usize = 256;

/// The first entries of a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Beginning {
    /// Who may see them.
    pub cred: Cred,
    /// The directory's version when it had them.
    pub version: u64,
    /// In their order.
    pub entries: Vec<DirEntry>,
    /// Whether there are no more.
    pub end: bool,
}

/// What is known of a directory's entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Listed {
    /// Nothing.
    No,
    /// It is being listed.
    UnderWay,
    /// All of them, in their order; they are not kept any longer.
    Yes(Vec<DirEntry>),
}

#[derive(Clone, Copy, Debug)]
struct Place {
    /// The directory after it.
    next: Option<InodeId>,
    /// How many to list ahead when it is listed.
    ahead: u32,
}

/// See the module.
#[derive(Debug)]
pub struct ListAhead {
    places: Latest<InodeId, Place>,
    /// `None` while it is being listed.
    kept: Latest<InodeId, Option<Beginning>>,
}

impl Default for ListAhead {
    fn default() -> Self {
        Self { places: Latest::new(MOST_KNOWN), kept: Latest::new(MOST_KEPT) }
    }
}

impl ListAhead {
    /// A shard has told these entries of a directory, one after the other.
    pub fn listed(&mut self, entries: &[DirEntry]) {
        let is_below =
            |entry: &&DirEntry| entry.kind == FileKind::Directory && ![&b"."[..], b".."].contains(&&entry.name[..]);
        let mut below = entries.iter().filter(is_below).map(|entry| entry.ino).peekable();
        while let Some(dir) = below.next() {
            self.places.note(dir, Place { next: below.peek().copied(), ahead: 0 });
        }
    }

    /// Somebody begins to list a directory: which others are to be listed now.
    pub fn begins(&mut self, dir: InodeId) -> Vec<InodeId> {
        let Some(Place { next: Some(next), ahead }) = self.places.get(dir).copied() else { return Vec::new() };
        self.places.note(dir, Place { next: Some(next), ahead: 0 });
        if let Some(after) = self.places.get(next).copied() {
            let ahead = if ahead == 0 { 1 } else { (ahead + MORE_AHEAD).min(MOST_AHEAD) };
            self.places.note(next, Place { ahead, ..after });
        }
        let coming = std::iter::successors(Some(next), |dir| self.places.get(*dir)?.next).take(ahead as usize);
        let new: Vec<InodeId> = coming.filter(|dir| self.kept.get(*dir).is_none()).collect();
        for dir in &new {
            self.kept.note(*dir, None);
        }
        new
    }

    /// A directory was listed ahead; `None` where that has come to nothing. Nothing is kept of one that has more entries.
    pub fn ended(&mut self, dir: InodeId, had: Option<Beginning>) {
        if had.as_ref().is_some_and(|had| had.end) {
            self.kept.note(dir, had);
        } else {
            self.kept.forget(dir);
        }
    }

    /// What a directory has for somebody who lists it, where it is believed to be at that version.
    pub fn take(&mut self, dir: InodeId, cred: &Cred, version: Option<u64>) -> Listed {
        if let Some(None) = self.kept.get(dir) {
            return Listed::UnderWay;
        }
        let kept = self.kept.forget(dir).flatten();
        match kept.filter(|had| had.cred == *cred && Some(had.version) == version) {
            Some(had) => Listed::Yes(had.entries),
            None => Listed::No,
        }
    }
}

#[cfg(test)]
#[path = "list_ahead_tests.rs"]
mod tests;
