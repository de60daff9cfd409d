//! Garbage collection: erases the chunks of stripes that are no longer referenced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_meta::GarbageSweep;
use forebay_net::call_chunk;
use forebay_types::{DriveId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::meta::MetaError;

use crate::host::Member;
use crate::rewrite::has_replica_down;

/// Interval between checks of the shards' garbage lists.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum stripes per shard and round.
const STRIPES_PER_ROUND: usize = 8192;
/// Maximum stripes that one log entry fences.
const STRIPES_PER_FENCE: usize = 1024;
/// Maximum chunks per delete request.
const CHUNKS_PER_REQUEST: usize = 1024;
/// The time that a replica gets to catch up after its host has returned.
const CATCH_UP: Duration = Duration::from_secs(35);
/// Timeout of a delete request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// For each partly erased stripe, the chunk indexes already erased and the drives they were on.
type ErasedChunks = BTreeMap<StripeId, BTreeSet<(u8, DriveId)>>;

impl Member {
    /// Background task that erases garbage stripes.
    pub(crate) async fn collect_garbage(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut partly = ErasedChunks::new();
        let mut sweeps: BTreeMap<ShardId, GarbageSweep> = BTreeMap::new();
        let mut last_down = BTreeMap::new();
        loop {
            timer.tick().await;
            forebay_program::panics::inject("garbage");
            let led = self.metadata.led();
            sweeps.retain(|shard, _| led.contains(shard));
            let awaited = self.awaited_shards(&mut last_down).await;
            for shard in led {
                let stripes = match self.erasable_stripes(shard, sweeps.entry(shard).or_default(), &awaited).await {
                    Ok(stripes) => stripes,
                    Err(error) => {
                        tracing::error!(%shard, %error, "garbage cannot be listed");
                        continue;
                    }
                };
                let done = self.erase(&stripes, &mut partly).await;
                if !done.is_empty() {
                    self.metadata.erased(shard, done).await;
                }
            }
        }
    }

    /// The shards with a replica that may still reference rewritten stripes. Writers that need their space come first.
    /// `last_down` has the time at which each of these shards last had a replica down.
    async fn awaited_shards(&self, last_down: &mut BTreeMap<ShardId, Instant>) -> BTreeSet<ShardId> {
        let map = self.map.get();
        let shards = (0..).take(map.shards.len()).map(ShardId);
        last_down.extend(shards.filter(|shard| has_replica_down(&map, *shard)).map(|shard| (shard, Instant::now())));
        last_down.retain(|_, at| at.elapsed() <= CATCH_UP);
        if last_down.is_empty() || self.is_short_of_space().await {
            return BTreeSet::new();
        }
        last_down.keys().copied().collect()
    }

    /// Returns the next garbage stripes whose grace period has ended and that no commit can revive.
    async fn erasable_stripes(
        &self,
        shard: ShardId,
        sweep: &mut GarbageSweep,
        awaited: &BTreeSet<ShardId>,
    ) -> Result<Vec<StripeId>, MetaError> {
        let now = (self.clock.nanos(), self.clock.wall());
        sweep.hastened = self.rewrites.hastened(shard);
        let due = self.metadata.read_applied(shard, |state| {
            let due = sweep.next_page(state, now, STRIPES_PER_ROUND)?;
            if awaited.is_empty() { Ok(due) } else { state.without_moved(&due, awaited) }
        });
        let due = due.transpose()?.unwrap_or_default();
        let mut erasable = Vec::new();
        for stripes in due.chunks(STRIPES_PER_FENCE) {
            let plan = || self.metadata.read_applied(shard, |state| state.plan_erasure(stripes)).transpose();
            let mut planned = plan()?;
            if let Some(fence) = planned.as_mut().and_then(|planned| planned.fence.take()) {
                // The applied state shows whether the fence took effect, so the reply is not needed.
                self.metadata.submit(shard, fence).await;
                planned = plan()?;
            }
            erasable.extend(planned.into_iter().flat_map(|planned| planned.erasable));
        }
        Ok(erasable)
    }

    /// Erases the chunks on reachable drives. Returns the stripes that are now completely erased.
    async fn erase(&self, stripes: &[StripeId], partly: &mut ErasedChunks) -> Vec<StripeId> {
        let map = self.map.get();
        let mut by_drive: BTreeMap<DriveId, Vec<(StripeId, u8)>> = BTreeMap::new();
        for stripe in stripes {
            let Some(group) = map.group(stripe.pg()) else { continue };
            for index in 0..group.drives.len() as u8 {
                for drive in group.holders(index) {
                    let done = partly.get(stripe).is_some_and(|done| done.contains(&(index, drive)));
                    if map.drive(drive).is_none() {
                        // Its host has been removed.
                        partly.entry(*stripe).or_default().insert((index, drive));
                    } else if !done && map.drive_is_up(drive) {
                        by_drive.entry(drive).or_default().push((*stripe, index));
                    }
                }
            }
        }
        for (drive, chunks) in by_drive {
            for chunks in chunks.chunks(CHUNKS_PER_REQUEST) {
                if self.erase_chunks(drive, chunks).await {
                    chunks.iter().for_each(|(stripe, index)| {
                        partly.entry(*stripe).or_default().insert((*index, drive));
                    });
                }
            }
        }
        // Do not wait for a slot's previous drive that is down: its chunks are erased as garbage when it returns.
        let whole = |stripe: &&StripeId| {
            let Some(group) = map.group(stripe.pg()) else { return false };
            let slots = (0..).zip(&group.drives);
            partly
                .get(stripe)
                .is_some_and(|done| slots.into_iter().all(|(index, drive)| done.contains(&(index, *drive))))
        };
        let done: Vec<StripeId> = stripes.iter().filter(whole).copied().collect();
        done.iter().for_each(|stripe| {
            partly.remove(stripe);
        });
        done
    }

    async fn erase_chunks(&self, drive: DriveId, chunks: &[(StripeId, u8)]) -> bool {
        let map = self.map.get();
        let Some(host) = map.drive(drive).and_then(|entry| map.host(entry.host)) else { return false };
        let request = ChunkRequest::Delete { drive, chunks: chunks.to_vec() };
        match call_chunk(&self.client.peer(&host.address), &request, Bytes::new(), TIMEOUT).await {
            Ok((ChunkReply::Deleted, _)) => true,
            Ok((other, _)) => {
                tracing::warn!(%drive, ?other, "cannot erase chunks, will retry");
                false
            }
            Err(error) => {
                tracing::debug!(%drive, %error, "cannot erase chunks, will retry");
                false
            }
        }
    }
}
