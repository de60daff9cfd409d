//! Attribute prefetch: chooses the inodes to stat speculatively.
//!
//! Listings of a large directory omit attributes, because most callers need only names. `ls -l` then stats one file
//! after another. So the second miss on a file that was listed this way also fetches the files that follow it by inode
//! number. That is creation order, in which tools also walk large directories. Each file is prefetched once, so no more
//! is wasted than was listed.
//!
//! Call [`StatPrefetcher::listed`] with all entries that shards return, and [`StatPrefetcher::missed`] before fetching one
//! inode's attributes. If that returns a batch, fetch it in one RPC and call [`StatPrefetcher::ended`] whatever the outcome.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FileKind, InodeId, ShardId, limits};
use forebay_wire::meta::DirEntry;
use rustc_hash::FxHashSet;

/// Maximum number of listed files remembered.
const MAX_LISTED: usize = 1 << 17;
/// Size of the first batch.
const FIRST: usize = 32;
/// Growth factor of the batch size.
const GROWTH: usize = 4;

/// How to fetch an inode's attributes after a cache miss.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MissAction {
    /// Fetch only this inode.
    Alone,
    /// A prefetch in flight includes it.
    InFlight,
    /// Fetch all these inodes, which are on one shard. The missed inode is first.
    Ask(Vec<InodeId>),
}

/// The listed files that are candidates for prefetch, and the prefetches in flight.
#[derive(Default, Debug)]
pub struct StatPrefetcher {
    /// Files that were listed and not fetched yet.
    listed: BTreeMap<ShardId, BTreeSet<InodeId>>,
    count: usize,
    /// The next batch size, or 0 until the first miss.
    next: usize,
    in_flight: FxHashSet<InodeId>,
}

impl StatPrefetcher {
    /// Records entries that shards returned.
    pub fn listed(&mut self, entries: &[DirEntry]) {
        if self.count == 0 {
            self.next = 0;
        }
        let without = entries.iter().filter(|entry| entry.attr.is_none() && entry.kind != FileKind::Directory);
        for entry in without {
            if self.count < MAX_LISTED && self.listed.entry(entry.ino.shard()).or_default().insert(entry.ino) {
                self.count += 1;
            }
        }
    }

    /// Records a cache miss on an inode's attributes and says how to fetch them.
    pub fn missed(&mut self, ino: InodeId) -> MissAction {
        if self.in_flight.contains(&ino) {
            return MissAction::InFlight;
        }
        let Some(listed) = self.listed.get_mut(&ino.shard()).filter(|listed| listed.contains(&ino)) else {
            // Files that are never used must not keep later listings out forever.
            if self.count >= MAX_LISTED {
                (self.listed, self.count) = (BTreeMap::new(), 0);
            }
            return MissAction::Alone;
        };
        listed.remove(&ino);
        self.count -= 1;
        let most = self.next;
        self.next = if most == 0 { FIRST } else { (most * GROWTH).min(limits::INODES_PER_STAT) };
        let more: Vec<InodeId> = listed.range(ino..).take(most.saturating_sub(1)).copied().collect();
        for ino in &more {
            listed.remove(ino);
        }
        self.count -= more.len();
        if more.is_empty() {
            return MissAction::Alone;
        }
        let all: Vec<InodeId> = std::iter::once(ino).chain(more).collect();
        self.in_flight.extend(&all);
        MissAction::Ask(all)
    }

    /// Ends the prefetch of these inodes.
    pub fn ended(&mut self, inodes: &[InodeId]) {
        for ino in inodes {
            self.in_flight.remove(ino);
        }
    }
}

#[cfg(test)]
#[path = "stat_tests.rs"]
mod tests;
