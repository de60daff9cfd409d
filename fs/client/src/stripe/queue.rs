//! Sends concurrent small reads to a host in one request.
//!
//! The first read in a queue starts a task, which runs after the tasks that are ready and sends all that are queued by
//! then. Nothing waits for a batch to fill, so batches are large only while reads arrive faster than they are sent. As
//! with [read-ahead's batches](super::batch), blocks that a batch does not yield are requested by themselves.
//!
//! One timer stands for the hedge delays of a batch. If a batch for several drives is late, it is sent again as one for
//! each drive. A drive that is late then gets separate batches until it is on time, so that it holds back no other.

use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_types::{DriveId, HostId, limits};
use forebay_wire::chunk::{GETS_PER_BATCH, GetChunk};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};

use super::batch;
use crate::Cluster;

/// The largest read that is queued. A full batch of them fits in one payload.
const SMALL_BYTES: usize = limits::PAYLOAD_MAX_BYTES / GETS_PER_BATCH;
/// This many small reads in flight are sent at once, which spares a lone reader the switch to a queue's task.
const UNQUEUED: usize = 2;
/// Hosts whose ids differ by a multiple of this share a queue.
const QUEUES: usize = 64;

/// The queues of a client.
pub(super) struct GetQueues {
    cluster: Cluster,
    /// The small reads that have begun and not ended.
    in_flight: AtomicUsize,
    queues: [Mutex<Queue>; QUEUES],
}

#[derive(Default)]
struct Queue {
    /// Its task closes this when it sends.
    open: Option<mpsc::UnboundedSender<QueuedGet>>,
    /// The drives whose last separate batch was late.
    late: BTreeSet<DriveId>,
}

struct QueuedGet {
    host: HostId,
    get: GetChunk,
    hedge_delay: Duration,
    /// Whether it shares no batch with other drives.
    is_separate: bool,
    blocks: oneshot::Sender<Result<Bytes, String>>,
    late: Option<oneshot::Sender<()>>,
}

/// The blocks of a queued read, or why its host has not replied. Closed if the batch does not yield them.
pub(super) type Blocks = oneshot::Receiver<Result<Bytes, String>>;
/// Signals that the hedge delay of a queued read has passed. Closed if its batch has ended before that.
pub(super) type Late = oneshot::Receiver<()>;

impl GetQueues {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, in_flight: AtomicUsize::new(0), queues: std::array::from_fn(|_| Mutex::default()) }
    }

    fn queue(&self, host: HostId) -> MutexGuard<'_, Queue> {
        self.queues[host.0 as usize % QUEUES].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a read, unless the caller should send it. It counts as in flight until the first value is dropped.
    pub fn offer(
        self: &Arc<Self>,
        host: HostId,
        get: GetChunk,
        hedge_delay: Duration,
    ) -> (Option<impl Sized>, Option<(Blocks, Late)>) {
        if get.bytes() > SMALL_BYTES || self.cluster.level() < Level::FIVE {
            return (None, None);
        }
        let others = self.in_flight.fetch_add(1, Relaxed);
        let counted = DropGuard::new(&self.in_flight, |in_flight| {
            in_flight.fetch_sub(1, Relaxed);
        });
        if others < UNQUEUED {
            return (Some(counted), None);
        }
        let ((blocks, awaited), (late, is_late)) = (oneshot::channel(), oneshot::channel());
        let mut queue = self.queue(host);
        let is_separate = queue.late.contains(&get.drive);
        let read = QueuedGet { host, get, hedge_delay, is_separate, blocks, late: Some(late) };
        let refused = match &queue.open {
            Some(open) => open.send(read).err().map(|closed| closed.0),
            None => Some(read),
        };
        if let Some(first) = refused {
            let (open, others) = mpsc::unbounded_channel();
            queue.open = Some(open);
            drop(queue);
            tokio::spawn(self.clone().send_queued(first, others));
        }
        (Some(counted), Some((awaited, is_late)))
    }

    async fn send_queued(self: Arc<Self>, first: QueuedGet, mut others: mpsc::UnboundedReceiver<QueuedGet>) {
        tokio::task::yield_now().await;
        others.close();
        let mut reads = vec![first];
        while others.recv_many(&mut reads, usize::MAX).await > 0 {}
        let Some(map) = self.cluster.known_map() else { return };
        let (this, map) = (&*self, &*map);
        join_all(batches(reads).into_iter().map(|batch| async move {
            let again = this.send(map, batch).await;
            join_all(batches(again).into_iter().map(|batch| this.send(map, batch))).await;
        }))
        .await;
    }

    /// Sends a batch and passes the reply on. Returns the reads that are to be sent again, separately.
    async fn send(&self, map: &ClusterMap, mut reads: Vec<QueuedGet>) -> Vec<QueuedGet> {
        let (host, drive, is_separate) = (reads[0].host, reads[0].get.drive, reads[0].is_separate);
        let hedge_delay = reads.iter().map(|read| read.hedge_delay).min().unwrap_or_default();
        let gets = reads.iter().map(|read| read.get.clone()).collect();
        let mut sent = pin!(batch::send(&self.cluster, map, gets));
        let reply = match tokio::time::timeout(hedge_delay, &mut sent).await {
            Ok(reply) => {
                if is_separate {
                    self.queue(host).late.remove(&drive);
                }
                reply
            }
            Err(_) if reads.iter().any(|read| read.get.drive != drive) => {
                reads.iter_mut().for_each(|read| read.is_separate = true);
                return reads;
            }
            Err(_) => {
                self.queue(host).late.insert(drive);
                for late in reads.iter_mut().filter_map(|read| read.late.take()) {
                    // The reader may have left.
                    let _ = late.send(());
                }
                tokio::select! {
                    biased;
                    reply = sent => reply,
                    _ = join_all(reads.iter_mut().map(|read| read.blocks.closed())) => return Vec::new(),
                }
            }
        };
        for (index, read) in reads.into_iter().enumerate() {
            let found = reply.as_ref().map(|all| all.get(index)?.as_ref().map(detached)).map_err(String::clone);
            if let Some(found) = found.transpose() {
                let _ = read.blocks.send(found);
            }
        }
        Vec::new()
    }
}

/// Groups reads by host, with those of a drive together.
fn batches(mut reads: Vec<QueuedGet>) -> Vec<Vec<QueuedGet>> {
    let target = |read: &QueuedGet| (read.host, read.is_separate.then_some(read.get.drive));
    reads.sort_by_key(|read| (target(read), read.get.drive));
    let mut batches: Vec<Vec<QueuedGet>> = Vec::new();
    for read in reads {
        match batches.last_mut() {
            Some(last) if last.len() < GETS_PER_BATCH && target(&last[0]) == target(&read) => last.push(read),
            _ => batches.push(vec![read]),
        }
    }
    batches
}

/// Blocks that a cache can keep without the rest of their reply. Caches copy only what is in the pool.
fn detached(blocks: &Bytes) -> Bytes {
    let pool = BufferPool::global();
    if pool.contains(blocks) {
        return blocks.clone();
    }
    pool.count_copy(blocks.len());
    Bytes::copy_from_slice(blocks)
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
