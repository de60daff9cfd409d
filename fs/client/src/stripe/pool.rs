//! Stripe ids allocated ahead, so that a write does not wait for one.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_cache::StripePieces;
use forebay_direct::Record;
use forebay_types::{Cred, Geometry, LifetimeClass, ShardId, StripeId};
use forebay_wire::chunk::{BATCH_ALLOCATION_STRIPES, CHUNKS_PER_BATCH};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaReply, MutateOp};

use crate::ClientError;
use crate::journal::Entry;
use crate::shard::Shards;
use crate::stripe::WriteFailure;

/// Ids allocated at once for stripes that are written one by one.
const SINGLE_ALLOCATION_STRIPES: u32 = 16;
/// With ids left for fewer batches than this, more are allocated.
const LOW_BATCHES: usize = 8;

/// An allocated id.
#[derive(Clone)]
struct Id {
    stripe: StripeId,
    geometry: Geometry,
    /// The journal's record of all ids that were allocated with it.
    record: Option<Arc<Record>>,
}

impl Id {
    fn take(self, shards: &Shards) -> (StripeId, Geometry, UncommittedStripe) {
        let Self { stripe, geometry, record } = self;
        let shards = shards.clone();
        (stripe, geometry, UncommittedStripe { shards, stripe: Some(stripe), settled: false, data: None, record })
    }
}

/// A stripe that was taken for writing and is not committed yet. If this is dropped before the stripe is
/// [referenced](Self::named), the shard is notified that it is abandoned. A retry writes another stripe, and the drives
/// may lack space for both.
pub(crate) struct UncommittedStripe {
    shards: Shards,
    stripe: Option<StripeId>,
    /// Whether none of its chunks is still in flight.
    settled: bool,
    data: Option<StripePieces>,
    record: Option<Arc<Record>>,
}

impl UncommittedStripe {
    /// Keeps the stripe's data, in case its commit goes through the operation log.
    pub fn holding(mut self, data: StripePieces) -> Self {
        self.data = self.shards.leases.delegations.wanted.then_some(data);
        self
    }

    /// The data that it [holds](Self::holding).
    pub fn data(&self) -> Option<(StripeId, StripePieces)> {
        self.stripe.zip(self.data.clone())
    }

    /// Marks the stripe as referenced by an extent, or as the responsibility of other code.
    pub fn named(mut self) {
        self.stripe = None;
    }

    /// Abandons a stripe that missed its write quorum, and returns the error.
    pub fn refused(mut self, failure: WriteFailure) -> ClientError {
        self.settled = failure.settled;
        failure.error
    }
}

impl Drop for UncommittedStripe {
    fn drop(&mut self) {
        // Without a runtime the session is ending, and the shard then reclaims the stripe by itself.
        let (Some(stripe), Ok(runtime)) = (self.stripe, tokio::runtime::Handle::try_current()) else { return };
        let (shards, settled, record) = (self.shards.clone(), self.settled, self.record.take());
        runtime.spawn(async move {
            let op = MutateOp::GiveUpStripes { stripes: vec![stripe], settled };
            if let Err(error) = shards.mutate(stripe.shard(), &Cred::ROOT, op).await {
                tracing::debug!(%stripe, %error, "its chunks are erased when the session has ended");
            }
            drop(record);
        });
    }
}

type Allocated = VecDeque<Id>;

/// Ids for batches of stripes, of one shard and lifetime class.
#[derive(Default)]
struct BatchIds {
    /// Each entry's stripes are in one placement group.
    free: Mutex<VecDeque<Vec<Id>>>,
    /// Held during an allocation, so that concurrent batches share it.
    allocating: tokio::sync::Mutex<()>,
}

impl BatchIds {
    fn free(&self) -> MutexGuard<'_, VecDeque<Vec<Id>>> {
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, map: &ClusterMap) -> Option<Vec<Id>> {
        let mut free = self.free();
        free.retain(|ids| map.group(ids[0].stripe.pg()).is_some_and(|group| group.writable));
        free.pop_front()
    }
}

/// Ids not used yet, by shard and lifetime class.
#[derive(Default)]
pub(crate) struct StripePool {
    free: Mutex<HashMap<(ShardId, LifetimeClass), Allocated>>,
    batches: Mutex<HashMap<(ShardId, LifetimeClass), Arc<BatchIds>>>,
}

