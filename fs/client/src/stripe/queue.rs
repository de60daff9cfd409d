//! The short path of small reads: loops that send them to each host in batches.
//!
//! A loop is one task that owns its reads, its peers and one timer, so a read costs no task, timer or lock. It makes one
//! attempt, at a hot drive that is up and on time. It returns every other read to its caller, and so it does after an
//! error or when a batch is late. The caller then takes the [general path](super::hedge), which hedges, rebuilds and
//! retries. A drive that was late stays there until it is on time, so that it holds back no other drive of its host.
//!
//! Reads fill the first loop before they use the next, because batches are larger in fewer loops. The first loop also
//! waits for the reads that have been submitted already, while the [`Plug`] is set.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::HedgePolicy;
use forebay_direct::{BufferPool, Plug};
use forebay_erasure::Piece;
use forebay_net::Peer;
use forebay_types::{DriveId, HostId, StripeId, limits};
use forebay_wire::chunk::{GETS_PER_BATCH, GetChunk};
use forebay_wire::level::Level;
use forebay_wire::map::{ClusterMap, DriveClass};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::batch;
use crate::Cluster;

/// The largest read that is queued. A full batch of them fits in one payload.
const SMALL_BYTES: usize = limits::PAYLOAD_MAX_BYTES / GETS_PER_BATCH;
/// This many small reads in flight are left to their callers, which spares a lone reader the switch to a loop's task.
const UNQUEUED: usize = 2;
/// The most loops of a client.
const LOOPS: usize = 16;
/// A loop with this many reads is passed over, unless it is the last.
const READS_PER_LOOP: usize = 128;
/// After this many reads were in flight, the next ones probably come together too, so even the first of them are queued.
const DEEP_READS: usize = 8;
/// The longest wait for the plug. Only a request that the kernel has withdrawn makes it that long.
const MAX_PLUGGED: Duration = Duration::from_millis(10);
/// A batch is late after this many hedge delays. It is slower than one read, and giving it up costs a request for each.
const LATE_DELAYS: u32 = 2;

/// The loops of a client. They end when this is dropped.
pub(super) struct GetQueues {
    cluster: Cluster,
    hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>,
    entrances: [Entrance; LOOPS],
    plug: Arc<Plug>,
    /// How many more reads are queued although they are alone.
    after_deep: AtomicUsize,
}

#[derive(Default)]
#[repr(align(128))]
struct Entrance {
    /// The small reads that have chosen this loop and have not ended, on either path.
    in_flight: AtomicUsize,
    /// The first read that is queued starts the loop.
    inbox: OnceLock<mpsc::UnboundedSender<Read>>,
}

/// The blocks of a read, or when the request that did not yield them was sent.
type Outcome = Result<Bytes, Instant>;

struct Read {
    stripe: StripeId,
    index: u8,
    first_block: u32,
    blocks: u32,
    /// Dropped if the read is not sent.
    caller: oneshot::Sender<Outcome>,
}

impl GetQueues {
    pub fn new(cluster: Cluster, hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>, plug: Arc<Plug>) -> Self {
        Self { cluster, hedge_policy, entrances: Default::default(), plug, after_deep: AtomicUsize::new(0) }
    }

    /// Queues a read, unless the caller should send it. It counts as in flight until the first value is dropped.
    pub fn offer(
        &self,
        stripe: StripeId,
        piece: &Piece,
    ) -> Option<(impl Sized + use<'_>, Option<oneshot::Receiver<Outcome>>)> {
        if piece.blocks.len() * limits::BLOCK_BYTES > SMALL_BYTES || self.cluster.level() < Level::FIVE {
            return None;
        }
        let has_room = |entrance: &Entrance| entrance.in_flight.load(Relaxed) < READS_PER_LOOP;
        let number = self.entrances.iter().position(has_room).unwrap_or(LOOPS - 1);
        let Entrance { in_flight, inbox } = &self.entrances[number];
        let others = in_flight.fetch_add(1, Relaxed);
        let counted = DropGuard::new(in_flight, |in_flight| {
            in_flight.fetch_sub(1, Relaxed);
        });
        if others == DEEP_READS {
            self.after_deep.store(UNQUEUED, Relaxed);
        }
        let follows_deep = || self.after_deep.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        if others < UNQUEUED && number == 0 && !follows_deep() {
            return Some((counted, None));
        }
        let inbox = inbox.get_or_init(|| {
            let (inbox, reads) = mpsc::unbounded_channel();
            let plug = if number == 0 { self.plug.clone() } else { Arc::default() };
            tokio::spawn(Loop::new(self.cluster.clone(), self.hedge_policy.clone()).run(reads, plug));
            inbox
        });
        let (caller, outcome) = oneshot::channel();
        let (index, first_block, blocks) = (piece.index, piece.blocks.start, piece.blocks.len() as u32);
        self.plug.add_read();
        // If the loop has ended with its runtime, this closes `outcome`.
        let _ = inbox.send(Read { stripe, index, first_block, blocks, caller });
        Some((counted, Some(outcome)))
    }
}

