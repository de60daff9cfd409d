//! When files were last closed. The tiering policy needs this, because an access time advances only once a day.
//!
//! A close gets the time of the next [`CloseTimes::tick`], so a recorded time is never too early. When the table is
//! full its older half is dropped, and [`CloseTimes::since`] advances.

use std::collections::BTreeMap;

use forebay_types::{FsId, InodeId, Timestamp};

/// Files in each half of the table.
const GENERATION: usize = 1 << 15;

type Inode = (FsId, InodeId);

/// The last close of recently used files.
#[derive(Debug)]
pub(crate) struct CloseTimes {
    since: Timestamp,
    /// Closes since the last tick.
    pending: Vec<Inode>,
    newer: BTreeMap<Inode, Timestamp>,
    older: BTreeMap<Inode, Timestamp>,
}

impl CloseTimes {
    pub fn new(now: Timestamp) -> Self {
        Self { since: now, pending: Vec::new(), newer: BTreeMap::new(), older: BTreeMap::new() }
    }

    pub fn closed(&mut self, inode: Inode) {
        self.pending.push(inode);
    }

    /// Gives the closes since the previous call the time `now`.
    pub fn tick(&mut self, now: Timestamp) {
        for inode in std::mem::take(&mut self.pending) {
            if self.newer.len() >= GENERATION {
                let dropped = std::mem::replace(&mut self.older, std::mem::take(&mut self.newer));
                self.since = dropped.into_values().fold(self.since, Timestamp::max);
            }
            self.newer.insert(inode, now);
        }
    }

    /// Every close after this time is in the table.
    pub fn since(&self) -> Timestamp {
        self.since
    }

    pub fn get(&self, inode: Inode) -> Option<Timestamp> {
        self.newer.get(&inode).or_else(|| self.older.get(&inode)).copied()
    }
}

#[cfg(test)]
#[path = "close_times_tests.rs"]
mod tests;