impl StripePool {
    /// Drops all ids, after the session that they belong to has ended.
    pub fn clear(&self) {
        self.free.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.batches.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// All ids that have not been taken.
    pub fn unused(&self) -> Vec<StripeId> {
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<StripeId> = free.values().flatten().map(|id| id.stripe).collect();
        drop(free);
        for ids in self.batches.lock().unwrap_or_else(PoisonError::into_inner).values() {
            all.extend(ids.free().iter().flatten().map(|id| id.stripe));
        }
        all
    }

    /// Takes a stripe in a placement group that the map shows as writable.
    pub async fn take(
        &self,
        shards: &Shards,
        shard: ShardId,
        class: LifetimeClass,
    ) -> Result<(StripeId, Geometry, UncommittedStripe), ClientError> {
        Ok(self.take_one(shards, shard, class).await?.take(shards))
    }

    /// One to [`CHUNKS_PER_BATCH`] stripes of one group that can be written.
    pub async fn take_batch(
        &self,
        shards: &Shards,
        shard: ShardId,
        class: LifetimeClass,
    ) -> Result<Vec<(StripeId, Geometry, UncommittedStripe)>, ClientError> {
        let (map, ids) = (shards.cluster.map().await?, self.batch_ids(shard, class));
        let mut found = ids.take(&map);
        if found.is_none() {
            let turn = async { Ok(ids.allocating.lock().await) };
            let attempts = shards.cluster.retry_budget();
            let _allocating = attempts.within("the shard allocated no stripes", turn).await?;
            found = ids.take(&map);
            if found.is_none() {
                let mut fresh = allocate_batches(shards, shard, class).await?;
                found = fresh.pop_front();
                ids.free().extend(fresh);
            }
        }
        let found = found.ok_or(ClientError::UnexpectedReply { what: "AllocateStripes" })?;
        Ok(found.into_iter().map(|id| id.take(shards)).collect())
    }

    /// Allocates ids for later batches if few are left.
    pub async fn allocate_ahead(&self, shards: &Shards, shard: ShardId, class: LifetimeClass) {
        let ids = self.batch_ids(shard, class);
        if ids.free().len() >= LOW_BATCHES {
            return;
        }
        let Ok(_allocating) = ids.allocating.try_lock() else { return };
        match allocate_batches(shards, shard, class).await {
            Ok(fresh) => ids.free().extend(fresh),
            Err(error) => tracing::debug!(%shard, %error, "stripe preallocation failed"),
        }
    }

    fn batch_ids(&self, shard: ShardId, class: LifetimeClass) -> Arc<BatchIds> {
        self.batches.lock().unwrap_or_else(PoisonError::into_inner).entry((shard, class)).or_default().clone()
    }

    async fn take_one(&self, shards: &Shards, shard: ShardId, class: LifetimeClass) -> Result<Id, ClientError> {
        let map = shards.cluster.map().await?;
        if let Some(found) = self.take_free(shard, class, &map) {
            return Ok(found);
        }
        let mut fresh: Allocated = allocate(shards, shard, class, SINGLE_ALLOCATION_STRIPES).await?.into();
        let first = fresh.pop_front().ok_or(ClientError::UnexpectedReply { what: "AllocateStripes" })?;
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        free.entry((shard, class)).or_default().extend(fresh);
        Ok(first)
    }

    /// Ids in groups that cannot be written any more are dropped: the shard takes them back when the session ends.
    fn take_free(&self, shard: ShardId, class: LifetimeClass, map: &ClusterMap) -> Option<Id> {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = free.get_mut(&(shard, class))?;
        queue.retain(|id| map.group(id.stripe.pg()).is_some_and(|group| group.writable));
        queue.pop_front()
    }
}

async fn allocate(shards: &Shards, shard: ShardId, class: LifetimeClass, count: u32) -> Result<Vec<Id>, ClientError> {
    match shards.mutate(shard, &Cred::ROOT, MutateOp::AllocateStripes { count, class }).await? {
        MetaReply::Stripes { stripes, geometries } => {
            let record = shards.leases.recorder.add(&Entry::Stripes(stripes.as_slice().into())).map(Arc::new);
            let id = |(stripe, geometry)| Id { stripe, geometry, record: record.clone() };
            Ok(stripes.into_iter().zip(geometries).map(id).collect())
        }
        _ => Err(ClientError::UnexpectedReply { what: "AllocateStripes" }),
    }
}

async fn allocate_batches(
    shards: &Shards,
    shard: ShardId,
    class: LifetimeClass,
) -> Result<VecDeque<Vec<Id>>, ClientError> {
    let ids = allocate(shards, shard, class, BATCH_ALLOCATION_STRIPES).await?;
    let groups = ids.chunk_by(|one, next| one.stripe.pg() == next.stripe.pg());
    Ok(groups.flat_map(|group| group.chunks(CHUNKS_PER_BATCH)).map(<[_]>::to_vec).collect())
}
