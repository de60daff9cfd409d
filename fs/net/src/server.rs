//! A host's RPC server: authenticates peers and passes their requests to a [`Handler`].
//!
//! A connection's task reads the requests, and runs those for chunks that have no payload: they are mostly gets, which
//! cost less than a task would. Their replies share a write if they are ready together. Every other request may keep a
//! thread busy, and gets a task. A connection at its limit of requests or bytes in flight is not read until a reply has
//! been written, so a peer that does not read its replies stalls only itself.
//!
//! A request that has been read runs to completion even if its connection closes. It is cancelled only when the grace
//! period of [`Server::shutdown`] ends or the server is dropped.

mod handler;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::frame::rdma::Offer;
use forebay_wire::frame::{FrameError, Header, Kind, Service};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::handler::{ClearChunks, Handler, PeerInfo, Rejection};
use crate::frame_io::{Frame, FrameReader, ReadError};
use crate::handshake::{self, Accepted, Endpoint, Purpose, Refusal, Role};
use crate::key::ClusterKey;
use crate::rdma::RdmaPort;
use crate::send_queue::{OutgoingFrame, SendQueue};
use crate::socket::{TcpListener, TcpStream};
use crate::stream::ReadHalf;
use crate::{socket, tls};

/// How long a closing connection waits for the peer to read the last data sent.
const LINGER: Duration = Duration::from_secs(1);
/// How long a credential may take to connect again. An idle mount renews its session every 10 s.
const RECONNECT_TIME: Duration = Duration::from_secs(15);
/// Pause after a failed accept, as when descriptors have run out. Nothing signals when one is free again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The first protocol version that encrypts RDMA links.
const SEALED_LINKS_VERSION: u16 = 22;

/// A server's resource limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerLimits {
    /// Maximum number of requests in flight on a connection.
    pub requests_per_connection: usize,
    /// Maximum bytes of requests in flight on a connection. A larger request is still accepted, but runs alone.
    pub bytes_per_connection: usize,
    /// Maximum number of unauthenticated connections. Further ones wait to be accepted.
    pub handshakes: usize,
    /// Timeout for the handshake.
    pub handshake_deadline: Duration,
    /// Maximum number of connections. Further ones wait to be accepted.
    pub connections: usize,
}

impl ServerLimits {
    /// [`Self::bytes_per_connection`], as far as a semaphore can grant it at once.
    fn permit_bytes(self) -> u32 {
        u32::try_from(self.bytes_per_connection).unwrap_or(u32::MAX)
    }
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            requests_per_connection: 256,
            bytes_per_connection: 64 * 1024 * 1024,
            handshakes: 256,
            handshake_deadline: handshake::DEADLINE,
            connections: 32 * 1024,
        }
    }
}

/// A listening port and its connections. Dropping it cancels everything at once.
#[derive(Debug)]
pub struct Server {
    local: SocketAddr,
    stop: watch::Sender<bool>,
    accepting: JoinSet<()>,
}

/// State shared by all connections of a server.
struct Shared {
    key: ClusterKey,
    us: Endpoint,
    handler: Arc<dyn Handler>,
    limits: ServerLimits,
    rdma: Arc<RdmaPort>,
    handshakes: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

impl Server {
    /// Listens at `addr` (port 0 for any) with the default limits, as the host called `name`.
    pub async fn bind(
        addr: SocketAddr,
        key: ClusterKey,
        name: impl Into<String>,
        handler: Arc<dyn Handler>,
    ) -> io::Result<Self> {
        Self::bind_with(addr, key, name, handler, ServerLimits::default()).await
    }

    /// Listens at `addr` with the given limits.
    pub async fn bind_with(
        addr: SocketAddr,
        key: ClusterKey,
        name: impl Into<String>,
        handler: Arc<dyn Handler>,
        limits: ServerLimits,
    ) -> io::Result<Self> {
        let rdma = Arc::new(RdmaPort::off());
        Self::bind_with_rdma(addr, key, name, handler, limits, rdma).await
    }

