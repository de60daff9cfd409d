//! Delays the reply to an operation log until its stripes have a write quorum again.
//!
//! A logged commit cannot be refused, because its writer has moved on. If slots have moved since it got its receipts, the
//! shard accepts the stripe with fewer chunks. The reply lets `fsync` return, so it waits for their rebuild.

use std::time::Duration;

use forebay_types::{ShardId, StripeId};
use forebay_wire::meta::{LoggedOp, MutateOp};

use crate::metadata::Metadata;
use crate::metadata::late_receipts::stripes_short_of;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Metadata {
    /// The stripes of logged commits that have too few receipts from the drives which hold their slots now.
    pub(super) fn stripes_below_quorum(&self, op: &MutateOp) -> Vec<StripeId> {
        let logged: Vec<&LoggedOp> = match op {
            MutateOp::Logged { ops } => ops.iter().collect(),
            MutateOp::Replay(replay) => replay.ops.iter().map(|it| &it.logged).collect(),
            _ => return Vec::new(),
        };
        let mut chunks = Vec::new();
        for LoggedOp { op, .. } in logged {
            let (MutateOp::Commit { receipts, .. } | MutateOp::CommitAll { receipts, .. }) = op else { continue };
            chunks.extend(receipts.iter().map(|it| (it.stripe, it.index, it.drive)));
        }
        Vec::from_iter(stripes_short_of(&self.map.get(), &chunks, |_| true, |geometry| geometry.write_quorum()))
    }

    /// Returns once none of the stripes waits for a rebuild to reach its write quorum.
    pub(super) async fn until_quorum(&self, shard: ShardId, stripes: Vec<StripeId>) {
        for stripe in stripes {
            while let Some(Ok(Some(facts))) = self.read_applied(shard, |state| state.live_stripe(stripe))
                && let chunks = facts.geometry.width() - facts.missing_chunks().count()
                && (facts.geometry.data.into()..facts.geometry.write_quorum()).contains(&chunks)
            {
                // A rebuild does not announce single stripes. The request's deadline ends this wait.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
