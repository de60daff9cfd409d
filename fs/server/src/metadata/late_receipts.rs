//! Checks receipts that may be older than a search of their drive.
//!
//! A drive may return as an old copy of itself, so its host looks for the chunks of all live stripes. That search misses a
//! stripe that is committed afterwards with an earlier receipt. The leader sees the searches, and asks the drives for the
//! chunks of such a stripe twice: before the commit, because it may crash right afterwards, and before the reply, because
//! a search may come in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_meta::Input;
use forebay_net::call_chunk;
use forebay_types::{DriveId, Epoch, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::meta::{MetaReply, MutateOp};
use futures::future::join_all;

use super::Metadata;

type Chunk = (StripeId, u8, DriveId);

/// How long a commit waits for a drive to confirm a late receipt: half of what a client waits for the reply.
pub(super) const RECEIPT_TIMEOUT: Duration = Duration::from_millis(750);

/// The shard's next stripe number at each search. Stripes from that number on were written after it.
#[derive(Default)]
pub(crate) struct Searches {
    /// Earlier leaders may have seen searches of any group.
    at_takeover: u64,
    by_group: BTreeMap<PgId, u64>,
    count: u64,
}

impl Searches {
    pub fn new(next_stripe: u64) -> Self {
        Self { at_takeover: next_stripe, ..Self::default() }
    }

    pub fn note(&mut self, pg: PgId, next_stripe: u64) {
        let known = self.by_group.entry(pg).or_insert(self.at_takeover);
        *known = next_stripe.max(*known);
        self.count += 1;
    }

    fn may_have_missed(&self, stripe: StripeId) -> bool {
        stripe.sequence() < *self.by_group.get(&stripe.pg()).unwrap_or(&self.at_takeover)
    }
}

/// Keeps those of a mutation's receipts whose chunks `keep` accepts.
fn retain_receipts(op: &mut MutateOp, keep: &mut dyn FnMut(Chunk) -> bool) {
    match op {
        MutateOp::Commit { receipts, .. }
        | MutateOp::CommitAll { receipts, .. }
        | MutateOp::Exchange { receipts, .. }
        | MutateOp::ExchangeAll { receipts, .. } => receipts.retain(|it| keep((it.stripe, it.index, it.drive))),
        MutateOp::Logged { ops } => ops.iter_mut().for_each(|logged| retain_receipts(&mut logged.op, keep)),
        MutateOp::Replay(replay) => replay.ops.iter_mut().for_each(|it| retain_receipts(&mut it.logged.op, keep)),
        _ => {}
    }
}

/// The receipts of a mutation in flight. It may apply after its caller has gone, so dropping this checks them in the background.
pub(super) struct PendingReceipts<'a> {
    pub metadata: &'a Arc<Metadata>,
    pub shard: ShardId,
    pub chunks: Vec<Chunk>,
}

impl PendingReceipts<'_> {
    /// [`Metadata::check_late_receipts`], unless the mutation was refused.
    pub async fn check(mut self, reply: &MetaReply) -> Option<()> {
        if !matches!(reply, MetaReply::Error(_)) {
            self.metadata.check_late_receipts(self.shard, &self.chunks, RECEIPT_TIMEOUT).await?;
        }
        self.chunks.clear();
        Some(())
    }
}

impl Drop for PendingReceipts<'_> {
    fn drop(&mut self) {
        let (shard, chunks) = (self.shard, std::mem::take(&mut self.chunks));
        let Some(runtime) = (!chunks.is_empty()).then(tokio::runtime::Handle::try_current).and_then(Result::ok) else {
            return;
        };
        let metadata = self.metadata.clone();
        runtime.spawn(async move {
            // This entry changes nothing, and applies after the mutation.
            if metadata.submit(shard, Input::Lost { chunks: Vec::new() }).await == MetaReply::Done {
                metadata.check_late_receipts(shard, &chunks, RECEIPT_TIMEOUT).await;
            }
        });
    }
}

impl Metadata {
    /// A value that changes whenever a drive may have been searched for a shard's stripes.
    pub fn searches(&self, shard: ShardId) -> Option<(u64, u64)> {
        Some((self.leads(shard)?, self.table.get(shard)?.leases.with(|leader| leader.searches.count)))
    }

