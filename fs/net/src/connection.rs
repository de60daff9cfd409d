//! An outgoing connection, with a bounded number of requests in flight.
//!
//! Requests go through its send queue ([`SendQueue`]), and a task routes each reply to its caller. A request counts as
//! *sent* from just before it is written. If the connection fails or the caller gives up before then, the request was
//! not executed; afterwards, the outcome is unknown.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::frame::{FrameError, Kind, Service};
use forebay_wire::{VERSION, compat};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{AuthFailure, NetError};
use crate::frame_io::{Frame, FrameReader, ReadError, check};
use crate::handshake::{self, Connected, Endpoint, Purpose, Role};
use crate::in_place::Landing;
use crate::key::ClusterKey;
use crate::payload::Payload;
use crate::peer::Peer;
use crate::rdma::{ChunkTraffic, RdmaMode, RdmaRequired, Transport};
use crate::send_queue::{OutgoingFrame, SendQueue};
use crate::socket::TcpStream;
use crate::stream::ReadHalf;
use crate::{rails, tls};

/// Maximum number of requests in flight on a connection.
const IN_FLIGHT: usize = 256;
/// With this many in flight, further chunk reads are probably about to follow, and one write can carry them all.
const BATCHED_FROM: usize = 4;
/// How long a connection is kept if the host refused the current key and accepted another.
const FALLBACK_KEY_LIFETIME: Duration = Duration::from_secs(10);

/// A host's address, and the index of the rail to try first.
type Target<'a> = (&'a str, usize);

/// Opens connections with this process's cluster key or credential, and its identity.
#[derive(Clone, Debug)]
pub struct Connector {
    key: ClusterKey,
    us: Endpoint,
    transport: Arc<Transport>,
}

impl Connector {
    /// Creates a connector that identifies itself as `name` with `role`.
    #[must_use]
    pub fn new(key: ClusterKey, role: Role, name: impl Into<String>) -> Self {
        Self { key, us: Endpoint { role, name: name.into() }, transport: Arc::default() }
    }

    /// Lets the peers of this connector and its clones move chunks over RDMA; the first call decides. Fails only under
    /// [`RdmaMode::Require`]: without a usable device, or if one of `hosts` answers over TCP but accepts no link, or if
    /// none of them answers.
    pub async fn use_rdma(&self, mode: RdmaMode, hosts: &[Peer]) -> Result<(), RdmaRequired> {
        self.transport.start(mode, hosts.iter().map(|host| host.route().clone()).collect()).await
    }

    /// The chunk payload bytes that its peers have moved, by transport.
    #[must_use]
    pub fn chunk_traffic(&self) -> ChunkTraffic {
        self.transport.traffic()
    }

    /// Whether its peers move chunks with neither RDMA nor encryption, so that they can
    /// [receive in place](crate::get_chunk_in_place). The latest connection for chunks decides.
    #[must_use]
    pub fn is_plain_tcp(&self) -> bool {
        self.transport.is_plain_tcp()
    }

    /// Whether it has a credential instead of the cluster key.
    #[must_use]
    pub fn has_credential(&self) -> bool {
        self.key.is_credential()
    }

    pub(crate) fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// Returns a handle for the host at `address` (`name:port`, `1.2.3.4:port` or `[::1]:port`) that connects on first
    /// use. It opens up to `lanes` connections; with two or more, chunk transfers do not delay other requests.
    #[must_use]
    pub fn peer(&self, address: impl Into<String>, lanes: usize) -> Peer {
        Peer::new(self.clone(), address.into(), lanes)
    }

    /// Connects to `address` and completes the handshake within [`handshake::DEADLINE`]. Every connection tries the
    /// newest version first, because the host may have been upgraded since the last one.
    ///
    /// If the host refuses the current key, the other keys are tried in turn, each with a deadline of its own.
    pub async fn connect(&self, address: &str) -> Result<Connection, NetError> {
        self.connect_for(Purpose::General, address).await
    }

