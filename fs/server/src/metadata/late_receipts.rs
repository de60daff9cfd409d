//! Checks receipts that may be older than a search of their drive.
//!
//! A drive may return as an old copy of itself, so its host looks for the chunks of all live stripes. That search misses a
//! stripe that is committed afterwards with an earlier receipt. The leader sees the searches, and asks the drives for the
//! chunks of such a stripe before it proposes the commit. A search that comes in between waits until the commit is applied.
//! Nothing is left to do after the commit, so the leader may crash at any point.
//!
//! Health does not know an uncommitted stripe either. If one lacks a chunk, hosts that health allowed to stop may have made
//! it unreadable. So the leader asks for its chunks too, and without K of them the client has to write it again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use forebay_meta::Input;
use forebay_net::call_chunk;
use forebay_types::{DriveId, Epoch, Geometry, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::rewrite::RewriteOp;
use forebay_wire::meta::{MetaError, MetaReply, MutateOp};
use futures::future::join_all;
use tokio::sync::watch;

use super::Metadata;
use super::degraded_commits::DegradedCommit;

type Chunk = (StripeId, u8, DriveId);

/// Why a chunk is not confirmed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    Denied,
    Silent,
}

/// How long a commit waits for a drive to confirm a late receipt: half of what a client waits for the reply.
const RECEIPT_TIMEOUT: Duration = Duration::from_millis(750);

/// The shard's next stripe number at each search. Stripes from that number on were written after it.
#[derive(Default)]
pub(crate) struct Searches {
    /// Earlier leaders may have seen searches of any group.
    at_takeover: u64,
    by_group: BTreeMap<PgId, u64>,
    count: u64,
    /// For each group, one channel per interval between searches. Each [`SearchDelay`] subscribes to the newest.
    delays: BTreeMap<PgId, Vec<watch::Sender<()>>>,
}

/// Makes later searches of some groups wait. Keep it until the entry that records their chunks is applied.
#[derive(Clone)]
pub(crate) struct SearchDelay {
    /// The term in which it is valid; `None` if this host was not the leader.
    pub term: Option<u64>,
    _groups: Vec<watch::Receiver<()>>,
    _degraded: Option<DegradedCommit>,
}

impl Searches {
    pub fn new(next_stripe: u64) -> Self {
        Self { at_takeover: next_stripe, ..Self::default() }
    }

    /// Records a search. It may read the stripes once the returned future has ended.
    pub fn note(&mut self, pg: PgId, next_stripe: u64) -> impl Future<Output = ()> + use<> {
        let known = self.by_group.entry(pg).or_insert(self.at_takeover);
        *known = next_stripe.max(*known);
        self.count += 1;
        let delays = self.delays.entry(pg).or_default();
        delays.retain(|delay| !delay.is_closed());
        let earlier = delays.clone();
        delays.push(watch::Sender::default());
        async move {
            for delay in earlier {
                delay.closed().await;
            }
        }
    }

    fn delay(&mut self, pg: PgId) -> watch::Receiver<()> {
        let delays = self.delays.entry(pg).or_insert_with(|| vec![watch::Sender::default()]);
        delays[delays.len() - 1].subscribe()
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
        | MutateOp::ExchangeAll { receipts, .. }
        | MutateOp::ExchangeUnlessLast { receipts, .. }
        | MutateOp::Rewrite(RewriteOp::Admit { receipts, .. }) => {
            receipts.retain(|it| keep((it.stripe, it.index, it.drive)))
        }
        MutateOp::Logged { ops } => ops.iter_mut().for_each(|logged| retain_receipts(&mut logged.op, keep)),
        MutateOp::Replay(replay) => replay.ops.iter_mut().for_each(|it| retain_receipts(&mut it.logged.op, keep)),
        _ => {}
    }
}

/// The stripes that have fewer than `needed` of the chunks that `counts` accepts on the drives of their slots.
pub(super) fn stripes_short_of(
    map: &ClusterMap,
    chunks: &[Chunk],
    counts: impl Fn(&Chunk) -> bool,
    needed: impl Fn(Geometry) -> usize,
) -> BTreeSet<StripeId> {
    let mut lacking = BTreeMap::new();
    for chunk @ &(stripe, index, drive) in BTreeSet::from_iter(chunks) {
        let Some(group) = map.group(stripe.pg()) else { continue };
        let is_there = group.drives.get(usize::from(index)) == Some(&drive) && counts(chunk);
        let count = lacking.entry(stripe).or_insert(needed(group.geometry));
        *count = count.saturating_sub(is_there.into());
    }
    lacking.into_iter().filter(|(_, count)| *count > 0).map(|(stripe, _)| stripe).collect()
}

