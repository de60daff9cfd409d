//! Erases chunks that a host's drives should no longer hold: those of slots that have moved to other drives, and those
//! of stripes that were deleted while the drive was down.
//!
//! Slots are checked against a map fresh from the cluster group, never against the host's stored copy. While the host
//! was down, a slot may have moved away from a drive and back again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_drive::ChunkKey;
use forebay_net::call_meta;
use forebay_types::{DriveId, ShardId, StripeId, limits};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{MetaCall, MetaError, MetaReply, MetaRequest, StripeCall};

use crate::host::Member;

/// Interval between checks of the map.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the shards are queried about all stripes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay of a second pass after slots have changed. A write that was accepted under the old map can reach the drive
/// after the first pass has listed it.
const FOLLOW_UP: Duration = Duration::from_secs(15);
/// Maximum chunks per erase.
const ERASE_BATCH: usize = 1024;
/// Timeout of a query to a shard leader, which may have to scan all extents.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The chunks in one page of a listing that can be erased.
#[derive(Default)]
struct ErasableChunks {
    /// Chunks of slots that the drive does not hold.
    stale: Vec<ChunkKey>,
    /// Chunks of deleted stripes.
    gone: Vec<ChunkKey>,
}

impl Member {
    /// Background task that reconciles the drives at startup, whenever slots change, and periodically.
    pub(crate) async fn reconcile(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut done: Option<Arc<ClusterMap>> = None;
        let mut asked: Option<Instant> = None;
        let mut follow_up: Option<Instant> = None;
        loop {
            timer.tick().await;
            let known = self.map.get();
            if self.drives.take_returned() {
                asked = None;
            }
            let ask = asked.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL);
            let has_changed = done.as_ref().is_some_and(|done| !same_slots(done, &known));
            if !ask && !has_changed && follow_up.is_none_or(|at| Instant::now() < at) {
                continue;
            }
            // This fails while shard 0 has no leader. Retry on the next tick.
            let Ok(map) = self.client.current_map().await else { continue };
            let mut complete = true;
            for drive in self.drives.ids() {
                complete &= self.reconcile_drive(&map, drive, ask).await;
            }
            if complete {
                done = Some(map);
                follow_up = has_changed.then(|| Instant::now() + FOLLOW_UP);
                asked = if ask { Some(Instant::now()) } else { asked };
            }
        }
    }

    /// Reconciles one drive. With `ask`, also queries the shards for deleted stripes. Returns whether the pass was
    /// complete.
    async fn reconcile_drive(&self, map: &ClusterMap, drive: DriveId, ask: bool) -> bool {
        let (mut after, mut complete, mut erased) = (None, true, 0);
        loop {
            let (chunks, end) = match self.drives.held(drive, after).await {
                Ok(held) => held,
                Err(error) => {
                    tracing::debug!(%drive, %error, "the drive's chunks cannot be listed");
                    return false;
                }
            };
            let Some(&last) = chunks.last() else { break };
            let (erasable, answered) = self.erasable(map, drive, &chunks, ask).await;
            complete &= answered;
            for stale in erasable.stale.chunks(ERASE_BATCH) {
                match self.drives.erase_stale(drive, stale.to_vec(), map.epoch).await {
                    Ok(true) => erased += stale.len(),
                    Ok(false) => complete = false,
                    Err(error) => {
                        tracing::warn!(%drive, %error, "cannot erase unneeded chunks, will retry");
                        return false;
                    }
                }
            }
            for gone in erasable.gone.chunks(ERASE_BATCH) {
                if let Err(error) = self.drives.erase_gone(drive, gone.to_vec()).await {
                    tracing::warn!(%drive, %error, "cannot erase chunks of deleted stripes, will retry");
                    return false;
                }
                erased += gone.len();
            }
            if end {
                break;
            }
            after = Some(last);
        }
        if erased > 0 {
            tracing::info!(%drive, chunks = erased, "erased unneeded chunks from the drive");
        }
        complete
    }

    /// Returns the chunks that can be erased, and whether every queried shard replied.
    async fn erasable(
        &self,
        map: &ClusterMap,
        drive: DriveId,
        chunks: &[ChunkKey],
        ask: bool,
    ) -> (ErasableChunks, bool) {
        let mut erasable = ErasableChunks::default();
        let mut of_shard: BTreeMap<ShardId, Vec<ChunkKey>> = BTreeMap::new();
        for &(stripe, index) in chunks {
            match map.group(stripe.pg()) {
                Some(group) if !group.holders(index).any(|holder| holder == drive) => {
                    erasable.stale.push((stripe, index))
                }
                Some(_) if ask => of_shard.entry(stripe.shard()).or_default().push((stripe, index)),
                // A group missing from the map is not this cluster's, so leave its chunks to the administrator.
                _ => {}
            }
        }
        let mut answered = true;
        for (shard, chunks) in of_shard {
            for chunks in chunks.chunks(limits::STRIPES_PER_QUESTION) {
                match self.query_deleted(shard, chunks.iter().map(|(stripe, _)| *stripe).collect()).await {
                    Some(gone) => erasable.gone.extend(chunks.iter().filter(|(stripe, _)| gone.contains(stripe))),
                    None => answered = false,
                }
            }
        }
        (erasable, answered)
    }

    /// Returns those of a shard's `stripes` that have been deleted, or `None` if the query failed.
    async fn query_deleted(&self, shard: ShardId, stripes: Vec<StripeId>) -> Option<BTreeSet<StripeId>> {
        match self.query_stripes(shard, StripeCall::Gone { stripes }).await? {
            MetaReply::Gone(gone) => Some(gone.into_iter().collect()),
            other => {
                tracing::debug!(%shard, ?other, "cannot query the shard about stripes");
                None
            }
        }
    }

    /// Sends a stripe request to a shard's leader. Returns `None` if the host is unreachable or not the leader. This
    /// always uses the current map to find the leader, because the caller's older map may list that host as down.
    pub(crate) async fn query_stripes(&self, shard: ShardId, call: StripeCall) -> Option<MetaReply> {
        let map = &*self.map.get();
        let host = self.client.leader(map, shard)?;
        let request = MetaRequest { shard, epoch: map.epoch, number: 0, call: MetaCall::Stripes(call) };
        match call_meta(&self.client.peer(&host.address), &request, TIMEOUT).await {
            Ok(answer) => match answer.reply {
                MetaReply::Error(MetaError::NotServed { leader, .. }) => {
                    self.client.not_leader(map, shard, host.id, leader);
                }
                reply => return Some(reply),
            },
            Err(error) => {
                tracing::debug!(%shard, %error, "cannot query the shard about stripes");
                self.client.not_leader(map, shard, host.id, None);
            }
        }
        None
    }
}

fn same_slots(one: &ClusterMap, other: &ClusterMap) -> bool {
    let slots = |map: &ClusterMap| {
        map.groups.iter().map(|group| (group.drives.clone(), group.moves.clone())).collect::<Vec<_>>()
    };
    one.epoch == other.epoch || slots(one) == slots(other)
}