    /// Listens at `addr`, and offers callers links at `rdma` for their chunk requests.
    pub async fn bind_with_rdma(
        addr: SocketAddr,
        key: ClusterKey,
        name: impl Into<String>,
        handler: Arc<dyn Handler>,
        limits: ServerLimits,
        rdma: Arc<RdmaPort>,
    ) -> io::Result<Self> {
        let listener =
            socket::bind(addr).await.map_err(|e| io::Error::new(e.kind(), format!("cannot listen at {addr}: {e}")))?;
        let local = listener.local_addr()?;
        let (stop, stopping) = watch::channel(false);
        let shared = Arc::new(Shared {
            key,
            us: Endpoint { role: Role::Host, name: name.into() },
            handler,
            limits,
            rdma,
            handshakes: Arc::new(Semaphore::new(limits.handshakes)),
            connections: Arc::new(Semaphore::new(limits.connections)),
        });
        let mut accepting = JoinSet::new();
        accepting.spawn(accept_all(listener, shared, stopping));
        Ok(Self { local, stop, accepting })
    }

    /// The listening address, with the port that was actually assigned.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Stops accepting and reading, replies to the requests already read, and closes. Cancels whatever remains after
    /// `grace`. Returns whether everything finished in time.
    pub async fn shutdown(mut self, grace: Duration) -> bool {
        self.stop.send_replace(true);
        timeout(grace, async { while self.accepting.join_next().await.is_some() {} }).await.is_ok()
    }
}

async fn accept_all(listener: TcpListener, shared: Arc<Shared>, mut stopping: watch::Receiver<bool>) {
    let mut serving = JoinSet::new();
    loop {
        while serving.try_join_next().is_some() {}
        tokio::select! {
            () = stopped(&mut stopping) => break,
            (stream, addr, turns) = accept_one(&listener, &shared) => {
                serving.spawn(admit(stream, addr, turns, shared.clone(), stopping.clone()));
            }
        }
    }
    drop(listener);
    while serving.join_next().await.is_some() {}
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // A dropped server also means stop.
    let _ = stopping.wait_for(|stop| *stop).await;
}

/// A connection's permits: one for its lifetime, and one until it has authenticated.
struct ConnectionPermits {
    connection: OwnedSemaphorePermit,
    handshake: OwnedSemaphorePermit,
}

async fn accept_one(listener: &TcpListener, shared: &Shared) -> (TcpStream, SocketAddr, ConnectionPermits) {
    let connection = shared.connections.clone().acquire_owned().await.expect("never closed");
    let handshake = shared.handshakes.clone().acquire_owned().await.expect("never closed");
    loop {
        match listener.accept().await {
            Ok((stream, addr)) => return (stream, addr, ConnectionPermits { connection, handshake }),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Does the handshake, unless the peer's first byte is not that of TLS.
async fn greet(mut stream: TcpStream, shared: &Shared) -> Result<Accepted, Refusal> {
    socket::configure(&stream, socket::DEAD_AFTER)?;
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first == [tls::FIRST_BYTE] {
        return Box::pin(tls::accept(stream, &shared.key, &shared.us, &*shared.handler)).await;
    }
    let refusal = handshake::refuse_clear(&mut stream).await?;
    // Send a FIN and drain, so that the peer reads the refusal before the close.
    let (read, write) = stream.into_split();
    drop(write);
    socket::drain(read, LINGER).await;
    Err(refusal)
}

/// Does the handshake, then serves.
async fn admit(
    stream: TcpStream,
    addr: SocketAddr,
    turns: ConnectionPermits,
    shared: Arc<Shared>,
    stopping: watch::Receiver<bool>,
) {
    let reached = stream.local_addr().map_or(IpAddr::from([0; 4]), |local| local.ip());
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "handshake timed out").into());
    match timeout(shared.limits.handshake_deadline, greet(stream, &shared)).await.unwrap_or_else(late) {
        Ok(accepted) => {
            drop(turns.handshake);
            serve(accepted, (addr, reached), shared, stopping).await;
        }
        Err(refusal @ (Refusal::Io(_) | Refusal::NeedsTls | Refusal::Credential(Rejection::NotReady))) => {
            tracing::debug!(%addr, %refusal, "the handshake has not ended");
        }
        Err(refusal) => tracing::warn!(%addr, %refusal, "connection refused"),
    }
    drop(turns.connection);
}

/// A queued reply. It holds its request's permits until it has been written.
struct Outgoing {
    frame: Frame,
    _permits: RequestPermits,
}

impl OutgoingFrame for Outgoing {
    fn frame(&self) -> &Frame {
        &self.frame
    }
}

struct RequestPermits {
    _request: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
}

/// A request that has been read.
struct IncomingRequest {
    header: Header,
    body: Bytes,
    payload: Bytes,
    permits: RequestPermits,
}

/// State shared by the tasks of one connection.
struct ConnectionState {
    peer: Arc<PeerInfo>,
    shared: Arc<Shared>,
    /// The writer's task owns the queue, so the peer gets a FIN when that ends.
    replies: Weak<SendQueue<Outgoing>>,
    /// Signals the reader that the connection is unusable.
    broken: Notify,
    /// The permits for requests in flight, and for their bytes.
    requests: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
    /// The address of this host that the peer connected to.
    reached: IpAddr,
    /// The secret with which both ends prove an RDMA link.
    link_key: ClusterKey,
    /// Whether a clear RDMA link may have been offered on it.
    has_clear_links: AtomicBool,
    purpose: Purpose,
    /// Whether its frames are in clear text.
    is_clear: bool,
}

/// The work that a connection has begun.
struct Running<'a> {
    /// The requests that run in the connection's task, and one future that is never ready. A set that has polled all its
    /// members yields, which would wake another thread for each lone get.
    inline: FuturesUnordered<BoxFuture<'a, Option<Outgoing>>>,
    tasks: JoinSet<()>,
}

impl ConnectionState {
    /// Returns when the peer must connect again, because chunks are now to be protected in another way.
    async fn until_protection_changes(&self) {
        let is_outdated = |clear: &ClearChunks| {
            (self.purpose == Purpose::Chunks && clear.over_tcp != self.is_clear)
                || (self.has_clear_links.load(SeqCst) && !clear.over_rdma)
        };
        let has_changed = self.shared.handler.clear_chunks().wait_for(is_outdated).await.is_ok();
        if !has_changed {
            std::future::pending().await
        }
    }

