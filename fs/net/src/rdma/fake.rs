//! A fabric in memory that delays, fails and writes late.
//!
//! As on a real one, work is carried out in order, a queue pair that has reported an error stays reachable until it is
//! destroyed, a wrong key breaks the connection, and nothing stops a write into memory that has been reused. What a
//! device would refuse or silently corrupt is also recorded as a violation.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use forebay_rdma::{Completed, PrivateData, VerbsError};
use forebay_wire::frame::rdma::{CREDITS, MESSAGE_BYTES, Remote};
use tokio::sync::{mpsc, oneshot, watch};

use super::fabric::{ConnectRequest, Fabric, Listener, QueuePair, Target};
use super::lock;

const KEY: u32 = 0x77;

/// One network. Clones are the same network.
#[derive(Clone)]
pub(super) struct Fake {
    pub state: Arc<Mutex<State>>,
    /// While true, RDMA READs and WRITEs wait, and so does all work behind them.
    pub stalled: watch::Sender<bool>,
}

#[derive(Default)]
pub(super) struct State {
    pub seed: u64,
    /// Of 1000 work requests, how many are delayed, break their connection, or find the pool full.
    pub delays: u64,
    pub failures: u64,
    pub pool_full: u64,
    pub undestroyable: bool,
    /// Listeners send wrong proofs.
    pub impostor: bool,
    pub removed: bool,
    /// If there are any, a listener has these addresses, which all work.
    pub adapters: Vec<IpAddr>,
    /// The adapter that cannot be reached.
    pub failed: Option<IpAddr>,
    /// The adapter whose packets above 1 KiB are lost, and in which direction: from the host (0) or to it (1).
    pub small_mtu: Option<(IpAddr, usize)>,
    /// Bytes of RDMA READs and WRITEs, by the listener's address.
    pub carried: HashMap<IpAddr, usize>,
    pub is_host_crowded: bool,
    pub is_caller_crowded: bool,
    pub violations: Vec<String>,
    pub accepted: usize,
    /// Connections that were given access to the whole pool.
    pub exposed: usize,
    /// If it is present, every message and payload is added to it.
    pub seen: Option<Vec<Vec<u8>>>,
    /// How many messages and payloads pass before one is altered.
    pub altered_after: Option<usize>,
    /// RDMA READs and WRITEs that are posted and not finished.
    pub transfers: usize,
    pub most_transfers: usize,
    slots: Vec<Slot>,
    /// The last to be freed is reused first.
    free: Vec<usize>,
    ends: Vec<End>,
    listeners: HashMap<SocketAddr, mpsc::UnboundedSender<Request>>,
}

#[derive(Default)]
struct Slot {
    data: Vec<u8>,
    /// The end that named it to its peer; none while it is free.
    owner: Option<usize>,
    /// For each transfer that is posted for it, the end through which that transfer reaches it.
    pending: Vec<usize>,
}

struct End {
    alive: bool,
    /// The listener's address.
    ip: IpAddr,
    unpolled_messages: usize,
    events: mpsc::UnboundedSender<Result<Completed, VerbsError>>,
}

enum Work {
    Read(u64, Remote),
    Send(u64, Vec<u8>, Option<(Bytes, Remote)>),
}

impl Work {
    fn remote(&self) -> Option<Remote> {
        match self {
            Self::Read(_, remote) | Self::Send(_, _, Some((_, remote))) => Some(*remote),
            Self::Send(..) => None,
        }
    }
}

