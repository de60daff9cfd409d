//! Directories whose first subdirectories are made on the shard, which places them by hash. Made under a delegation, they
//! and everything below them would stay on one shard.

use forebay_types::InodeId;
use forebay_wire::meta::MutateOp;

use super::DelegationCache;
use crate::recent_map::RecentMap;

/// Each of these costs a transaction across shards.
const SUBDIRECTORIES: u32 = 256;
const MAX_PARENTS: usize = 1024;

/// The subdirectories that each parent has yet to spread.
#[derive(Debug)]
pub(super) struct Spread(RecentMap<InodeId, u32>);

impl Default for Spread {
    fn default() -> Self {
        Self(RecentMap::new(MAX_PARENTS))
    }
}

impl Spread {
    pub fn applies(&self, op: &MutateOp) -> bool {
        matches!(op, MutateOp::Mkdir { parent, .. } if self.0.get(*parent).is_some_and(|left| *left > 0))
    }

    pub fn count(&mut self, op: &MutateOp) {
        if let MutateOp::Mkdir { parent, .. } = op
            && let Some(left) = self.0.get_mut(*parent)
        {
            *left = left.saturating_sub(1);
        }
    }
}

impl DelegationCache {
    /// Spreads the next subdirectories of `dir` over the shards.
    pub fn spread_below(&mut self, dir: InodeId) {
        self.spread.0.note(dir, SUBDIRECTORIES);
    }
}
