//! What follows a commit: the pins to drop and the hints to publish, which go to the shards in batches.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_direct::Record;
use forebay_types::{ShardId, StripeId};
use forebay_wire::meta::dedup::{BLOCKS_PER_MESSAGE, DedupOp, Hint, PINS_PER_MESSAGE};
use futures::future::join_all;
use tokio::sync::Notify;

use super::{Author, PATIENCE, mutate};
use crate::cluster::RetryBudget;
use crate::shard::Shards;

/// How long the outbox gathers before it sends.
const BATCH_WINDOW: Duration = Duration::from_millis(500);
/// Further hints for one shard are dropped.
const MAX_HINTS_PER_SHARD: usize = 4096;
/// The savings of further authors are not attributed.
const MAX_AUTHORS: usize = 4096;

/// What one shard has not been sent yet.
#[derive(Default)]
struct Unsent {
    pins: Vec<(StripeId, u64)>,
    /// The journal's records of the pins.
    records: Vec<Record>,
    saved_bytes: u64,
    hints: Vec<Hint>,
}

#[derive(Default)]
pub(super) struct Outbox {
    unsent: Mutex<BTreeMap<ShardId, Unsent>>,
    /// The saved bytes that have not been collected.
    by_author: Mutex<HashMap<Author, u64>>,
    added: Notify,
    /// Held while a batch is in flight.
    sending: tokio::sync::Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The pins of one request. Dropping this queues their release.
pub(super) struct Pins {
    pub outbox: Arc<Outbox>,
    pub shard: ShardId,
    pub number: u64,
    pub stripes: Vec<StripeId>,
    pub record: Option<Record>,
}

impl Drop for Pins {
    fn drop(&mut self) {
        if !self.stripes.is_empty() {
            self.outbox.unpin(self.shard, self.stripes.iter().map(|it| (*it, self.number)), self.record.take());
        }
    }
}

impl Outbox {
    fn add(&self, shard: ShardId, change: impl FnOnce(&mut Unsent)) {
        change(lock(&self.unsent).entry(shard).or_default());
        self.added.notify_one();
    }

    pub fn unpin(
        &self,
        shard: ShardId,
        pins: impl IntoIterator<Item = (StripeId, u64)>,
        records: impl IntoIterator<Item = Record>,
    ) {
        self.add(shard, |unsent| {
            unsent.pins.extend(pins);
            unsent.records.extend(records);
        });
    }

    pub fn publish(&self, shard: ShardId, hint: Hint) {
        self.add(shard, |unsent| unsent.hints.extend((unsent.hints.len() < MAX_HINTS_PER_SHARD).then_some(hint)));
    }

    /// Counts bytes that were committed in a shard without being written.
    pub fn count_saved(&self, shard: ShardId, author: Option<Author>, bytes: u64) {
        self.add(shard, |unsent| unsent.saved_bytes += bytes);
        let mut by_author = lock(&self.by_author);
        if let Some(author) = author.filter(|author| by_author.len() < MAX_AUTHORS || by_author.contains_key(author)) {
            *by_author.entry(author).or_default() += bytes;
        }
    }

    pub fn take_saved(&self) -> Vec<(Author, u64)> {
        lock(&self.by_author).drain().collect()
    }

    /// Sends batches until the future is dropped.
    pub async fn run(self: Arc<Self>, shards: Shards) {
        loop {
            self.added.notified().await;
            // More commits are likely to follow, and each message costs a log entry.
            tokio::time::sleep(BATCH_WINDOW).await;
            self.send(&shards).await;
        }
    }

    /// Sends what has been queued. Pins that cannot be dropped now stay queued.
    pub async fn send(&self, shards: &Shards) {
        let _one_at_a_time = self.sending.lock().await;
        let batch = std::mem::take(&mut *lock(&self.unsent));
        // A commit that is still in the operation log needs its pins.
        if !batch.is_empty() && shards.log().send_in_background().await.is_err() {
            for (shard, Unsent { pins, records, saved_bytes, hints }) in batch {
                self.unpin(shard, pins, records);
                self.count_saved(shard, None, saved_bytes);
                hints.into_iter().for_each(|hint| self.publish(shard, hint));
            }
            return;
        }
        join_all(batch.into_iter().map(|(shard, unsent)| self.send_to(shards, shard, unsent))).await;
    }

    async fn send_to(&self, shards: &Shards, shard: ShardId, unsent: Unsent) {
        let Unsent { mut pins, records, mut saved_bytes, hints } = unsent;
        while !pins.is_empty() || saved_bytes > 0 {
            let some = pins.split_off(pins.len().saturating_sub(PINS_PER_MESSAGE));
            // A failed request may have been applied, so its bytes are not sent again.
            let op = DedupOp::Unpin { pins: some.clone(), saved_bytes: std::mem::take(&mut saved_bytes) };
            if let Err(error) = mutate(shards, shard, op, RetryBudget::new(shards.cluster.options().timeout)).await {
                tracing::debug!(%shard, %error, "cannot drop pins");
                if shards.session.check().is_ok() {
                    self.unpin(shard, pins.into_iter().chain(some), records);
                }
                break;
            }
        }
        for some in hints.chunks(BLOCKS_PER_MESSAGE) {
            let published = mutate(shards, shard, DedupOp::Publish(some.to_vec()), RetryBudget::new(PATIENCE * 2));
            if let Err(error) = published.await {
                return tracing::debug!(%shard, %error, "cannot publish hints");
            }
        }
    }
}