/// A read whose drive has been chosen.
struct Routed {
    get: GetChunk,
    caller: oneshot::Sender<Outcome>,
}

/// The reads for one host.
struct Queue {
    reads: Vec<Routed>,
    /// The shortest of theirs.
    hedge_delay: Duration,
}

/// A request in flight.
struct Batch {
    host: HostId,
    reads: Vec<Routed>,
    sent_at: Instant,
    late_at: Instant,
}

struct Loop {
    cluster: Cluster,
    hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>,
    map: Option<Arc<ClusterMap>>,
    /// Those of the map's hosts that have been used.
    peers: FxHashMap<HostId, Peer>,
    /// The drive, blocks and latency of reads that the hedge policy does not know yet.
    latencies: Vec<(DriveId, u32, Duration)>,
    /// By number. A batch that is late leaves this before its request has ended.
    batches: BTreeMap<u64, Batch>,
    next_number: u64,
    requests: FuturesUnordered<BoxFuture<'static, (u64, batch::Reply)>>,
}

fn of_hot_drives(hedge_policy: &[Mutex<HedgePolicy>; 2]) -> MutexGuard<'_, HedgePolicy> {
    hedge_policy[DriveClass::Hot as usize].lock().unwrap_or_else(PoisonError::into_inner)
}

impl Loop {
    fn new(cluster: Cluster, hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>) -> Self {
        let (peers, latencies, batches, requests) = Default::default();
        Self { cluster, hedge_policy, map: None, peers, latencies, batches, next_number: 0, requests }
    }