    pub(crate) async fn connect_for(&self, purpose: Purpose, address: &str) -> Result<Connection, NetError> {
        self.connect_on(purpose, (address, 0)).await.map(|(connection, _)| connection)
    }

    /// Also returns the index of the rail that it has reached.
    pub(crate) async fn connect_on(&self, purpose: Purpose, to: Target<'_>) -> Result<(Connection, usize), NetError> {
        let (address, _) = to;
        for (n, key) in self.key.each().into_iter().enumerate() {
            let used = UsedKey { key, held: self.key.clone(), is_fallback: n > 0 };
            match self.connect_with(purpose, to, &used).await {
                Err(NetError::Auth { failure: AuthFailure::Refused, .. }) => {}
                result => return result,
            }
        }
        Err(NetError::Auth { peer: address.to_owned(), failure: AuthFailure::Refused })
    }

    async fn open_socket(
        &self,
        purpose: Purpose,
        (address, first): Target<'_>,
    ) -> Result<(TcpStream, usize), NetError> {
        let not_sent =
            |error: std::io::Error| NetError::NotSent { peer: address.to_owned(), reason: error.to_string() };
        let (stream, rail) = rails::connect(address, first, purpose).await.map_err(not_sent)?;
        #[cfg(feature = "simulation")]
        if let (Some(tell), Ok(local)) = (crate::simulation::ON_CONNECT.get(), stream.local_addr()) {
            tell(local, address, &self.us);
        }
        Ok((stream, rail))
    }

    async fn dial(
        &self,
        purpose: Purpose,
        (address, first): Target<'_>,
        key: &ClusterKey,
        version: u16,
    ) -> Result<(Connected, usize), NetError> {
        let (stream, rail) = self.open_socket(purpose, (address, first)).await?;
        match Box::pin(tls::connect(stream, key, (&self.us, purpose), address, version)).await {
            Ok(connected) => Ok((connected, rail)),
            Err(tls::Failure::Other(error)) => Err(error),
            Err(tls::Failure::NoTls(error)) => match self.open_socket(purpose, (address, rail)).await {
                Ok((mut stream, _)) => Err(handshake::probe(&mut stream, address).await.unwrap_or(error)),
                Err(_) => Err(error),
            },
        }
    }

    async fn connect_with(
        &self,
        purpose: Purpose,
        to: Target<'_>,
        used: &UsedKey,
    ) -> Result<(Connection, usize), NetError> {
        let (address, is_credential) = (to.0, self.key.is_credential());
        let key = if is_credential { &self.key } else { &used.key };
        let begin = async {
            let (mut version, mut has_learned) = (VERSION, !is_credential);
            loop {
                match self.dial(purpose, to, key, version).await {
                    Err(NetError::Version { theirs, .. }) if theirs < version && compat::is_supported(theirs) => {
                        version = theirs;
                    }
                    // The credential now knows the host's current key. The old one cannot be retired while it is in use.
                    Ok((connected, _)) if !connected.is_current_key && !has_learned => has_learned = true,
                    result => return result,
                }
            }
        };
        let late = |_| NetError::NotSent {
            peer: address.to_owned(),
            reason: format!("no connection within {} s", handshake::DEADLINE.as_secs()),
        };
        let (connected, rail) = timeout(handshake::DEADLINE, begin).await.map_err(late)??;
        if purpose == Purpose::Chunks {
            self.transport.note_clear(connected.is_clear);
        }
        Ok((Connection::start(connected, purpose, address, used.clone()), rail))
    }
}

/// The key that a connection was made with.
#[derive(Clone, Debug)]
struct UsedKey {
    key: ClusterKey,
    /// The keys of this process, which follow its key file.
    held: ClusterKey,
    /// The host refused the current key.
    is_fallback: bool,
}

/// The reply to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The encoded reply.
    pub body: Bytes,
    /// Bulk data. If it is at least one block long, it is block-aligned in memory.
    pub payload: Bytes,
}

