//! Whose attributes are asked for before anybody wants them.
//!
//! Who lists a large directory is told names without attributes, as most want no more; `ls -l` then asks for those of one file after the
//! other. So when a second file has to be asked for that was listed so, others are with it: those that follow in the order of their
//! numbers, which is that in which they were made, and in which tools go through large directories. Each is asked for once, so what is
//! asked in vain is never more than what was listed.
//!
//! Protocol of the shell: [`StatAhead::listed`] with all entries that shards have told; [`StatAhead::missed`] before a shard is asked for
//! the attributes of one inode. Where that says which to ask for, they are asked for at once, and then [`StatAhead::ended`], whatever came
//! of it.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FileKind, InodeId, ShardId, limits};
use forebay_wire::meta::DirEntry;
use rustc_hash::FxHashSet;

/// Most files of which it is remembered that they were listed.
const MOST_LISTED: usize = 1 << 17;
/// How many are asked for at first.
const FIRST: usize = 32;
/// How many times as many the next time.
const GROWTH: usize = 4;

/// How to learn the attributes of an inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missed {
    /// Its shard is asked for them alone.
    Alone,
    /// Its shard is being asked for them.
    UnderWay,
    /// All these are asked for, of one shard; it is the first of them.
    Ask(Vec<InodeId>),
}

/// See the module.
#[derive(Default, Debug)]
pub struct StatAhead {
    /// Files that were listed and have not been asked for.
    listed: BTreeMap<ShardId, BTreeSet<InodeId>>,
    count: usize,
    /// How many to ask for next; 0 as long as only one of them was missed.
    next: usize,
    under_way: FxHashSet<InodeId>,
}

impl StatAhead {
    /// Shards have told these entries.
    pub fn listed(&mut self, entries: &[DirEntry]) {
        if self.count == 0 {
            self.next = 0;
        }
        let without = entries.iter().filter(|entry| entry.attr.is_none() && entry.kind != FileKind::Directory);
        for entry in without {
            if self.count < MOST_LISTED && self.listed.entry(entry.ino.shard()).or_default().insert(entry.ino) {
                self.count += 1;
            }
        }
    }

    /// The attributes of an inode are wanted, and not believed.
    pub fn missed(&mut self, ino: InodeId) -> Missed {
        if self.under_way.contains(&ino) {
            return Missed::UnderWay;
        }
        let Some(listed) = self.listed.get_mut(&ino.shard()).filter(|listed| listed.contains(&ino)) else {
            // What nobody wants must not keep out for ever what is listed later.
            if self.count >= MOST_LISTED {
                (self.listed, self.count) = (BTreeMap::new(), 0);
            }
            return Missed::Alone;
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
            return Missed::Alone;
        }
        let all: Vec<InodeId> = std::iter::once(ino).chain(more).collect();
        self.under_way.extend(&all);
        Missed::Ask(all)
    }

    /// These are asked for no more.
    pub fn ended(&mut self, inodes: &[InodeId]) {
        for ino in inodes {
            self.under_way.remove(ino);
        }
    }
}

#[cfg(test)]
#[path = "stat_ahead_tests.rs"]
mod tests;
