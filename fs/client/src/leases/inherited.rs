//! The leases of a session's previous program, after a [handover](crate::handover) or in a [recovery](crate::recovery).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::LeaseCache;
use forebay_types::{InodeId, ShardId};
use forebay_wire::meta::LeaseReclaim;

use super::Leases;
use crate::ClientOptions;
use crate::journal::{Entry, Subject};

/// The leases of one shard that the previous program held.
#[derive(Default)]
pub(crate) struct InheritedLeases {
    /// When they expire, by [`Leases::now`].
    pub expiry: u64,
    /// The inodes that the listener may still cache under them.
    pub cached: Vec<InodeId>,
    /// Those that cover its unsent work, each with its [`LeaseReclaim::version`].
    pub exclusive: BTreeMap<InodeId, u64>,
    /// The inodes that its unsent operations create.
    pub created: BTreeSet<InodeId>,
    /// Whether its delegations still covered those operations.
    pub has_delegated_log: bool,
}

impl Leases {
    /// Creates the cache of a program that continues a session, whose sequence numbers are all below `numbers_from`.
    pub fn inheriting(options: &ClientOptions, numbers_from: u64, shards: BTreeMap<ShardId, InheritedLeases>) -> Self {
        Self { attempts: AtomicU64::new(numbers_from), inherited: Mutex::new(shards), ..Self::new(options) }
    }

    pub fn inherited(&self) -> MutexGuard<'_, BTreeMap<ShardId, InheritedLeases>> {
        self.inherited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Continues the previous program's clock, which shows `now`.
    pub fn with_clock_at(self, now: Duration) -> Self {
        Self { base: self.base - now, ..self }
    }

    /// Adds the inherited leases to the claims of a registration.
    pub fn add_inherited_claims(&self, shard: ShardId, good: bool, claims: &mut Vec<LeaseReclaim>) {
        if let Some(InheritedLeases { exclusive, .. }) = self.inherited().get(&shard) {
            claims.retain(|claim| !exclusive.contains_key(&claim.ino));
            claims.extend(exclusive.iter().map(|(&ino, &version)| LeaseReclaim { ino, version, good }));
        }
    }

    /// Takes in the leases that a registration has `kept`, and removes the inodes from `claimed` that may not exist yet.
    /// Returns whether the inherited log may have lost a delegation.
    pub fn settle_inherited_claims(&self, shard: ShardId, claimed: &mut Vec<InodeId>, kept: &[InodeId]) -> bool {
        let mut inherited = self.inherited();
        let Some(of) = inherited.get_mut(&shard) else { return false };
        let kept = BTreeSet::from_iter(kept);
        claimed.retain(|ino| !of.created.contains(ino));
        of.exclusive.retain(|ino, _| kept.contains(ino));
        of.has_delegated_log && claimed.iter().any(|ino| !kept.contains(ino))
    }

    /// Records when a shard's leases expire, for a recovery.
    pub fn journal_expiry(&self, core: &LeaseCache, shard: ShardId) {
        if let at_ns @ 1.. = core.valid_for(shard, 0) {
            let number = core.number(shard);
            self.recorder.set(Subject::LeaseExpiry(shard), || Some(Entry::LeaseExpiry { shard, at_ns, number }));
        }
    }
}
