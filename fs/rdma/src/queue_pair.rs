//! A reliable connection that exchanges messages and moves payloads.
//!
//! Messages go through a fixed area of the pool: [`CREDITS`] receive slots and as many send slots. A received message
//! is copied out and its receive is posted again before the caller sees it, so no reply can overtake that receive.

use std::collections::{HashMap, VecDeque};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use forebay_direct::{BufferPool, PoolBuffer};
use forebay_wire::frame::rdma::{CREDITS, MESSAGE_BYTES, Remote};
use tokio::io::unix::AsyncFd;

use crate::PrivateData;
use crate::adapter::{Access, Adapter, Domain};
use crate::endpoint::{Endpoint, unwatched, watch};
use crate::error::{VerbsError, checked};
use crate::table::{Completion, Operation, Work};

/// Size of a queue pair's message area.
const AREA_BYTES: usize = 2 * CREDITS * MESSAGE_BYTES;
/// Each send slot may have a WRITE before its SEND, and each request a READ.
const SEND_QUEUE_DEPTH: usize = 3 * CREDITS;

/// Most queue pairs of an adapter. Message areas get half of the pool at most: the rest is for payloads.
pub(crate) fn most_pairs(access: Access) -> usize {
    access.pool().stats().capacity_bytes as usize / 2 / AREA_BYTES
}

/// Something that a queue pair has finished.
#[derive(Debug)]
pub enum Completed {
    /// A message has arrived.
    Received(Bytes),
    /// The [`QueuePair::read`] with this tag has fetched its bytes.
    Read(u64, Bytes),
    /// The [`QueuePair::send`] with this tag has reached the peer.
    Sent(u64),
}

/// Registered memory for the peer to write into. It must outlive the peer's right to do so.
#[derive(Debug)]
pub struct Target(PoolBuffer);

impl Target {
    /// The first `len` bytes, once the peer has reported writing them.
    ///
    /// # Panics
    /// The target is smaller.
    pub fn into_bytes(mut self, len: usize) -> Bytes {
        self.0.advance(len);
        self.0.freeze()
    }
}

/// A message that waits for a send slot.
struct Outgoing {
    tag: u64,
    message: Vec<u8>,
    write: Option<(Bytes, Remote)>,
}

/// Work on the send queue, with the memory that it uses.
enum Posted {
    Read { tag: u64, into: Target, len: usize },
    Send { tag: u64, slot: usize, _payload: Option<Bytes> },
}

/// A connected queue pair with its own completion queue. After any error it is of no further use.
pub struct QueuePair {
    /// Absent once it is destroyed.
    open: Option<(AsyncFd<RawFd>, Endpoint)>,
    /// Absent, and leaked, if the queue pair could not be destroyed.
    area: Option<PoolBuffer>,
    /// By work request id. Ids below [`CREDITS`] are those of the receive slots.
    posted: HashMap<u64, Posted>,
    next_id: u64,
    free_slots: Vec<usize>,
    backlog: VecDeque<Outgoing>,
    armed: bool,
    domain: Arc<Domain>,
    adapter: Arc<Adapter>,
}

impl QueuePair {
    /// Creates the queues on a resolved or requested endpoint, posts the receives, and connects or accepts.
    pub(crate) fn connect(
        adapter: &Arc<Adapter>,
        endpoint: Endpoint,
        access: Access,
        private_data: &PrivateData,
    ) -> Result<Self, VerbsError> {
        let area =
            take(access.pool(), AREA_BYTES).filter(|_| adapter.pairs.load(Ordering::Relaxed) < most_pairs(access));
        let area = Some(area.ok_or(VerbsError::PoolFull)?);
        let domain = adapter.domain(endpoint.id.info().device, access)?;
        let (table, handle) = (adapter.table, endpoint.id.handle);
        // SAFETY: the endpoint is bound to the domain's device and has no queues yet.
        let created = unsafe { (table.create_queues)(handle, domain.handle, SEND_QUEUE_DEPTH as u32, CREDITS as u32) };
        checked("create a queue pair", created)?;
        // SAFETY: `destroy` drops it before it closes the endpoint.
        let completions = unsafe { watch(endpoint.id.info().completion_fd) }?;
        adapter.pairs.fetch_add(1, Ordering::Relaxed);
        let mut pair = Self {
            open: Some((completions, endpoint)),
            area,
            posted: HashMap::new(),
            next_id: CREDITS as u64,
            free_slots: (CREDITS..2 * CREDITS).collect(),
            backlog: VecDeque::new(),
            armed: false,
            domain,
            adapter: adapter.clone(),
        };
        (0..CREDITS).try_for_each(|slot| pair.post_receive(slot))?;
        // SAFETY: the handle is open, and the call copies the private data.
        checked("connect over RDMA", unsafe { (table.connect)(handle, private_data) })?;
        Ok(pair)
    }