/// The degraded stripes with fewer than K confirmed chunks. A complete stripe is as safe as any committed one, and a
/// leader that reaches few drives must not refuse it.
fn unreadable(map: &ClusterMap, chunks: &[Chunk], unconfirmed: &BTreeMap<Chunk, Answer>) -> BTreeSet<StripeId> {
    let may_exist = |chunk: &Chunk| unconfirmed.get(chunk) != Some(&Answer::Denied);
    &stripes_short_of(map, chunks, may_exist, |geometry| geometry.width())
        & &stripes_short_of(map, chunks, |chunk| !unconfirmed.contains_key(chunk), |geometry| geometry.data.into())
}

/// Whether the client still has a stripe's data. For a logged commit, the log's last operation lists those stripes.
fn can_be_written_again(op: &MutateOp, stripe: StripeId) -> bool {
    let MutateOp::Logged { ops } = op else { return true };
    matches!(ops.last().map(|last| &last.op), Some(MutateOp::Rewritable { stripes }) if stripes.contains(&stripe))
}

impl Metadata {
    /// A value that changes whenever a drive may have been searched for a shard's stripes.
    pub fn searches(&self, shard: ShardId) -> Option<(u64, u64)> {
        Some((self.leads(shard)?, self.table.get(shard)?.leases.with(|leader| leader.searches.count)))
    }

    /// Delays later searches for these chunks. Also returns those of them that an earlier search may have missed.
    pub fn delay_searches(&self, shard: ShardId, chunks: &[Chunk]) -> (SearchDelay, BTreeSet<Chunk>) {
        let Some((term, served)) = self.leads(shard).zip(self.table.get(shard)) else {
            return (SearchDelay { term: None, _groups: Vec::new(), _degraded: None }, BTreeSet::new());
        };
        let groups: BTreeSet<PgId> = chunks.iter().map(|chunk| chunk.0.pg()).collect();
        served.leases.with(|leader| {
            let searches = &mut leader.searches;
            let _groups = groups.into_iter().map(|pg| searches.delay(pg)).collect();
            let late = chunks.iter().copied().filter(|chunk| searches.may_have_missed(chunk.0)).collect();
            (SearchDelay { term: Some(term), _groups, _degraded: None }, late)
        })
    }

    /// Removes the receipts that their drives deny from a mutation, and logs those that they do not confirm. Returns `None`
    /// for a mutation without receipts.
    pub(super) async fn check_receipts(
        &self,
        shard: ShardId,
        op: &mut MutateOp,
    ) -> Result<Option<SearchDelay>, MetaError> {
        let mut chunks = Vec::new();
        retain_receipts(op, &mut |chunk| {
            chunks.push(chunk);
            true
        });
        if chunks.is_empty() {
            return Ok(None);
        }
        let (map, (mut delay, mut doubted)) = (self.map.get(), self.delay_searches(shard, &chunks));
        let degraded = stripes_short_of(&map, &chunks, |_| true, |geometry| geometry.width());
        doubted.extend(chunks.iter().filter(|chunk| degraded.contains(&chunk.0)));
        if doubted.is_empty() {
            return Ok(Some(delay));
        }
        delay._degraded = (!degraded.is_empty()).then(|| self.degraded_commits.begin());
        let mut unconfirmed = self.unconfirmed(doubted, RECEIPT_TIMEOUT).await;
        if !unconfirmed.is_empty() {
            delay._degraded = Some(self.degraded_commits.begin());
        }
        let mut refused = unreadable(&map, &chunks, &unconfirmed);
        refused.retain(|stripe| can_be_written_again(op, *stripe));
        // Only `apply` can refuse, because this may be the repetition of a mutation that has succeeded.
        retain_receipts(op, &mut |chunk| match unconfirmed.get(&chunk) {
            Some(Answer::Denied) => false,
            Some(Answer::Silent) => !refused.contains(&chunk.0),
            None => true,
        });
        unconfirmed.retain(|chunk, _| !refused.contains(&chunk.0));
        if !unconfirmed.is_empty() {
            tracing::info!(%shard, chunks = unconfirmed.len(), "drives do not confirm the chunks of a commit");
            let chunks = unconfirmed.into_keys().map(|(stripe, index, _)| (stripe, index)).collect();
            if self.submit(shard, Input::Unconfirmed { chunks }).await != MetaReply::Done {
                return Err(MetaError::Busy);
            }
        }
        Ok(Some(delay))
    }

    /// Asks the drives for these chunks, and returns those that they do not confirm.
    pub async fn unconfirmed(&self, chunks: BTreeSet<Chunk>, timeout: Duration) -> BTreeMap<Chunk, Answer> {
        let answers = join_all(chunks.iter().map(|chunk| self.is_on_drive(*chunk, timeout))).await;
        let unconfirmed = |(chunk, answer): (Chunk, Option<bool>)| match answer {
            Some(true) => None,
            Some(false) => Some((chunk, Answer::Denied)),
            None => Some((chunk, Answer::Silent)),
        };
        chunks.into_iter().zip(answers).filter_map(unconfirmed).collect()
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

#[cfg(test)]
#[path = "late_receipts_tests.rs"]
mod tests;