    async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Read>, plug: Arc<Plug>) {
        let (mut timer, mut reads, mut replies) = (pin!(tokio::time::sleep(Duration::ZERO)), Vec::new(), Vec::new());
        // While reads wait for the plug: its turn, and until when.
        let mut plugged: Option<(u64, Instant)> = None;
        loop {
            let released = poll_fn(|task| {
                plug.set_sender(task.waker());
                if plugged.is_some_and(|(turn, _)| !plug.is_in(turn)) { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::select! {
                biased;
                Some(reply) = self.requests.next() => replies.push(reply),
                () = released => {}
                // After a pause of the process, the connections' tasks may have the replies.
                () = &mut timer, if !self.batches.is_empty() || plugged.is_some() => tokio::task::yield_now().await,
                read = inbox.recv(), if plugged.is_none() => {
                    let Some(read) = read else { return };
                    reads.push(read);
                    if plug.add_read().is_none() {
                        // The tasks that are ready may add their reads.
                        tokio::task::yield_now().await;
                    }
                }
            }
            replies.extend(std::iter::from_fn(|| self.requests.next().now_or_never().flatten()));
            let now = Instant::now();
            self.deliver(&mut replies, now);
            for (_, late) in self.batches.extract_if(.., |_, batch| batch.late_at <= now) {
                self.peers.remove(&late.host);
                // A caller may have left.
                late.reads.into_iter().for_each(|read| drop(read.caller.send(Err(late.sent_at))));
            }
            plugged = match plugged {
                None if reads.is_empty() && inbox.is_empty() => None,
                None => plug.add_read().map(|turn| (turn, now + MAX_PLUGGED)),
                Some((_, until)) if until <= now => {
                    plug.release();
                    None
                }
                Some((turn, _)) => plugged.filter(|_| plug.is_in(turn)),
            };
            if plugged.is_none() {
                reads.extend(std::iter::from_fn(|| inbox.try_recv().ok()));
                let queues = self.route(&mut reads);
                self.send(queues, now);
            }
            // Setting a timer takes a lock of the runtime, so one that is too early is left to expire.
            if let Some(next) = self.batches.values().map(|batch| batch.late_at).chain(plugged.map(|it| it.1)).min()
                && !(now < timer.deadline() && timer.deadline() <= next)
            {
                timer.as_mut().reset(next);
            }
        }
    }

    /// Passes replies on to the callers, and keeps the latencies of the reads that they complete.
    fn deliver(&mut self, replies: &mut Vec<(u64, batch::Reply)>, now: Instant) {
        for (number, reply) in replies.drain(..) {
            let Some(Batch { host, reads, sent_at, .. }) = self.batches.remove(&number) else { continue };
            let found = reply.unwrap_or_else(|_| {
                // The host may have been redirected.
                self.peers.remove(&host);
                Arc::default()
            });
            for (index, Routed { get, caller }) in reads.into_iter().enumerate() {
                let blocks = found.get(index).and_then(Option::as_ref).map(detached);
                self.latencies.extend(blocks.is_some().then_some((get.drive, get.blocks, now - sent_at)));
                let _ = caller.send(blocks.ok_or(sent_at));
            }
        }
    }

    /// Sorts reads by host, and drops those that are not for the short path. The hedge policy learns the latencies first.
    fn route(&mut self, reads: &mut Vec<Read>) -> BTreeMap<HostId, Queue> {
        let mut queues = BTreeMap::new();
        // The whole node shares the policy's lock, so latencies alone take it only when no more are to come.
        if reads.is_empty() && (self.latencies.is_empty() || !self.batches.is_empty()) {
            return queues;
        }
        if self.map.as_ref().is_none_or(|map| map.epoch < self.cluster.epoch()) {
            self.map = self.cluster.known_map();
            self.peers.clear();
        }
        let mut policy = of_hot_drives(&self.hedge_policy);
        self.latencies.drain(..).for_each(|(drive, blocks, time)| policy.took(drive, blocks, time.as_nanos() as u64));
        for Read { stripe, index, first_block, blocks, caller } in reads.drain(..) {
            let Some((host, drive)) = self.map.as_ref().and_then(|map| source(map, stripe, index)) else { continue };
            let Some(hedge_delay) = policy.begin_if_on_time(drive, blocks).map(Duration::from_nanos) else { continue };
            let queue = queues.entry(host).or_insert(Queue { reads: Vec::new(), hedge_delay });
            queue.hedge_delay = queue.hedge_delay.min(hedge_delay);
            queue.reads.push(Routed { get: GetChunk { drive, stripe, index, first_block, blocks }, caller });
        }
        queues
    }

    fn send(&mut self, queues: BTreeMap<HostId, Queue>, now: Instant) {
        let Some(map) = &self.map else { return };
        for (host, Queue { mut reads, hedge_delay }) in queues {
            let Some(peer) = self.peers.get(&host).cloned().or_else(|| self.cluster.host(map, host)) else { continue };
            self.peers.entry(host).or_insert_with(|| peer.clone());
            reads.sort_by_key(|read| read.get.drive);
            while !reads.is_empty() {
                let rest = reads.split_off(reads.len().min(GETS_PER_BATCH));
                let reads = std::mem::replace(&mut reads, rest);
                let gets = reads.iter().map(|read| read.get.clone()).collect();
                let (cluster, peer, number) = (self.cluster.clone(), peer.clone(), self.next_number);
                self.requests.push(async move { (number, batch::send(&cluster, &peer, gets).await) }.boxed());
                self.batches
                    .insert(number, Batch { host, reads, sent_at: now, late_at: now + hedge_delay * LATE_DELAYS });
                self.next_number += 1;
            }
        }
    }
}

/// The drive of a chunk, if that may be in a batch. A batch waits for its slowest read, and the new drive of a moving slot
/// often lacks the chunk.
fn source(map: &ClusterMap, stripe: StripeId, index: u8) -> Option<(HostId, DriveId)> {
    let group = map.group(stripe.pg()).filter(|group| group.class() == DriveClass::Hot)?;
    let drive = group.holders(index).next().filter(|drive| group.moving(index).is_none() && map.drive_is_up(*drive))?;
    Some((map.drive(drive)?.host, drive))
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
