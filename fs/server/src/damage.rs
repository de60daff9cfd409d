//! Tracks lost and corrupt chunks on this host's drives, and reports them to the shards that own them.
//!
//! Reads and [`crate::scrub`] detect the damage. The host reports it to the leader of the stripe's shard. If the shard
//! considered the chunk present, it marks it missing, and [`crate::rebuild`] repairs it like any other degraded stripe.
//! Nothing here is persisted: damage that is forgotten will be detected again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_drive::ChunkKey;
use forebay_types::{DriveId, ShardId, limits};
use forebay_wire::meta::{MetaReply, StripeCall};

use crate::host::Member;

/// Interval between checks for unreported damage.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of chunks tracked. A drive with more damage has failed, or is left to the scrub.
const MOST: usize = 65_536;

type Chunk = (DriveId, ChunkKey);

/// The chunks known to be damaged, and those not yet reported to their shards.
#[derive(Default)]
pub(crate) struct Damage(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Chunks found corrupt and not rewritten since.
    damaged: BTreeSet<Chunk>,
    untold: BTreeSet<Chunk>,
}

impl Damage {
    fn known(&self) -> std::sync::MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a corrupt chunk. Returns whether it was newly recorded.
    pub fn found(&self, drive: DriveId, key: ChunkKey) -> bool {
        let mut known = self.known();
        if known.damaged.len() >= MOST {
            return false;
        }
        let news = known.damaged.insert((drive, key));
        if news {
            known.untold.insert((drive, key));
        }
        news
    }

    /// Records a chunk that was not found, although its shard may consider it present.
    pub fn suspect(&self, drive: DriveId, key: ChunkKey) {
        let mut known = self.known();
        if known.untold.len() < MOST {
            known.untold.insert((drive, key));
        }
    }

    /// Records that a chunk was rewritten.
    pub fn mended(&self, drive: DriveId, key: ChunkKey) {
        let mut known = self.known();
        known.damaged.remove(&(drive, key));
        known.untold.remove(&(drive, key));
    }

    /// Returns the unreported chunks by shard and drive, at most one request's worth for each.
    fn untold(&self) -> BTreeMap<(ShardId, DriveId), Vec<ChunkKey>> {
        let mut by_shard: BTreeMap<_, Vec<ChunkKey>> = BTreeMap::new();
        for (drive, key) in &self.known().untold {
            let chunks = by_shard.entry((key.0.shard(), *drive)).or_default();
            if chunks.len() < limits::STRIPES_PER_QUESTION {
                chunks.push(*key);
            }
        }
        by_shard
    }

    fn told(&self, drive: DriveId, chunks: &[ChunkKey]) {
        let mut known = self.known();
        for key in chunks {
            known.untold.remove(&(drive, *key));
        }
    }
}

impl Member {
    /// Background task that reports damaged chunks to their shards.
    pub(crate) async fn tell_damage(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            for ((shard, drive), chunks) in self.drives.damage.untold() {
                if self.tell_lost(shard, drive, chunks.clone()).await.is_some() {
                    self.drives.damage.told(drive, &chunks);
                }
            }
        }
    }

    /// Reports chunks that a drive has lost, so that the shard rebuilds them. Returns those that the shard considered
    /// present, or `None` if the request failed.
    pub(crate) async fn tell_lost(
        &self,
        shard: ShardId,
        drive: DriveId,
        chunks: Vec<ChunkKey>,
    ) -> Option<Vec<ChunkKey>> {
        match self.ask_about_stripes(shard, StripeCall::Lost { drive, chunks }).await? {
            MetaReply::Lost(lost) => {
                if !lost.is_empty() {
                    tracing::info!(%shard, %drive, chunks = lost.len(), "lost chunks are being restored");
                }
                Some(lost)
            }
            other => {
                tracing::debug!(%shard, ?other, "a shard cannot be told of lost chunks");
                None
            }
        }
    }
}

#[cfg(test)]
#[path = "damage_tests.rs"]
mod tests;