    pub(crate) fn endpoint(&mut self) -> &mut Endpoint {
        &mut self.open.as_mut().expect("not used after destroy").1
    }

    /// The same bytes in registered memory, copied only if they are elsewhere, and their address for the peer. Returns
    /// `None` if the pool has no room for the copy.
    pub fn registered(&self, data: Bytes) -> Option<(Bytes, Remote)> {
        let pool = self.domain.access.pool();
        let data = if pool.contains(&data) {
            data
        } else {
            let mut copy = take(pool, data.len())?;
            copy.extend_from_slice(&data);
            BufferPool::global().count_copy(data.len());
            self.adapter.counts.copied_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
            copy.freeze()
        };
        let remote = self.remote(&data);
        Some((data, remote))
    }

    /// `len` bytes for the peer to write into, and their address. Returns `None` if the pool has no room.
    pub fn target(&self, len: usize) -> Option<(Target, Remote)> {
        let mut buffer = take(self.domain.access.pool(), len)?;
        let remote = self.remote(buffer.unfilled());
        Some((Target(buffer), remote))
    }

    fn remote(&self, memory: &[u8]) -> Remote {
        let address = memory.as_ptr().expose_provenance() as u64;
        Remote { address, len: memory.len() as u32, key: self.domain.region.remote_key }
    }

    /// Starts to fetch the peer's memory. Returns false, and does nothing, if the pool has no room.
    pub fn read(&mut self, tag: u64, from: Remote) -> Result<bool, VerbsError> {
        let Some((into, local)) = self.target(from.len as usize) else { return Ok(false) };
        let work = self.work(Operation::Read, local, Some(from));
        self.post(&mut [work], Posted::Read { tag, into, len: from.len as usize })?;
        Ok(true)
    }

    /// Sends a message, after writing [registered](Self::registered) bytes to the peer's memory if `write` is given.
    ///
    /// # Panics
    /// The message is longer than [`MESSAGE_BYTES`].
    pub fn send(&mut self, tag: u64, message: Vec<u8>, write: Option<(Bytes, Remote)>) -> Result<(), VerbsError> {
        self.backlog.push_back(Outgoing { tag, message, write });
        self.send_backlog()
    }

    /// A reply can arrive before the completion of its request, so a credit does not guarantee a free send slot.
    fn send_backlog(&mut self) -> Result<(), VerbsError> {
        while let Some(&slot) = self.free_slots.last()
            && let Some(Outgoing { tag, message, write }) = self.backlog.pop_front()
        {
            self.free_slots.pop();
            self.slot(slot)[..message.len()].copy_from_slice(&message);
            let local = Remote { len: message.len() as u32, ..self.slot_address(slot) };
            let send = self.work(Operation::Send, local, None);
            match write {
                Some((data, to)) => {
                    let write = self.work(Operation::Write, self.remote(&data), Some(to));
                    self.post(&mut [write, send], Posted::Send { tag, slot, _payload: Some(data) })?;
                }
                None => self.post(&mut [send], Posted::Send { tag, slot, _payload: None })?,
            }
        }
        Ok(())
    }

    fn slot(&mut self, slot: usize) -> &mut [u8] {
        &mut self.area.as_mut().expect("not used after destroy").unfilled()[slot * MESSAGE_BYTES..][..MESSAGE_BYTES]
    }

    fn slot_address(&mut self, slot: usize) -> Remote {
        let address = self.slot(slot).as_mut_ptr().expose_provenance() as u64;
        Remote { address, len: MESSAGE_BYTES as u32, key: 0 }
    }

