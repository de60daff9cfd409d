//! What the last names that were asked for stood for. That is no belief, only a good guess: a kernel looks for a name just before it has
//! it removed or replaced, and shards that are told what to expect need fewer commits.

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_types::InodeId;

/// Names that are kept: about as many as threads of a node wait for shards at a time.
const MOST: usize = 64;

/// See the module.
#[derive(Default, Debug)]
pub struct LastFound(VecDeque<(InodeId, Bytes, Option<InodeId>)>);

impl LastFound {
    /// A name of a directory was found to stand for this, or for nothing.
    pub fn note(&mut self, dir: InodeId, name: &Bytes, found: Option<InodeId>) {
        self.0.truncate(MOST - 1);
        self.0.push_front((dir, name.clone(), found));
    }

    /// What it stood for the last time.
    #[must_use]
    pub fn of(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        self.0.iter().find(|known| known.0 == dir && known.1 == name)?.2
    }
}

#[cfg(test)]
#[path = "last_found_tests.rs"]
mod tests;