impl State {
    pub fn slots_in_use(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn live_ends(&self) -> usize {
        self.ends.iter().filter(|end| end.alive).count()
    }

    /// Every connection and listener reports that its device is gone.
    pub fn remove_device(&mut self) {
        self.removed = true;
        self.listeners.clear();
        (0..self.ends.len()).for_each(|end| self.tell(end, Err(VerbsError::DeviceRemoved)));
    }

    /// The connections to one adapter fail, and no more are made.
    pub fn fail_adapter(&mut self, ip: IpAddr) {
        self.failed = Some(ip);
        for end in (0..self.ends.len()).filter(|end| self.ends[*end].ip == ip) {
            self.tell(end, Err(VerbsError::Transfer(12)));
        }
    }

    fn happens(&mut self, per_thousand: u64) -> bool {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % 1000 < per_thousand
    }

    fn tell(&self, end: usize, event: Result<Completed, VerbsError>) {
        let _ = self.ends[end].events.send(event);
    }

    /// What arrives of a message or payload.
    fn carry(&mut self, mut data: Vec<u8>) -> Vec<u8> {
        self.seen.iter_mut().for_each(|seen| seen.push(data.clone()));
        if self.altered_after == Some(0) {
            data[0] ^= 1;
        }
        self.altered_after = self.altered_after.and_then(|count| count.checked_sub(1));
        data
    }

    /// Carries out work of `end`, whose peer is `end ^ 1`.
    fn perform(&mut self, end: usize, work: Work) -> Result<Completed, VerbsError> {
        let peer = end ^ 1;
        if !self.ends[end].alive || !self.ends[peer].alive {
            return Err(VerbsError::Transfer(12));
        }
        let (sender, is_large) = match &work {
            Work::Read(..) => (peer, true),
            Work::Send(_, message, write) => (end, write.is_some() || message.len() > 1024),
        };
        if is_large && self.small_mtu == Some((self.ends[end].ip, sender % 2)) {
            return Err(VerbsError::Transfer(12));
        }
        if work.remote().is_some_and(|remote| remote.key != KEY) {
            return Err(VerbsError::Transfer(10));
        }
        if work.remote().is_some_and(|remote| self.slots[remote.address as usize].owner != Some(peer)) {
            self.violations.push("a transfer reached memory that was freed".to_owned());
        }
        if self.happens(self.failures) {
            if self.happens(500) {
                return Err(VerbsError::Transfer(12));
            }
            // Only the peer notices, and this work still lands.
            self.tell(peer, Err(VerbsError::Transfer(12)));
        }
        *self.carried.entry(self.ends[end].ip).or_default() += work.remote().map_or(0, |remote| remote.len as usize);
        match work {
            Work::Read(tag, from) => {
                let data = self.slots[from.address as usize].data.clone();
                Ok(Completed::Read(tag, self.carry(data).into()))
            }
            Work::Send(tag, message, write) => {
                if let Some((data, to)) = write {
                    self.slots[to.address as usize].data = self.carry(data.to_vec());
                }
                let message = self.carry(message);
                self.ends[peer].unpolled_messages += 1;
                if self.ends[peer].unpolled_messages > CREDITS || message.len() > MESSAGE_BYTES {
                    self.violations.push("a message found no receive that fits".to_owned());
                }
                self.tell(peer, Ok(Completed::Received(message.into())));
                Ok(Completed::Sent(tag))
            }
        }
    }
}

impl Fake {
    pub fn new() -> Self {
        Self { state: Arc::default(), stalled: watch::Sender::new(false) }
    }

    fn new_pair(&self, state: &mut State, ip: IpAddr) -> Pair {
        let ((events, incoming), (queue, mut posted)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel::<Work>());
        let (end, fake) = (state.ends.len(), self.clone());
        state.ends.push(End { alive: true, ip, unpolled_messages: 0, events });
        tokio::spawn(async move {
            let mut broken = false;
            while let Some(work) = posted.recv().await {
                fake.delay(&work).await;
                let mut state = lock(&fake.state);
                if let Some(remote) = work.remote() {
                    state.transfers -= 1;
                    let pending = &mut state.slots[remote.address as usize].pending;
                    let place = pending.iter().position(|through| *through == end ^ 1).expect("posted");
                    pending.swap_remove(place);
                }
                let result = if broken { Err(VerbsError::Transfer(5)) } else { state.perform(end, work) };
                broken = result.is_err();
                state.tell(end, result);
            }
        });
        Pair { fake: self.clone(), end, queue, incoming }
    }

    async fn delay(&self, work: &Work) {
        let delayed = {
            let mut state = lock(&self.state);
            let delays = state.delays;
            state.happens(delays)
        };
        if delayed {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        if work.remote().is_some() {
            let _ = self.stalled.subscribe().wait_for(|stalled| !*stalled).await;
        }
    }
}

#[async_trait::async_trait]
impl Fabric for Fake {
    async fn connect(
        &self,
        peer: SocketAddr,
        is_sealed: bool,
        private_data: &PrivateData,
    ) -> Result<(Box<dyn QueuePair>, PrivateData), VerbsError> {
        if lock(&self.state).failed == Some(peer.ip()) {
            return Err(VerbsError::Unreachable);
        }
        let listener = lock(&self.state).listeners.get(&peer).cloned().ok_or(VerbsError::Unreachable)?;
        lock(&self.state).exposed += usize::from(!is_sealed);
        let (reply, accepted) = oneshot::channel();
        let _ = listener.send(Request { fake: self.clone(), ip: peer.ip(), private_data: *private_data, reply });
        let (pair, theirs) = accepted.await.map_err(|_| VerbsError::Rejected)?;
        Ok((Box::new(pair), theirs))
    }

    fn listen(&self, ip: IpAddr) -> Result<Box<dyn Listener>, VerbsError> {
        let mut state = lock(&self.state);
        if state.removed {
            return Err(VerbsError::NoAddress);
        }
        let (address, (sender, requests)) =
            (SocketAddr::new(ip, 1 + state.listeners.len() as u16), mpsc::unbounded_channel());
        let mut addresses: Vec<_> = state.adapters.iter().map(|ip| SocketAddr::new(*ip, address.port())).collect();
        state.listeners.extend(addresses.iter().map(|address| (*address, sender.clone())));
        if addresses.is_empty() {
            state.listeners.insert(address, sender);
            // The first is on a network that callers cannot reach.
            addresses = vec![SocketAddr::new(ip, 0), address];
        }
        Ok(Box::new(Listening { addresses, requests }))
    }

