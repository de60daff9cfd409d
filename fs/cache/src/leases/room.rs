//! Which leases a client does without that has too many: those that were granted longest ago. A directory is granted anew with each change of
//! its own in it, so one that it works in is young.

use forebay_types::{FileKind, InodeId};

use super::{LeaseCache, Nanos};

/// A belief that room may be made of. The older one is the lesser.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Old {
    granted_by: u64,
    /// What was made in a directory goes before that.
    is_directory: bool,
    /// What is believed.
    pub ino: InodeId,
}

impl LeaseCache {
    /// The oldest beliefs, so many at most and in their order, of shards whose leases are good: other leaders would not ask for them. It looks
    /// at all that there are.
    #[must_use]
    pub fn oldest(&self, count: usize, now: Nanos) -> Vec<Old> {
        let good = self.beliefs.iter().filter(|(ino, _)| self.is_good(ino.shard(), now));
        let mut all: Vec<Old> = good
            .map(|(&ino, belief)| Old {
                granted_by: belief.granted_by,
                is_directory: belief.attr.kind == FileKind::Directory,
                ino,
            })
            .collect();
        if count < all.len() {
            all.select_nth_unstable(count);
            all.truncate(count);
        }
        all.sort_unstable();
        all
    }

    /// Whether that is believed still, and has not been granted since.
    #[must_use]
    pub fn is_old(&self, old: &Old) -> bool {
        self.beliefs.get(&old.ino).is_some_and(|belief| belief.granted_by == old.granted_by)
    }
}