    /// Returns when no further request may be read, and whether replies can still be sent.
    async fn until_ended(&self, key: &ClusterKey, mut stopping: watch::Receiver<bool>) -> bool {
        let Self { peer, shared, .. } = self;
        tokio::select! {
            () = stopped(&mut stopping) => {}
            () = shared.key.retired(key, &peer.name) => {
                tracing::warn!(addr = %peer.addr, name = peer.name, "connection closed: its key was retired");
            }
            // A credential learns the host's keys in the handshake.
            () = shared.key.changed(), if peer.credential.is_some() => {
                // Until it has had time to connect again, it may know only the old key, which must not be retired.
                tokio::spawn(timeout(RECONNECT_TIME, shared.key.retired(key, &peer.name)));
            }
            reason = shared.handler.until_expelled(peer) => {
                tracing::debug!(addr = %peer.addr, name = peer.name, reason, "connection closed");
            }
            () = self.until_protection_changes() => {}
            () = self.broken.notified() => return false,
        }
        true
    }

    /// Reads the next request, and handles the one-way messages before it, in order. Returns `None` if the peer closes.
    async fn next_request(&self, from: &mut FrameReader<ReadHalf>) -> Result<Option<IncomingRequest>, ReadError> {
        loop {
            let request = self.requests.clone().acquire_owned().await.expect("never closed");
            let Some(pending) = from.header().await? else { return Ok(None) };
            let header = pending.header;
            self.purpose.admit(header.service)?;
            if header.kind == Kind::Reply {
                return Err(FrameError::Field { field: "kind", value: header.kind as u64 }.into());
            }
            let size = header.body_bytes.saturating_add(header.payload_bytes).min(self.shared.limits.permit_bytes());
            let permits = RequestPermits {
                _request: request,
                _bytes: self.bytes.clone().acquire_many_owned(size).await.expect("never closed"),
            };
            let (body, payload) = from.parts(&pending).await?;
            if header.kind != Kind::Notice {
                return Ok(Some(IncomingRequest { header, body, payload, permits }));
            }
            let deadline = Duration::from_millis(header.deadline_ms.into());
            // A one-way message gets no reply.
            let _ = self.shared.handler.handle(&self.peer, header.service, body, payload, deadline).await;
        }
    }

