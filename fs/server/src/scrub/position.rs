//! Stores how far a scrub has come, so that it continues after a restart. Reading a host's drives can take weeks.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use forebay_cluster::Table;
use forebay_env::{Batch, Durability};
use forebay_types::{DriveId, PgId, ShardId};
use forebay_wire::scrub::{ScrubFindings, ScrubReport};
use serde::{Deserialize, Serialize};

use super::{RETRY_INTERVAL, Scrubber};

pub(crate) const RUNNING: Table<RunningScrub> = Table::new("position of the running scrub", b"h/running-scrub");
/// The position is stored at most this often.
const STORE_EVERY: Duration = Duration::from_secs(5);

/// One shard's chunks in one slot. A scrub reads these in order.
pub(super) type Position = (DriveId, PgId, ShardId);

/// What a scrub needs to continue.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct RunningScrub {
    /// The last part that is done.
    position: Position,
    shards: Vec<ShardId>,
    pub(super) report: ScrubReport,
    findings: ScrubFindings,
    pub(super) is_full: bool,
}

impl Scrubber {
    /// Takes up the scrub that a restart has interrupted, and returns whether there is one.
    pub(super) async fn resume(&mut self) -> bool {
        let interrupted = self.member.scrubs.interrupted.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(RunningScrub { position, shards, report, findings, .. }) = interrupted else { return false };
        // The other hosts may be starting too, and a scrub skips the shards that do not reply.
        while self.member.client.current_map().await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        (self.since, self.earlier_ms) = (Instant::now(), report.took_ms);
        (self.done, self.shards, self.report, self.findings) = (Some((position, self.since)), shards, report, findings);
        true
    }

    pub(super) fn is_done(&self, part: Position) -> bool {
        self.done.is_some_and(|(position, _)| part <= position)
    }

    pub(super) fn note_done(&mut self, position: Position) {
        if !self.shows_progress {
            return;
        }
        let stored = self.done.map_or(self.since, |(_, stored)| stored);
        let is_due = stored.elapsed() >= STORE_EVERY;
        self.done = Some((position, if is_due { Instant::now() } else { stored }));
        if is_due {
            let (shards, report, findings) = (self.shards.clone(), self.report.clone(), self.findings.clone());
            let is_full = self.member.scrubs.is_full.load(Ordering::Relaxed);
            let mut batch = Batch::default();
            RUNNING.put(&mut batch, b"", &RunningScrub { position, shards, report, findings, is_full });
            if let Err(error) = crate::host::store::write(&*self.member.kv, batch, Durability::Buffered) {
                tracing::debug!(%error, "cannot store the scrub's position: a restart would repeat more of it");
            }
        }
    }
}