    /// Removes the receipts that their drives deny from a mutation. Returns the chunks of all, because an earlier attempt
    /// may have been applied with them.
    pub(super) async fn drop_false_receipts(&self, shard: ShardId, op: &mut MutateOp, timeout: Duration) -> Vec<Chunk> {
        let mut chunks = Vec::new();
        retain_receipts(op, &mut |chunk| {
            chunks.push(chunk);
            true
        });
        let denied = self.denied_chunks(shard, &chunks, timeout).await;
        retain_receipts(op, &mut |chunk| !denied.contains(&chunk));
        chunks
    }

    /// Those of these chunks that a search may have missed, and that their drives lack.
    pub async fn denied_chunks(&self, shard: ShardId, chunks: &[Chunk], timeout: Duration) -> BTreeSet<Chunk> {
        let late = self.late(shard, chunks).filter(|_| self.leads(shard).is_some()).unwrap_or_default();
        let answers = join_all(late.iter().map(|chunk| self.is_on_drive(*chunk, timeout))).await;
        late.into_iter().zip(answers).filter(|(_, answer)| *answer == Some(false)).map(|(chunk, _)| chunk).collect()
    }

    fn late(&self, shard: ShardId, chunks: &[Chunk]) -> Option<BTreeSet<Chunk>> {
        if chunks.is_empty() {
            return Some(BTreeSet::new());
        }
        let late = |searches: &Searches| chunks.iter().copied().filter(|it| searches.may_have_missed(it.0)).collect();
        Some(self.table.get(shard)?.leases.with(|leader| late(&leader.searches)))
    }

    /// Has those of these newly recorded chunks rebuilt that a search may have missed, unless their drives confirm them.
    /// Returns `None` if that could not be logged.
    pub async fn check_late_receipts(&self, shard: ShardId, chunks: &[Chunk], timeout: Duration) -> Option<()> {
        let mut by_stripe: BTreeMap<StripeId, BTreeSet<Chunk>> = BTreeMap::new();
        for chunk in self.late(shard, chunks)? {
            by_stripe.entry(chunk.0).or_default().insert(chunk);
        }
        let checks = by_stripe.into_iter().map(|(stripe, chunks)| self.unconfirmed(shard, stripe, chunks, timeout));
        let chunks = join_all(checks).await.into_iter().collect::<Option<Vec<_>>>()?.concat();
        if chunks.is_empty() {
            return Some(());
        }
        tracing::info!(%shard, chunks = chunks.len(), "rebuilding chunks that their drives do not confirm");
        (self.submit(shard, Input::Lost { chunks }).await == MetaReply::Done).then_some(())
    }

    /// Silence alone never makes a stripe count as lost. Its rebuild reads the other silent chunks, which checks them.
    async fn unconfirmed(
        &self,
        shard: ShardId,
        stripe: StripeId,
        mut chunks: BTreeSet<Chunk>,
        timeout: Duration,
    ) -> Option<Vec<Chunk>> {
        let (map, read_facts) = (self.map.get(), || self.read_applied(shard, |state| state.live_stripe(stripe))?.ok());
        let Some((facts, group)) = read_facts()?.zip(map.group(stripe.pg())) else { return Some(Vec::new()) };
        chunks.retain(|(_, index, drive)| {
            group.drives.get(usize::from(*index)) == Some(drive) && facts.missing >> index & 1 == 0
        });
        let answers = join_all(chunks.iter().map(|chunk| self.is_on_drive(*chunk, timeout))).await;
        let with = |wanted| chunks.iter().zip(&answers).filter(move |(_, answer)| **answer == wanted).map(|it| *it.0);
        let lacking = read_facts()?.unwrap_or(facts).missing_chunks().count() + with(Some(false)).count();
        Some(
            with(Some(false))
                .chain(with(None).take(usize::from(facts.geometry.parity).saturating_sub(lacking)))
                .collect(),
        )
    }

    async fn is_on_drive(&self, (stripe, index, drive): Chunk, timeout: Duration) -> Option<bool> {
        let map = self.map.get();
        let host = map.host(map.drive(drive).filter(|_| map.drive_is_up(drive))?.host)?;
        let before =
            index.checked_sub(1).map_or((StripeId(stripe.0.saturating_sub(1)), u8::MAX), |index| (stripe, index));
        let request = ChunkRequest::List { drive, epoch: Epoch(0), after: Some(before), limit: 1 };
        match call_chunk(&self.client.peer(&host.address), &request, Bytes::new(), timeout).await {
            Ok((ChunkReply::Listed { chunks, .. }, _)) => Some(chunks == [(stripe, index)]),
            _ => None,
        }
    }
}