/// An open connection; closed when dropped.
#[derive(Debug)]
pub struct Connection {
    shared: Arc<Shared>,
    them: Endpoint,
    version: u16,
    purpose: Purpose,
    used: UsedKey,
    link_key: ClusterKey,
    next_id: AtomicU64,
    send_queue: Arc<SendQueue<Queued>>,
    permits: Semaphore,
    tasks: [AbortHandle; 2],
}

#[derive(Debug)]
struct Shared {
    address: String,
    waiting: Mutex<Waiting>,
    /// Set with [`Waiting::closed`], to be read without the lock.
    is_closed: AtomicBool,
    /// Whether a call has ever had a landing.
    has_landings: AtomicBool,
    /// Becomes true when the connection closes.
    ended: watch::Sender<bool>,
}

#[derive(Default, Debug)]
struct Waiting {
    /// Why the connection closed; `None` while it is open.
    closed: Option<String>,
    callers: HashMap<u64, Caller>,
}

#[derive(Debug)]
struct Caller {
    answer: oneshot::Sender<Result<Answer, NetError>>,
    sent: bool,
    landing: Option<Arc<Landing>>,
}

struct Queued {
    /// The request id; `None` for a one-way message.
    id: Option<u64>,
    frame: Frame,
    shared: Arc<Shared>,
}

impl OutgoingFrame for Queued {
    fn frame(&self) -> &Frame {
        &self.frame
    }

    fn leave(&self) -> bool {
        let Some(id) = self.id else { return true };
        let mut waiting = self.shared.lock();
        let caller = waiting.callers.get_mut(&id);
        caller.map(|caller| caller.sent = true).is_some()
    }
}

impl Connection {
    fn start(connected: Connected, purpose: Purpose, address: &str, used: UsedKey) -> Self {
        let Connected { halves: (read, write), them, version, link_key, .. } = connected;
        let send_queue = Arc::new(SendQueue::new(write));
        let ended = watch::Sender::new(false);
        let (waiting, is_closed, has_landings) = Default::default();
        let shared = Arc::new(Shared { address: address.to_owned(), waiting, is_closed, has_landings, ended });
        let reader = tokio::spawn(read_replies(read.into_frames(version), shared.clone()));
        let writer = tokio::spawn(write_requests(send_queue.clone(), shared.clone()));
        let tasks = [reader.abort_handle(), writer.abort_handle()];
        let (next_id, permits) = (AtomicU64::new(1), Semaphore::new(IN_FLIGHT));
        Self { shared, them, version, purpose, used, link_key, next_id, send_queue, permits, tasks }
    }

    /// The peer's identity.
    #[must_use]
    pub fn them(&self) -> &Endpoint {
        &self.them
    }

    /// The protocol version that the handshake agreed on.
    #[must_use]
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Fails if the connection cannot carry a request that `needs` this version.
    pub(crate) fn require(&self, needs: u16) -> Result<(), NetError> {
        if self.version < needs {
            return Err(NetError::Unsupported { peer: self.shared.address.clone(), theirs: self.version, needs });
        }
        Ok(())
    }

    /// Makes a frame, unless the connection is not for its service: it may be clear.
    fn frame(
        &self,
        (service, kind, id): (Service, Kind, u64),
        deadline: Duration,
        body: Vec<u8>,
        payload: Payload,
    ) -> Result<Frame, FrameError> {
        self.purpose.admit(service)?;
        Frame::new(self.version, service, kind, id, deadline, body, payload)
    }

