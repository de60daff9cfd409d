//! Sends Raft messages to other hosts. The messages for one host from one driver iteration are batched into a frame.
//!
//! Most frames are one-way, since a reply would cost as much as the message, and the driver thread sends them itself to
//! avoid waking a task. Periodically a frame requests a reply, as a probe of the host's liveness and latency. A task
//! per host sends the probes, large frames, and any frames queued behind them. Messages are dropped if the queue is
//! full or a probe fails, because Raft resends what it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_net::{call_raft, send_raft};
use forebay_types::{HostId, ShardId};
use forebay_wire::raft::{RaftBody, RaftMessage, RaftReply, RaftRequest};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::driver::Work;
use super::pulse::LatencyStats;
use crate::cluster::peers::SharedMap;

/// Maximum frames queued per host.
const QUEUE: usize = 256;
/// Limits of a frame, in messages and in bytes of entries.
const FRAME_MESSAGES: usize = 256;
const FRAME_BYTES: usize = 2 << 20;
/// The largest frame that the driver thread sends itself.
const SMALL_BYTES: usize = 64 << 10;
/// Timeout of a probe.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// If a host has not replied for this long, it gets no one-way frames until a probe succeeds.
const SILENCE_LIMIT: Duration = Duration::from_millis(500);

/// The shared handles needed to send frames.
#[derive(Clone)]
pub(super) struct Sender {
    pub map: SharedMap,
    pub client: Cluster,
    pub back: mpsc::WeakSender<Work>,
    pub pulse: Arc<LatencyStats>,
    pub runtime: Handle,
}

/// The time of a host's last reply.
#[derive(Clone, Default)]
struct LastReply(Arc<Mutex<Option<Instant>>>);

impl LastReply {
    fn within(&self, time: Duration) -> bool {
        let at = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        at.is_some_and(|at| Instant::now() < at + time)
    }

    fn set(&self, at: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = at;
    }
}

/// A batch of messages for one host.
struct Frame {
    messages: Vec<RaftMessage>,
    bytes: usize,
}

/// The send state for one host.
struct PeerQueue {
    /// Frames accumulated in this iteration.
    gathered: Vec<Frame>,
    /// The queue of the host's send task.
    queue: mpsc::Sender<Frame>,
    heard: LastReply,
    /// When a frame was last queued for the send task.
    asked: Option<Instant>,
}

impl PeerQueue {
    fn has_room(&self) -> bool {
        self.gathered.len() < self.queue.capacity()
    }

    fn add(&mut self, message: RaftMessage) {
        let bytes = size(&message);
        let fits = |frame: &&mut Frame| frame.messages.len() < FRAME_MESSAGES && frame.bytes + bytes <= FRAME_BYTES;
        match self.gathered.last_mut().filter(fits) {
            Some(frame) => {
                frame.messages.push(message);
                frame.bytes += bytes;
            }
            None => self.gathered.push(Frame { messages: vec![message], bytes }),
        }
    }

    /// Whether the driver may send a frame directly: no probe is due, nothing is queued ahead of it, it is small, and
    /// the host replied recently.
    fn is_quick(&self, frame: &Frame) -> bool {
        let to_be_asked = self.asked.is_none_or(|at| Instant::now() >= at + PROBE_INTERVAL);
        let idle = self.queue.capacity() == self.queue.max_capacity();
        !to_be_asked && idle && frame.bytes <= SMALL_BYTES && self.heard.within(SILENCE_LIMIT)
    }
}

/// Sends messages to other replicas' hosts.
pub(super) struct Transport {
    sender: Sender,
    ways: BTreeMap<HostId, PeerQueue>,
}

impl Transport {
    pub fn new(sender: Sender) -> Self {
        Self { sender, ways: BTreeMap::new() }
    }

    /// Queues a message for the next [`Self::flush`]. Drops it and returns `false` if the host's queue is full.
    pub fn send(&mut self, message: RaftMessage) -> bool {
        let to = message.to;
        let way = self.ways.entry(to).or_insert_with(|| {
            let (queue, waiting) = mpsc::channel(QUEUE);
            let heard = LastReply::default();
            self.sender.runtime.spawn(self.sender.clone().send_all(to, waiting, heard.clone()));
            PeerQueue { gathered: Vec::new(), queue, heard, asked: None }
        });
        let room = way.has_room();
        if room {
            way.add(message);
        }
        room
    }

    /// Sends the accumulated frames.
    pub fn flush(&mut self) {
        for (to, way) in &mut self.ways {
            for mut frame in std::mem::take(&mut way.gathered) {
                if way.is_quick(&frame) && self.sender.tell(*to, &mut frame) {
                    continue;
                }
                way.asked = Some(Instant::now());
                // There was capacity when the messages were accepted, and the queue has no other producer.
                let _ = way.queue.try_send(frame);
            }
        }
    }
}

fn size(message: &RaftMessage) -> usize {
    let RaftBody::Append { entries, .. } = &message.body else { return 64 };
    let data = entries.iter().map(|entry| match &entry.data {
        forebay_wire::raft::RaftData::Shard(data) => data.len() + 32,
        _ => 32,
    });
    64 + data.sum::<usize>()
}

impl Sender {
    /// The send task for one host. Ends when the queue's sender is dropped.
    async fn send_all(self, to: HostId, mut waiting: mpsc::Receiver<Frame>, heard: LastReply) {
        while let Some(frame) = waiting.recv().await {
            let shards: BTreeSet<ShardId> = frame.messages.iter().map(|message| message.shard).collect();
            if !self.deliver(to, frame, &heard).await {
                let Some(back) = self.back.upgrade() else { return };
                // Fails only during shutdown, when the report no longer matters.
                let _ = back.send(Work::Unreachable { host: to, shards }).await;
            }
        }
    }

    /// Sends a frame one-way without blocking, and takes its messages. If that is not possible now, leaves them in the
    /// frame and returns `false`.
    fn tell(&self, to: HostId, frame: &mut Frame) -> bool {
        let Some(address) = self.map.get().host(to).map(|host| host.address.clone()) else { return false };
        let request = RaftRequest::Messages(std::mem::take(&mut frame.messages));
        let told = send_raft(&self.client.peer(&address), &request);
        if let (false, RaftRequest::Messages(messages)) = (told, request) {
            frame.messages = messages;
        }
        told
    }

    async fn deliver(&self, to: HostId, mut frame: Frame, heard: &LastReply) -> bool {
        if heard.within(PROBE_INTERVAL) && self.tell(to, &mut frame) {
            return true;
        }
        let Some(address) = self.map.get().host(to).map(|host| host.address.clone()) else { return false };
        let (since, request) = (Instant::now(), RaftRequest::Messages(frame.messages));
        let answer = call_raft(&self.client.peer(&address), &request, TIMEOUT).await;
        heard.set(answer.is_ok().then(Instant::now));
        let took = since.elapsed();
        match answer {
            Ok(_) => self.pulse.answered(to, took),
            Err(_) => self.pulse.unanswered(to, (took >= TIMEOUT).then_some(took)),
        }
        match answer {
            Ok(RaftReply::Taken) => true,
            Ok(other) => {
                tracing::debug!(host = %to, ?other, "raft messages rejected");
                false
            }
            Err(error) => {
                tracing::debug!(host = %to, %error, "raft messages not delivered");
                false
            }
        }
    }
}