    /// Runs a request, and returns its reply.
    async fn answer(&self, request: IncomingRequest) -> Option<Outgoing> {
        let IncomingRequest { header, body, payload, permits } = request;
        let deadline = Duration::from_millis(header.deadline_ms.into());
        let handled = self.shared.handler.handle(&self.peer, header.service, body, payload, deadline);
        let reply = AssertUnwindSafe(handled).catch_unwind().await.ok().and_then(|(body, payload)| {
            if header.service == Service::Chunk {
                self.shared.rdma.count_tcp(header.payload_bytes as usize + payload.len());
            }
            let too_large =
                |error: &_| tracing::error!(service = ?header.service, %error, "a reply exceeds the size limit");
            self.reply(header, body, payload, permits).inspect_err(too_large).ok()
        });
        if reply.is_none() {
            // Its caller must not keep waiting.
            self.broken.notify_one();
        }
        reply
    }

    fn reply(
        &self,
        to: Header,
        body: Vec<u8>,
        payload: Bytes,
        permits: RequestPermits,
    ) -> Result<Outgoing, FrameError> {
        let frame =
            Frame::new(self.peer.version, to.service, Kind::Reply, to.request_id, Duration::ZERO, body, payload)?;
        Ok(Outgoing { frame, _permits: permits })
    }

    /// Sends replies, unless the connection has failed.
    fn send(&self, replies: impl IntoIterator<Item = Outgoing>) {
        let replies = Vec::from_iter(replies);
        if let Some(queue) = self.replies.upgrade() {
            queue.put_all(replies);
        }
    }
}

/// Serves a connection from `addr` to this host's address `reached`.
async fn serve(
    accepted: Accepted,
    (addr, reached): (SocketAddr, IpAddr),
    shared: Arc<Shared>,
    stopping: watch::Receiver<bool>,
) {
    let Accepted { halves: (read, write), them, version, key, link_key, credential, purpose, is_clear } = accepted;
    let replies = Arc::new(SendQueue::new(write));
    let line = Arc::new(ConnectionState {
        peer: Arc::new(PeerInfo { role: them.role, name: them.name, addr, version, credential }),
        replies: Arc::downgrade(&replies),
        broken: Notify::new(),
        requests: Arc::new(Semaphore::new(shared.limits.requests_per_connection)),
        bytes: Arc::new(Semaphore::new(shared.limits.permit_bytes() as usize)),
        has_clear_links: AtomicBool::new(false),
        shared,
        reached,
        link_key,
        purpose,
        is_clear,
    });
    let (mut writer, mut from) = (JoinSet::new(), read.into_frames(version));
    let mut running = Running { inline: [std::future::pending().boxed()].into_iter().collect(), tasks: JoinSet::new() };
    writer.spawn(write_replies(replies, line.clone()));
    // A set polls its future only when that has been woken, which spares each request a lock for every condition.
    let mut ended = FuturesUnordered::from_iter([line.until_ended(&key, stopping)]);
    let intact = tokio::select! {
        biased;
        Some(intact) = ended.next() => intact,
        end = read_requests(&mut from, &line, &mut running) => end.map_err(|e| tell(&line.peer, &e)).is_ok(),
    };
    drop(ended);
    if !intact {
        // Let the peer see at once that no replies will come. Its requests still run to completion.
        writer.abort_all();
    }
    while running.inline.len() > 1 {
        line.send(running.inline.next().await.flatten());
    }
    while running.tasks.join_next().await.is_some() {}
    if let Some(replies) = line.replies.upgrade() {
        replies.finish();
    }
    while writer.join_next().await.is_some() {}
    socket::drain(from.into_inner(), LINGER).await;
}

fn tell(peer: &PeerInfo, error: &ReadError) {
    match error {
        ReadError::Frame(error) => tracing::warn!(addr = %peer.addr, name = peer.name, %error, "connection closed"),
        ReadError::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::warn!(addr = %peer.addr, name = peer.name, %error, "connection closed");
        }
        ReadError::Io(error) => tracing::debug!(addr = %peer.addr, name = peer.name, %error, "connection lost"),
    }
}

