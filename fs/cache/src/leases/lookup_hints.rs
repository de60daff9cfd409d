//! Results of the most recent lookups, used only as hints and not covered by leases.
//!
//! The kernel looks a name up just before removing or replacing it, and a shard needs fewer commits if the request says
//! which inode to expect.

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_types::InodeId;

/// Number of lookups kept: roughly the number of threads on a node that wait for shards at once.
const MAX_ENTRIES: usize = 64;

/// The most recent lookup results, newest first.
#[derive(Default, Debug)]
pub struct LookupHints(VecDeque<(InodeId, Bytes, Option<InodeId>)>);

impl LookupHints {
    /// Records a lookup result. `found` is `None` if the name did not exist.
    pub fn note(&mut self, dir: InodeId, name: &Bytes, found: Option<InodeId>) {
        self.0.truncate(MAX_ENTRIES - 1);
        self.0.push_front((dir, name.clone(), found));
    }

    /// The inode that the last lookup of this name found.
    pub fn of(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        self.0.iter().find(|known| known.0 == dir && known.1 == name)?.2
    }
}

#[cfg(test)]
#[path = "lookup_hints_tests.rs"]
mod tests;
