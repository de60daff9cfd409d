//! Subtree prefetch: recognises a program that walks or removes a tree, and names the directories that it will list next.
//!
//! A tree that one node has made lives on one shard, so one RPC can return many of its directories. Other trees are left to
//! the [prefetch of siblings](crate::ListPrefetcher), which asks several shards at once.
//!
//! Call [`SubtreePrefetcher::listed`] with all listings, and [`SubtreePrefetcher::begins`] when a program starts one.

use std::collections::BTreeMap;

use forebay_meta::is_entry_name;
use forebay_types::{FileKind, InodeId};
use forebay_wire::meta::DirEntry;

use crate::recent_map::RecentMap;

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// The steps of a walk or a removal follow each other within this time.
const STEP_NS: Nanos = 1_000_000_000;
/// Maximum number of directories whose position is remembered.
const MAX_KNOWN: usize = 1 << 14;
/// Maximum number of directories examined for one request.
const MAX_UPCOMING: usize = 256;
/// Listings that go without a request after one has failed to return its directory.
const SKIPPED: u32 = 16;
/// The next reply is requested at this directory of a reply. By then a removal has shown itself, and a short walk has ended.
const SEQUEL_AT: usize = 4;

/// What a program is doing with a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeWalk {
    /// It lists the directories.
    Listing,
    /// It also removes them.
    Removal,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    parent: InodeId,
    next_sibling: Option<InodeId>,
}

/// The shape of the trees listed recently, and the times of the last steps in them.
#[derive(Debug)]
pub struct SubtreePrefetcher {
    positions: RecentMap<InodeId, Position>,
    /// The subdirectory that was listed last, and when.
    descended: Option<(InodeId, Nanos)>,
    /// The parent of the directory that was removed last, and when.
    removed: Option<(InodeId, Nanos)>,
    skips: u32,
    /// An early directory of the last reply, and the roots of the subtrees that follow that reply.
    sequel: Option<(InodeId, Vec<InodeId>)>,
}

impl Default for SubtreePrefetcher {
    fn default() -> Self {
        Self { positions: RecentMap::new(MAX_KNOWN), descended: None, removed: None, skips: 0, sequel: None }
    }
}

fn subdirectories(entries: &[DirEntry]) -> impl DoubleEndedIterator<Item = InodeId> {
    entries
        .iter()
        .filter(|entry| entry.kind == FileKind::Directory && is_entry_name(&entry.name))
        .map(|entry| entry.ino)
}

impl SubtreePrefetcher {
    /// Records the subdirectories among consecutive entries of `parent`.
    pub fn listed(&mut self, parent: InodeId, entries: &[DirEntry]) {
        let mut below = subdirectories(entries).peekable();
        while let Some(dir) = below.next() {
            self.positions.note(dir, Position { parent, next_sibling: below.peek().copied() });
        }
    }

    /// Records that a program starts to list `dir`. Returns what it is doing, if a request for subtrees would serve that.
    pub fn begins(&mut self, dir: InodeId, now: Nanos) -> Option<TreeWalk> {
        let Position { parent, next_sibling } = *self.positions.get(dir)?;
        let (before, at) = self.descended.replace((dir, now))?;
        let is_on_one_shard = [Some(parent), next_sibling].iter().flatten().all(|other| other.shard() == dir.shard());
        if before == dir || now >= at + STEP_NS || !is_on_one_shard {
            return None;
        }
        if self.skips > 0 {
            self.skips -= 1;
            return None;
        }
        let above = std::iter::successors(Some(parent), |dir| Some(self.positions.get(*dir)?.parent));
        let is_removing = |(from, at)| now < at + STEP_NS && above.take(MAX_UPCOMING).any(|dir| dir == from);
        Some(if self.removed.is_some_and(is_removing) { TreeWalk::Removal } else { TreeWalk::Listing })
    }

    /// Records that a program has removed a subdirectory of `parent`.
    pub fn removed(&mut self, parent: InodeId, now: Nanos) {
        self.removed = Some((parent, now));
    }

    /// Records that a request has not returned the directory that it was sent for.
    pub fn missed(&mut self) {
        self.skips = SKIPPED;
    }

    /// Records the reply to a request for `roots`, and plans the request that continues it.
    pub fn fetched(&mut self, roots: &[InodeId], listings: &[(InodeId, Vec<DirEntry>)]) {
        let Some(&(trigger, _)) = listings.get(SEQUEL_AT).or(listings.last()) else { return };
        let mut listed = BTreeMap::from_iter(listings.iter().map(|(dir, entries)| (*dir, entries)));
        let (mut stack, mut rest) = (Vec::from_iter(roots.iter().rev().copied()), Vec::new());
        while let Some(dir) = stack.pop().filter(|_| rest.len() < MAX_UPCOMING) {
            match listed.remove(&dir) {
                Some(entries) => stack.extend(subdirectories(entries).rev()),
                None => rest.extend((dir.shard() == trigger.shard()).then_some(dir)),
            }
        }
        self.sequel = Some((trigger, rest));
    }

    /// The roots to request in the background when a walk reaches `dir`. The client thus stays one reply ahead.
    pub fn take_sequel(&mut self, dir: InodeId) -> Vec<InodeId> {
        self.sequel.take_if(|(trigger, _)| *trigger == dir).map(|(_, roots)| roots).unwrap_or_default()
    }

    /// The roots of the subtrees that a depth-first walk visits from `dir` on, as far as they are on its shard.
    pub fn upcoming(&self, dir: InodeId) -> Vec<InodeId> {
        let (mut all, mut at) = (vec![dir], dir);
        // Renames can leave a cycle among the positions.
        for _ in 0..MAX_UPCOMING {
            let Some(position) = self.positions.get(at) else { break };
            at = position.next_sibling.unwrap_or(position.parent);
            all.extend(position.next_sibling.filter(|next| next.shard() == dir.shard() && !all.contains(next)));
        }
        all
    }
}

#[cfg(test)]
#[path = "subtrees_tests.rs"]
mod tests;