/// Starts each request, and sends the replies of those that run inline. Returns when the peer closes.
async fn read_requests<'a>(
    from: &mut FrameReader<ReadHalf>,
    line: &'a Arc<ConnectionState>,
    running: &mut Running<'a>,
) -> Result<(), ReadError> {
    let Running { inline, tasks } = running;
    // Dropping it ends the RDMA links that were offered on this connection.
    let open = watch::Sender::new(());
    loop {
        // It lives across the replies, because it may be in the middle of a frame.
        let mut next = pin!(line.next_request(from));
        let request = loop {
            tokio::select! {
                biased;
                Some(first) = inline.next() => {
                    let others = std::iter::from_fn(|| inline.next().now_or_never().flatten());
                    line.send(first.into_iter().chain(others.flatten()));
                }
                request = &mut next => break request?,
            }
        };
        let Some(request) = request else { return Ok(()) };
        if request.header.kind == Kind::RdmaOffer {
            offer_link(line, request, open.subscribe(), tasks)?;
        } else if request.header.service == Service::Chunk && request.payload.is_empty() {
            inline.push(line.answer(request).boxed());
            continue;
        } else {
            let line = line.clone();
            tasks.spawn(async move { line.send(line.answer(request).await) });
        }
        while tasks.try_join_next().is_some() {}
    }
}

/// Replies with an RDMA offer, and starts the task that serves the link.
fn offer_link(
    line: &ConnectionState,
    request: IncomingRequest,
    open: watch::Receiver<()>,
    tasks: &mut JoinSet<()>,
) -> Result<(), FrameError> {
    let is_sealed = !line.shared.handler.clear_chunks().borrow().over_rdma;
    let (offer, ticket) = if !is_sealed || line.peer.version >= SEALED_LINKS_VERSION {
        line.has_clear_links.fetch_or(!is_sealed, SeqCst);
        line.shared.rdma.offer(line.reached, line.link_key.clone(), is_sealed)
    } else {
        let reason = "this release cannot encrypt RDMA; upgrade it, or trust the fabric with \
                      'forebay cluster auth enforce --rdma-plain'";
        (Offer::Unavailable { reason: reason.to_owned() }, None)
    };
    if let Some(ticket) = ticket {
        tasks.spawn(ticket.serve(line.shared.handler.clone(), line.peer.clone(), open));
    }
    line.send([line.reply(request.header, forebay_wire::encode(&offer), Bytes::new(), request.permits)?]);
    Ok(())
}

async fn write_replies(replies: Arc<SendQueue<Outgoing>>, line: Arc<ConnectionState>) {
    if let Err(error) = replies.run().await {
        tracing::debug!(%error, "connection lost");
        line.broken.notify_one();
    }
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
