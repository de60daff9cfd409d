//! Keeps the data of logged commits until their shards have accepted them.
//!
//! A rebuild or a drain moves only the chunks of committed stripes. So if a commit waits in the log while its slots move, its
//! receipts become worthless. The shard then refuses the whole batch, and the client writes the stripe to the slots' new
//! drives. It keeps its id, because the batch and the mirror refer to it. The same bytes give the same ciphertext.
//!
//! The shard also refuses a degraded stripe that has too few chunks on running hosts. The rewrite then adds the missing ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_cache::{DelegationCache, StripePieces};
use forebay_direct::Record;
use forebay_erasure::StripeLayout;
use forebay_types::{Cred, StripeId};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{LoggedOp, MutateOp};
use futures::FutureExt;
use tokio::time::Instant;

use super::sender::OperationLog;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::journal::Entry;
use crate::stripe::Stripes;

/// A commit waits for the log while the kept stripes take 1/this of the dirty limit.
const PART_OF_DIRTY_LIMIT: u64 = 8;

struct KeptStripe {
    data: StripePieces,
    drives: Stripes,
    /// The receipts of its rewrites, by chunk. They replace those in the log.
    receipts: BTreeMap<u8, Receipt>,
    /// The end of the last rewrite, and the time left for more if the shard refuses it again at once.
    attempts: Option<(Instant, RetryBudget)>,
    /// A log position at or after its commit; `None` while that is being logged.
    position: Option<u64>,
    _records: Vec<Record>,
}

impl KeptStripe {
    fn new(data: StripePieces, drives: &Stripes, records: Vec<Record>) -> Self {
        let (receipts, attempts, position) = Default::default();
        Self { data, drives: drives.clone(), receipts, attempts, position, _records: records }
    }
}

/// The stripes of the commits that no shard has acknowledged.
#[derive(Default)]
pub(crate) struct KeptStripes(Mutex<BTreeMap<StripeId, KeptStripe>>);

impl KeptStripes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<StripeId, KeptStripe>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn bytes(&self) -> u64 {
        self.lock().values().map(|kept| u64::from(kept.data.layout.data_bytes())).sum()
    }
}

/// Guard for a commit that may enter the log. Drop it once the commit has.
pub(crate) struct Keeping<'a> {
    log: OperationLog<'a>,
    stripes: Vec<StripeId>,
}

impl Drop for Keeping<'_> {
    fn drop(&mut self) {
        let position = self.log.delegations().look(DelegationCache::logged);
        for stripe in &self.stripes {
            self.log.kept().entry(*stripe).and_modify(|kept| kept.position = Some(position));
        }
        self.log.release_sent_stripes();
    }
}

impl<'a> OperationLog<'a> {
    fn kept(self) -> MutexGuard<'a, BTreeMap<StripeId, KeptStripe>> {
        self.delegations().kept_stripes.lock()
    }

    /// Keeps the stripes of a commit that is about to be logged. If too much is kept, it first sends the log.
    pub(crate) async fn keep(
        self,
        drives: &Stripes,
        stripes: Vec<(StripeId, StripePieces)>,
    ) -> Result<Keeping<'a>, ClientError> {
        let limit = self.shards.cluster.options().dirty_limit_bytes / PART_OF_DIRTY_LIMIT;
        if !stripes.is_empty() && self.delegations().kept_stripes.bytes() >= limit {
            self.send_in_background().boxed().await?;
        }
        let keeping = Keeping { log: self, stripes: stripes.iter().map(|(stripe, _)| *stripe).collect() };
        for (stripe, mut data) in stripes {
            let StripeLayout { geometry, chunk_bytes } = data.layout;
            let (recorder, entry) =
                (&self.shards.leases.recorder, Entry::StripePiece { stripe, geometry, chunk_bytes });
            let records = data.pieces.iter_mut().filter_map(|piece| recorder.add_with(&entry, piece)).collect();
            self.kept().insert(stripe, KeptStripe::new(data, drives, records));
        }
        Ok(keeping)
    }

    /// Takes over the next piece of a stripe that a killed client has kept. Only a stripe that the log does not name can
    /// lack pieces.
    pub(crate) fn inherit_piece(self, drives: &Stripes, (stripe, layout): (StripeId, StripeLayout), piece: Bytes) {
        let new = || KeptStripe::new(StripePieces { layout, pieces: Vec::new() }, drives, Vec::new());
        self.kept().entry(stripe).or_insert_with(new).data.pieces.push(piece);
    }

    /// Frees the stripes whose commits are acknowledged or lost.
    pub(super) fn release_sent_stripes(self) {
        let sent = self.delegations().look(DelegationCache::sent);
        self.kept().retain(|_, kept| kept.position.is_none_or(|position| position > sent));
    }

    /// Gives a batch's commits their newest receipts. Returns the operation that must end the batch, if it needs one.
    pub(crate) fn mark_rewritable<'b>(self, ops: impl Iterator<Item = &'b mut LoggedOp>) -> Option<LoggedOp> {
        let (kept, mut stripes, mut now) = (self.kept(), BTreeSet::new(), None);
        for logged in ops {
            let (MutateOp::Commit { receipts, .. } | MutateOp::CommitAll { receipts, .. }) = &mut logged.op else {
                continue;
            };
            let named: BTreeSet<StripeId> = receipts.iter().map(|receipt| receipt.stripe).collect();
            for (stripe, kept) in named.into_iter().filter_map(|stripe| Some((stripe, kept.get(&stripe)?))) {
                receipts.retain(|receipt| receipt.stripe != stripe || !kept.receipts.contains_key(&receipt.index));
                receipts.extend(kept.receipts.values().cloned());
                stripes.insert(stripe);
                now = Some(logged.now);
            }
        }
        let op = MutateOp::Rewritable { stripes: stripes.into_iter().collect() };
        Some(LoggedOp { now: now?, ino: None, cred: Cred::ROOT, op })
    }

    /// Writes a kept stripe to the drives that hold its slots now.
    pub(crate) async fn rewrite(self, stripe: StripeId) -> Result<(), ClientError> {
        let take = |kept: &mut KeptStripe| (kept.data.clone(), kept.drives.clone(), kept.attempts.take());
        let Some((data, drives, attempts)) = self.kept().get_mut(&stripe).map(take) else { return Ok(()) };
        tracing::info!(%stripe, "writing a stripe again, because its shard finds too few of its chunks");
        let mut attempts = match attempts {
            Some((ended, attempts)) if ended.elapsed() < self.shards.cluster.call_timeout() => attempts,
            _ => self.shards.cluster.retry_budget(),
        };
        attempts.pause(format!("the shard finds too few chunks of {stripe}")).await?;
        let receipts = loop {
            attempts.refresh(&self.shards.cluster).await;
            match drives.write_pieces(stripe, data.clone()).await {
                Ok(receipts) => break receipts,
                // The stripe cannot change its group, of which M hosts may be down. Their earlier receipts still count.
                Err(failure) if failure.receipts.len() >= data.layout.geometry.data.into() => break failure.receipts,
                Err(failure) => attempts.pause(&failure.error).await?,
            }
        };
        self.kept().entry(stripe).and_modify(|kept| {
            kept.receipts.extend(receipts.into_iter().map(|receipt| (receipt.index, receipt)));
            kept.attempts = Some((Instant::now(), attempts));
        });
        Ok(())
    }
}