    /// Whether requests can still be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.shared.is_closed.load(Ordering::Acquire)
    }

    /// Waits until the connection has closed or is dropped.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut ended = self.shared.ended.subscribe();
        async move {
            let _ = ended.wait_for(|ended| *ended).await;
        }
    }

    /// The secret with which both ends prove an RDMA link.
    pub(crate) fn link_key(&self) -> &ClusterKey {
        &self.link_key
    }

    /// Waits until the connection should be replaced, because its key is not the current one.
    pub(crate) fn key_superseded(&self) -> impl Future<Output = ()> + use<> {
        let UsedKey { key, held, is_fallback } = self.used.clone();
        async move {
            if is_fallback {
                tokio::time::sleep(FALLBACK_KEY_LIFETIME).await;
            }
            held.superseded(&key).await;
        }
    }

    /// Queues a one-way message after all earlier ones. Returns false if it could not be queued. It may be lost if the
    /// connection fails.
    pub fn tell(&self, service: Service, body: Vec<u8>) -> bool {
        let frame = self.frame((service, Kind::Notice, 0), Duration::ZERO, body, Bytes::new().into());
        let permits = self.is_open() && self.send_queue.backlog() < IN_FLIGHT;
        frame.is_ok_and(|frame| permits && self.send_queue.put(Queued { id: None, frame, shared: self.shared.clone() }))
    }

    /// Sends a request and waits at most `deadline` for the reply. Dropping the future does not cancel a request that
    /// was sent.
    pub async fn call(
        &self,
        service: Service,
        body: Vec<u8>,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        self.request(service, Kind::Request, body, payload.into(), None, deadline).await
    }

    /// [`Self::call`] of a chunk read whose payload may go to `landing`.
    pub(crate) async fn call_in_place(
        &self,
        body: Vec<u8>,
        landing: Arc<Landing>,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        self.request(Service::Chunk, Kind::Request, body, Bytes::new().into(), Some(landing), deadline).await
    }

    /// Requests an offer for an RDMA link, which ends with this connection.
    pub(crate) async fn request_offer(&self, deadline: Duration) -> Result<Answer, NetError> {
        self.request(Service::Chunk, Kind::RdmaOffer, Vec::new(), Bytes::new().into(), None, deadline).await
    }

    pub(crate) async fn request(
        &self,
        service: Service,
        kind: Kind,
        body: Vec<u8>,
        payload: Payload,
        landing: Option<Arc<Landing>>,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        let refuse = |e: FrameError| NetError::Frame { peer: self.shared.address.clone(), error: Arc::new(e) };
        check(&body, &payload).map_err(refuse)?;
        let until = Instant::now() + deadline;
        let late = || {
            self.shared.not_sent(format!("no free request slot on the connection within {} ms", deadline.as_millis()))
        };
        let _turn = match timeout_at(until, self.permits.acquire()).await {
            Ok(turn) => turn.expect("never closed"),
            Err(_) => return Err(late()),
        };
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let left = until.saturating_duration_since(Instant::now());
        let is_busy = IN_FLIGHT - self.permits.available_permits() >= BATCHED_FROM;
        let put = if is_busy && service == Service::Chunk && payload.is_empty() {
            SendQueue::put_batched
        } else {
            SendQueue::put
        };
        let frame = self.frame((service, kind, id), left, body, payload).map_err(refuse)?;
        let mut waiter = Waiter { connection: self, id, answer: self.shared.register(id, landing)? };
        if !put(&self.send_queue, Queued { id: Some(id), frame, shared: self.shared.clone() }) {
            return waiter.leave("the connection is closed");
        }
        match timeout_at(until, &mut waiter.answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => waiter.leave("the connection is closed"),
            Err(_) => waiter.leave(&format!("no answer within {} ms", deadline.as_millis())),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

type AwaitedAnswer = oneshot::Receiver<Result<Answer, NetError>>;

/// A caller's entry in the table of pending requests. Dropping it removes the entry.
struct Waiter<'a> {
    connection: &'a Connection,
    id: u64,
    answer: AwaitedAnswer,
}

impl Waiter<'_> {
    /// Removes the entry, and returns whether the request may have been sent.
    fn remove(&self) -> bool {
        let is_sent = self.connection.shared.lock().callers.remove(&self.id).is_none_or(|caller| caller.sent);
        if !is_sent {
            // Its payload would keep the caller's buffers for as long as the peer stalls.
            self.connection.send_queue.withdraw(|queued| queued.id == Some(self.id));
        }
        is_sent
    }

    /// Stops waiting. The error says whether the request had been sent.
    fn leave(&mut self, reason: &str) -> Result<Answer, NetError> {
        let is_sent = self.remove();
        // The reply, or the reason why the connection closed, may have just arrived.
        self.answer.try_recv().unwrap_or_else(|_| Err(self.connection.shared.lost(is_sent, reason)))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        // The entry has left the table before its reply was passed on.
        if !self.answer.is_terminated() {
            self.remove();
        }
    }
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, Waiting> {
        // No holder of the lock can leave the table inconsistent, so ignore poisoning.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn not_sent(&self, reason: String) -> NetError {
        NetError::NotSent { peer: self.address.clone(), reason }
    }

    fn lost(&self, sent: bool, reason: &str) -> NetError {
        match sent {
            true => NetError::Unknown { peer: self.address.clone(), reason: reason.to_owned() },
            false => self.not_sent(reason.to_owned()),
        }
    }

    fn register(&self, id: u64, landing: Option<Arc<Landing>>) -> Result<AwaitedAnswer, NetError> {
        let (sender, answer) = oneshot::channel();
        let mut waiting = self.lock();
        if let Some(reason) = &waiting.closed {
            return Err(self.not_sent(reason.clone()));
        }
        if landing.is_some() {
            self.has_landings.store(true, Ordering::Release);
        }
        waiting.callers.insert(id, Caller { answer: sender, sent: false, landing });
        Ok(answer)
    }

    fn landing(&self, id: u64) -> Option<Arc<Landing>> {
        self.lock().callers.get(&id)?.landing.clone()
    }

    /// Marks the connection closed and fails all pending requests.
    fn close(&self, reason: &str) {
        let mut waiting = self.lock();
        if waiting.closed.is_some() {
            return;
        }
        waiting.closed = Some(reason.to_owned());
        self.is_closed.store(true, Ordering::Release);
        self.ended.send_replace(true);
        for (_, caller) in waiting.callers.drain() {
            // The caller may have stopped waiting.
            let _ = caller.answer.send(Err(self.lost(caller.sent, reason)));
        }
    }
}

