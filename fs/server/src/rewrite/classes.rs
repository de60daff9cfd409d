//! Moves data between hot and warm drives, at a mover's request.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use forebay_client::ClientError;
use forebay_types::{Errno, StripeId};
use forebay_wire::details::{BackgroundWork, DriveSpace};
use forebay_wire::map::DriveClass;
use forebay_wire::tier::{DataMove, DataMoved, TierError};

use super::plan::{self, Batch, Goal};
use super::{Rewriter, is_in_service};

/// A request starts no batch after this long, so that its caller sees progress, and a host that has stalled.
const WORK_FOR: Duration = Duration::from_secs(20);
/// This fraction of the warm drives stays free, for their own compaction.
const RESERVED_PART: u64 = 16;

/// Whether the warm drives have no room for `bytes` more.
pub(super) fn is_full(space: DriveSpace, bytes: u64) -> bool {
    space.free_bytes < bytes + space.total_bytes / RESERVED_PART
}

fn refusal(reason: &str) -> TierError {
    TierError::Invalid { reason: reason.to_owned() }
}

fn full(class: DriveClass) -> TierError {
    refusal(&format!("the {class} drives are full: add some, or remove or evict files"))
}

impl Rewriter {
    /// Serves one request with sessions of its own. Returns `None` if this host cannot do it now.
    pub async fn move_data(self, mut request: DataMove) -> Result<Option<DataMoved>, TierError> {
        let (shard, map) = (request.shard, self.member.map.get());
        let Some(goal) = self.goal().await.filter(|_| self.member.metadata.leads(shard).is_some()) else {
            return Ok(None);
        };
        if request.stripes.is_empty() {
            let Some(stripes) = self.hot_stripes_of_snapshots(shard, request.fs).await else { return Ok(None) };
            request.stripes = stripes;
        }
        request.stripes.retain(|stripe| map.stripe_class(*stripe) != request.to);
        let Some(found) = self.survey(shard, &goal, &request.stripes).await else { return Ok(None) };
        let surveyed: BTreeSet<StripeId> = found.iter().map(|stripe| stripe.shape.stripe).collect();
        let (batches, kept) = plan::plan_move(found, &goal, &request, &|fs| is_in_service(&map, fs));
        let (begun, mut moved) = (Instant::now(), DataMoved { kept, ..DataMoved::default() });
        let mut progress = self.member.rewrites.moving(batches.iter().map(Batch::bytes).sum());
        for batch in &batches {
            if begun.elapsed() < WORK_FOR && moved.unfinished.is_empty() {
                match self.move_batch(&request, batch).await {
                    Ok(()) => {
                        moved.bytes += batch.bytes();
                        progress.note_moved(batch.bytes());
                        continue;
                    }
                    Err(error) if moved.bytes == 0 => return Err(error),
                    // The next request meets the error again, unless it has passed.
                    Err(_) => {}
                }
            }
            moved.unfinished.extend(batch.stripes());
        }
        // A survey drops stripes when it has found too many references, so they get another turn after any progress.
        let missed = request.stripes.iter().filter(|stripe| !surveyed.contains(stripe));
        if moved.bytes > 0 { &mut moved.unfinished } else { &mut moved.kept }.extend(missed);
        Ok(Some(moved))
    }

    async fn move_batch(&self, request: &DataMove, batch: &Batch) -> Result<(), TierError> {
        let again = || TierError::Filesystem { path: request.shard.to_string(), errno: Errno::Again };
        let goal = self.goal().await.ok_or_else(again)?;
        if batch.to == DriveClass::Warm {
            self.check_warm_drives(&goal, batch.bytes()).await?;
        }
        match self.copy(request.shard, batch).await {
            Ok(()) => {
                self.counters.moved(batch.bytes());
                Ok(())
            }
            Err(ClientError::Posix(Errno::NoSpace)) => Err(full(batch.to)),
            Err(error) => {
                tracing::debug!(shard = %request.shard, %error, "cannot move stripes to the {} drives now", batch.to);
                Err(again())
            }
        }
    }

    async fn check_warm_drives(&self, goal: &Goal, bytes: u64) -> Result<(), TierError> {
        if goal.details.paused.contains(&BackgroundWork::Rewrite) {
            return Err(refusal("rewrites are paused: run 'forebay cluster set --resume rewrite'"));
        }
        if !goal.warm.take_stripes {
            return Err(refusal(&format!("fewer than {} hosts have a working warm drive", goal.code.width())));
        }
        match self.member.space(DriveClass::Warm).await {
            Some(space) if is_full(space, bytes) => Err(full(DriveClass::Warm)),
            _ => Ok(()),
        }
    }
}