    fn is_crowded(&self) -> bool {
        lock(&self.state).is_caller_crowded
    }
}

struct Listening {
    addresses: Vec<SocketAddr>,
    requests: mpsc::UnboundedReceiver<Request>,
}

#[async_trait::async_trait]
impl Listener for Listening {
    fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.clone()
    }

    async fn request(&mut self) -> Result<Box<dyn ConnectRequest>, VerbsError> {
        Ok(Box::new(self.requests.recv().await.ok_or(VerbsError::DeviceRemoved)?))
    }
}

struct Request {
    fake: Fake,
    ip: IpAddr,
    private_data: PrivateData,
    reply: oneshot::Sender<(Pair, PrivateData)>,
}

impl ConnectRequest for Request {
    fn private_data(&self) -> PrivateData {
        self.private_data
    }

    fn is_crowded(&self) -> bool {
        lock(&self.fake.state).is_host_crowded
    }

    fn accept(self: Box<Self>, private_data: &PrivateData) -> Result<Box<dyn QueuePair>, VerbsError> {
        let mut state = lock(&self.fake.state);
        state.accepted += 1;
        let (ours, theirs) = (self.fake.new_pair(&mut state, self.ip), self.fake.new_pair(&mut state, self.ip));
        let private_data = if state.impostor { self.private_data } else { *private_data };
        drop(state);
        let _ = self.reply.send((theirs, private_data));
        Ok(Box::new(ours))
    }
}

struct Pair {
    fake: Fake,
    end: usize,
    queue: mpsc::UnboundedSender<Work>,
    incoming: mpsc::UnboundedReceiver<Result<Completed, VerbsError>>,
}

impl Pair {
    fn take(&self, data: Vec<u8>) -> Option<(Lease, Remote)> {
        let mut state = lock(&self.fake.state);
        let pool_full = state.pool_full;
        if state.happens(pool_full) {
            return None;
        }
        let slot = state.free.pop().unwrap_or_else(|| {
            state.slots.push(Slot::default());
            state.slots.len() - 1
        });
        let remote = Remote { address: slot as u64, len: data.len() as u32, key: KEY };
        (state.slots[slot].data, state.slots[slot].owner) = (data, Some(self.end));
        Some((Lease { fake: self.fake.clone(), slot }, remote))
    }

    fn post(&self, work: Work) {
        if let Some(remote) = work.remote() {
            let mut state = lock(&self.fake.state);
            state.slots[remote.address as usize].pending.push(self.end ^ 1);
            state.transfers += 1;
            state.most_transfers = state.most_transfers.max(state.transfers);
        }
        assert!(self.queue.send(work).is_ok());
    }
}

impl QueuePair for Pair {
    fn registered(&self, data: Bytes) -> Option<(Bytes, Remote)> {
        let (lease, remote) = self.take(data.to_vec())?;
        Some((Bytes::from_owner(Registered { data, _lease: lease }), remote))
    }

    fn target(&self, len: usize) -> Option<(Box<dyn Target>, Remote)> {
        let (lease, remote) = self.take(vec![0xee; len])?;
        Some((Box::new(lease), remote))
    }

    fn read(&mut self, tag: u64, from: Remote) -> Result<bool, VerbsError> {
        let has_room = self.take(Vec::new()).is_some();
        if has_room {
            self.post(Work::Read(tag, from));
        }
        Ok(has_room)
    }

    fn send(&mut self, tag: u64, message: Vec<u8>, write: Option<(Bytes, Remote)>) -> Result<(), VerbsError> {
        // A copy, because dropping the registered bytes takes the lock that carrying the work out holds.
        self.post(Work::Send(tag, message, write.map(|(data, to)| (Bytes::copy_from_slice(&data), to))));
        Ok(())
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<Completed, VerbsError>> {
        let event = std::task::ready!(self.incoming.poll_recv(context)).expect("the network keeps the sender");
        if matches!(event, Ok(Completed::Received(_))) {
            lock(&self.fake.state).ends[self.end].unpolled_messages -= 1;
        }
        Poll::Ready(event)
    }

    fn destroy(&mut self) -> bool {
        let mut state = lock(&self.fake.state);
        state.ends[self.end].alive &= state.undestroyable;
        state.tell(self.end ^ 1, Err(VerbsError::Disconnected));
        !state.ends[self.end].alive
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.destroy();
    }
}

/// A slot in use.
struct Lease {
    fake: Fake,
    slot: usize,
}

impl Target for Lease {
    fn into_bytes(self: Box<Self>, len: usize) -> Bytes {
        let state = lock(&self.fake.state);
        Bytes::copy_from_slice(&state.slots[self.slot].data[..len])
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = lock(&self.fake.state);
        let owner = state.slots[self.slot].owner.take().expect("in use");
        if state.slots[self.slot].pending.contains(&owner) && state.ends[owner].alive {
            state.violations.push("memory was freed while the peer could still reach it".to_owned());
        }
        state.free.push(self.slot);
    }
}

struct Registered {
    data: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Registered {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
