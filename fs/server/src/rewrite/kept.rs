//! Delays the erasure of rewritten stripes while a replica that may have missed the rewrite is down.
//!
//! A recovery from that replica needs the old stripes. No rewrite starts while a replica counts as down, so this covers the
//! time that it takes to notice a failure, and little is kept.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use forebay_types::{ShardId, StripeId};

use super::progress::ERASED_AFTER;

/// The stripes that this host has moved data out of lately.
#[derive(Default)]
pub(crate) struct KeptStripes(Mutex<Vec<Moved>>);

struct Moved {
    stripes: Vec<StripeId>,
    /// The shards whose extents named them.
    shards: BTreeSet<ShardId>,
    /// When the data was moved, or a replica was last down. One that returns needs time to catch up.
    since: Instant,
    was_down: bool,
}

impl KeptStripes {
    /// Records that extents of `shards` may no longer name `stripes`.
    pub fn note(&self, stripes: Vec<StripeId>, shards: BTreeSet<ShardId>) {
        let moved = Moved { stripes, shards, since: Instant::now(), was_down: false };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(moved);
    }

    /// The stripes that must not be erased now. Call it about once a second.
    pub fn needed(&self, has_replica_down: impl Fn(ShardId) -> bool) -> BTreeSet<StripeId> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for moved in all.iter_mut().filter(|moved| moved.shards.iter().any(|shard| has_replica_down(*shard))) {
            (moved.since, moved.was_down) = (Instant::now(), true);
        }
        all.retain(|moved| moved.since.elapsed() <= ERASED_AFTER);
        all.iter().filter(|moved| moved.was_down).flat_map(|moved| &moved.stripes).copied().collect()
    }
}