async fn write_requests(send_queue: Arc<SendQueue<Queued>>, shared: Arc<Shared>) {
    if let Err(error) = send_queue.run().await {
        shared.close(&format!("connection lost: {error}"));
    }
}

async fn read_replies(mut from: FrameReader<ReadHalf>, shared: Arc<Shared>) {
    let reason = loop {
        match read_reply(&mut from, &shared).await {
            Ok(Some((id, answer))) => {
                // A missing entry means that the caller stopped waiting, which is not the peer's fault.
                if let Some(caller) = shared.lock().callers.remove(&id) {
                    let _ = caller.answer.send(Ok(answer));
                }
            }
            Ok(None) => break "the peer closed the connection".to_owned(),
            Err(e) => break format!("connection lost: {e}"),
        }
    };
    shared.close(&reason);
}

async fn read_reply(from: &mut FrameReader<ReadHalf>, shared: &Shared) -> Result<Option<(u64, Answer)>, ReadError> {
    let Some(pending) = from.header().await? else { return Ok(None) };
    if pending.header.kind != Kind::Reply {
        return Err(FrameError::Field { field: "kind", value: pending.header.kind as u64 }.into());
    }
    let may_land = pending.header.payload_bytes > 0 && shared.has_landings.load(Ordering::Acquire);
    let landing = if may_land { shared.landing(pending.header.request_id) } else { None };
    let (body, payload) = match landing {
        Some(landing) => from.parts_in_place(&pending, &landing).await?,
        None => from.parts(&pending).await?,
    };
    Ok(Some((pending.header.request_id, Answer { body, payload })))
}
