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
const MAX_TRACKED: usize = 65_536;

/// Checks in a row that must find a damaged chunk unrepaired before the host scrubs.
const UNREPAIRED_CHECKS: u32 = 8;

type Chunk = (DriveId, ChunkKey);

/// The chunks known to be damaged, and those not yet reported to their shards.
#[derive(Default)]
pub(crate) struct Damage(Mutex<DamageState>);

#[derive(Default)]
struct DamageState {
    /// Chunks found corrupt and not rewritten since.
    damaged: BTreeSet<Chunk>,
    unreported: BTreeSet<Chunk>,
}

impl Damage {
    fn known(&self) -> std::sync::MutexGuard<'_, DamageState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a corrupt chunk. Returns whether it was newly recorded.
    pub fn found(&self, drive: DriveId, key: ChunkKey) -> bool {
        let mut known = self.known();
        if known.damaged.len() >= MAX_TRACKED {
            return false;
        }
        let news = known.damaged.insert((drive, key));
        if news {
            known.unreported.insert((drive, key));
        }
        news
    }

    /// Records a chunk that was not found or cannot be read, although its shard may consider it present.
    pub fn suspect(&self, drive: DriveId, key: ChunkKey) {
        let mut known = self.known();
        if known.unreported.len() < MAX_TRACKED {
            known.unreported.insert((drive, key));
        }
    }

    /// Records that a chunk was rewritten.
    pub fn mark_repaired(&self, drive: DriveId, key: ChunkKey) {
        let mut known = self.known();
        known.damaged.remove(&(drive, key));
        known.unreported.remove(&(drive, key));
    }

    /// Returns the unreported chunks by shard and drive, at most one request's worth for each.
    fn unreported(&self) -> BTreeMap<(ShardId, DriveId), Vec<ChunkKey>> {
        let mut by_shard: BTreeMap<_, Vec<ChunkKey>> = BTreeMap::new();
        for (drive, key) in &self.known().unreported {
            let chunks = by_shard.entry((key.0.shard(), *drive)).or_default();
            if chunks.len() < limits::STRIPES_PER_QUESTION {
                chunks.push(*key);
            }
        }
        by_shard
    }

    fn mark_reported(&self, drive: DriveId, chunks: &[ChunkKey]) {
        let mut known = self.known();
        for key in chunks {
            known.unreported.remove(&(drive, *key));
        }
    }
}

impl Member {
    /// Background task that reports damaged chunks to their shards.
    pub(crate) async fn report_damage(self: Arc<Self>) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut unrepaired_checks = 0_u32;
        loop {
            timer.tick().await;
            self.adopt_read_damage();
            for (id, slot) in self.drives.all() {
                if let super::State::Working(drive) = &slot.state {
                    drive.take_damaged().into_iter().for_each(|key| self.drives.damage.suspect(id, key));
                }
            }
            let has_any = !self.drives.damage.known().damaged.is_empty();
            let is_unrepaired = has_any && self.drives.stats().await.iter().any(|stats| stats.damaged_chunks > 0);
            unrepaired_checks = if is_unrepaired { unrepaired_checks.saturating_add(1) } else { 0 };
            if unrepaired_checks == UNREPAIRED_CHECKS {
                // Damage beyond the parity is rarely alone, and deduplication would share what is not known.
                self.scrubs.ask(true);
            }
            for ((shard, drive), chunks) in self.drives.damage.unreported() {
                if self.report_lost(shard, drive, chunks.clone()).await.is_some() {
                    self.drives.damage.mark_reported(drive, &chunks);
                }
            }
        }
    }

    /// Reports chunks that a drive has lost, so that the shard rebuilds them. Returns those that the shard considered
    /// present, or `None` if the request failed.
    pub(crate) async fn report_lost(
        &self,
        shard: ShardId,
        drive: DriveId,
        chunks: Vec<ChunkKey>,
    ) -> Option<Vec<ChunkKey>> {
        match self.query_stripes(shard, StripeCall::Lost { drive, chunks }).await? {
            MetaReply::Lost(lost) => {
                if !lost.is_empty() {
                    tracing::info!(%shard, %drive, chunks = lost.len(), "rebuilding lost chunks");
                }
                Some(lost)
            }
            other => {
                tracing::debug!(%shard, ?other, "cannot report lost chunks to a shard");
                None
            }
        }
    }
}

#[cfg(test)]
#[path = "damage_tests.rs"]
mod tests;