    fn work(&self, operation: Operation, local: Remote, remote: Option<Remote>) -> Work {
        let (remote_address, remote_key) = remote.map_or((0, 0), |remote| (remote.address, remote.key));
        let (local_address, local_key) = (local.address, self.domain.region.local_key);
        Work { id: 0, operation, len: local.len, local_address, remote_address, local_key, remote_key }
    }

    fn post(&mut self, chain: &mut [Work], posted: Posted) -> Result<(), VerbsError> {
        let id = self.next_id;
        self.next_id += 1;
        chain.iter_mut().for_each(|work| work.id = id);
        // Kept even if the post fails, because the device may have taken the first part of the chain.
        self.posted.insert(id, posted);
        self.adapter.counts.posts.fetch_add(1, Ordering::Relaxed);
        let handle = self.endpoint().id.handle;
        // SAFETY: `posted` and `area` keep the local memory until the completion or the end of the queue pair.
        checked("post RDMA work", unsafe { (self.adapter.table.post_send)(handle, chain.as_ptr(), chain.len()) })?;
        Ok(())
    }

    fn post_receive(&mut self, slot: usize) -> Result<(), VerbsError> {
        let local = self.slot_address(slot);
        let work = Work { id: slot as u64, ..self.work(Operation::Send, local, None) };
        let handle = self.endpoint().id.handle;
        // SAFETY: the slot is not read until its completion, and `area` outlives the queue pair.
        checked("post an RDMA receive", unsafe { (self.adapter.table.post_receive)(handle, &work) }).map(drop)
    }

    /// Takes the next completion, or the event that has ended the connection.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Completed, VerbsError>> {
        // Events come first: a removed device may still be completing work.
        while self.endpoint().poll_event(context)?.is_ready() {}
        let (table, handle) = (self.adapter.table, self.endpoint().id.handle);
        loop {
            let mut done = Completion::default();
            // SAFETY: the endpoint has queues and the pointer is writable.
            if checked("poll for RDMA completions", unsafe { (table.poll)(handle, &mut done) })? == 1 {
                return Poll::Ready(self.complete(done));
            }
            if self.armed {
                let (completions, _) = self.open.as_ref().expect("not used after destroy");
                ready!(completions.poll_read_ready(context)).map_err(unwatched)?.clear_ready();
            }
            // A completion from before this call sends no notification, so the loop polls once more.
            // SAFETY: the endpoint has queues.
            checked("wait for RDMA completions", unsafe { (table.arm)(handle) })?;
            self.armed = true;
        }
    }

    fn complete(&mut self, done: Completion) -> Result<Completed, VerbsError> {
        if done.status != 0 {
            return Err(VerbsError::Transfer(done.status));
        }
        if done.id < CREDITS as u64 {
            let slot = done.id as usize;
            let message = Bytes::copy_from_slice(&self.slot(slot)[..MESSAGE_BYTES.min(done.len as usize)]);
            self.post_receive(slot)?;
            return Ok(Completed::Received(message));
        }
        match self.posted.remove(&done.id) {
            Some(Posted::Read { tag, into, len }) => Ok(Completed::Read(tag, into.into_bytes(len))),
            Some(Posted::Send { tag, slot, .. }) => {
                self.free_slots.push(slot);
                self.send_backlog()?;
                Ok(Completed::Sent(tag))
            }
            None => {
                let source = std::io::Error::other("the device completed work that was never posted");
                Err(VerbsError::Call { what: "poll for RDMA completions", source })
            }
        }
    }

    /// Disconnects and destroys the queue pair. After true, the peer cannot reach this process's memory through it any
    /// more. After false, memory that was named to the peer must never be used again.
    pub fn destroy(&mut self) -> bool {
        let Some((completions, endpoint)) = self.open.take() else { return self.area.is_some() };
        drop(completions);
        self.adapter.pairs.fetch_sub(1, Ordering::Relaxed);
        let destroyed = endpoint.close();
        if !destroyed {
            std::mem::forget((self.area.take(), std::mem::take(&mut self.posted), self.domain.clone()));
        }
        destroyed
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        self.destroy();
    }
}

/// A buffer in the pool proper: the pool's fallback, the heap, is not registered.
fn take(pool: &BufferPool, len: usize) -> Option<PoolBuffer> {
    let mut buffer = pool.take(len);
    pool.contains(buffer.unfilled()).then_some(buffer)
}
