//! A host's RPC server: authenticates peers and passes their requests to a [`Handler`].
//!
//! Each connection has a reader, which spawns a task for every request, and a writer, which sends ready replies in
//! batches. A connection at its limit of requests or bytes in flight is not read until a reply has been written, so a
//! peer that does not read its replies stalls only itself.
//!
//! A request that has been read runs to completion even if its connection closes. It is cancelled only when the grace
//! period of [`Server::shutdown`] ends or the server is dropped.

mod handler;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::frame::rdma::Offer;
use forebay_wire::frame::{FrameError, Header, Kind, Service};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::handler::{ClearChunks, Handler, PeerInfo, Rejection};
use crate::frame_io::{FRAMES_PER_WRITE, Frame, FrameReader, ReadError, write_frames};
use crate::handshake::{self, Accepted, Endpoint, Purpose, Refusal, Role};
use crate::key::ClusterKey;
use crate::rdma::RdmaPort;
use crate::socket::{TcpListener, TcpStream};
use crate::stream::{ReadHalf, WriteHalf};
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
        let listener = TcpListener::bind(addr)
            .await
            .map_err(|e| io::Error::new(e.kind(), format!("cannot listen at {addr}: {e}")))?;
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
    socket::configure(&stream)?;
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

struct RequestPermits {
    _request: OwnedSemaphorePermit,
    _bytes: OwnedSemaphorePermit,
}

/// State shared by the tasks of one connection.
struct ConnectionState {
    peer: Arc<PeerInfo>,
    shared: Arc<Shared>,
    answers: mpsc::Sender<Outgoing>,
    /// Signals the reader that the connection is unusable.
    broken: Arc<Notify>,
    /// The address of this host that the peer connected to.
    reached: IpAddr,
    /// The secret with which both ends prove an RDMA link.
    link_key: ClusterKey,
    /// Dropping it ends the RDMA links that were offered on this connection.
    open: watch::Sender<()>,
    /// Whether a clear RDMA link may have been offered on it.
    has_clear_links: AtomicBool,
    purpose: Purpose,
    /// Whether its frames are in clear text.
    is_clear: bool,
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
}

/// Serves a connection from `addr` to this host's address `reached`.
async fn serve(
    accepted: Accepted,
    (addr, reached): (SocketAddr, IpAddr),
    shared: Arc<Shared>,
    mut stopping: watch::Receiver<bool>,
) {
    let Accepted { halves: (read, write), them, version, key, link_key, credential, purpose, is_clear } = accepted;
    let peer = Arc::new(PeerInfo { role: them.role, name: them.name, addr, version, credential });
    let (retired, keys_changed) = (shared.key.retired(&key, &peer.name), shared.key.changed());
    let (answers, outgoing) = mpsc::channel(shared.limits.requests_per_connection);
    let broken = Arc::new(Notify::new());
    let mut writer = JoinSet::new();
    writer.spawn(write_replies(outgoing, write, broken.clone()));
    let mut handlers = JoinSet::new();
    let mut from = read.into_frames(peer.version);
    let (open, has_clear_links) = (watch::Sender::new(()), AtomicBool::new(false));
    let line =
        ConnectionState { peer, shared, answers, broken, reached, link_key, open, has_clear_links, purpose, is_clear };
    let intact = tokio::select! {
        () = stopped(&mut stopping) => true,
        () = retired => {
            tracing::warn!(addr = %line.peer.addr, name = line.peer.name, "connection closed: its key was retired");
            true
        }
        // A credential learns the host's keys in the handshake.
        () = keys_changed, if credential.is_some() => {
            // Until it has had time to connect again, it may know only the old key, which must not be retired.
            let counted = line.shared.key.retired(&key, &line.peer.name);
            tokio::spawn(timeout(RECONNECT_TIME, counted));
            true
        }
        reason = line.shared.handler.until_expelled(&line.peer) => {
            tracing::debug!(addr = %line.peer.addr, name = line.peer.name, reason, "connection closed");
            true
        }
        () = line.until_protection_changes() => true,
        () = line.broken.notified() => false,
        end = read_requests(&mut from, &line, &mut handlers) => end.map_err(|e| tell(&line.peer, &e)).is_ok(),
    };
    if !intact {
        // Let the peer see at once that no replies will come. Its requests still run to completion.
        writer.abort_all();
    }
    // From here on only the handlers hold senders, so the writer ends after they do.
    drop(line);
    while handlers.join_next().await.is_some() {}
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

/// Spawns a task for each request, and handles one-way messages inline, in order. Returns when the peer closes.
async fn read_requests(
    from: &mut FrameReader<ReadHalf>,
    line: &ConnectionState,
    handlers: &mut JoinSet<()>,
) -> Result<(), ReadError> {
    let limits = line.shared.limits;
    let requests = Arc::new(Semaphore::new(limits.requests_per_connection));
    let bytes_limit = u32::try_from(limits.bytes_per_connection).unwrap_or(u32::MAX);
    let bytes = Arc::new(Semaphore::new(bytes_limit as usize));
    loop {
        while handlers.try_join_next().is_some() {}
        let request = requests.clone().acquire_owned().await.expect("never closed");
        let Some(pending) = from.header().await? else { return Ok(()) };
        let header = pending.header;
        line.purpose.admit(header.service)?;
        if header.kind == Kind::Reply {
            return Err(FrameError::Field { field: "kind", value: header.kind as u64 }.into());
        }
        let size = header.body_bytes.saturating_add(header.payload_bytes).min(bytes_limit);
        let permits = RequestPermits {
            _request: request,
            _bytes: bytes.clone().acquire_many_owned(size).await.expect("never closed"),
        };
        let (body, payload) = from.parts(&pending).await?;
        if header.kind == Kind::Notice {
            let deadline = Duration::from_millis(header.deadline_ms.into());
            // A one-way message gets no reply.
            let _ = line.shared.handler.handle(&line.peer, header.service, body, payload, deadline).await;
            continue;
        }
        if header.kind == Kind::RdmaOffer {
            offer_link(line, header, permits, handlers).await?;
            continue;
        }
        let asked = IncomingRequest {
            header,
            body,
            payload,
            permits,
            answers: line.answers.clone(),
            finish: ReplyGuard { broken: line.broken.clone(), answered: false },
        };
        handlers.spawn(answer(line.shared.clone(), line.peer.clone(), asked));
    }
}

/// Replies with an RDMA offer, and starts the task that serves the link.
async fn offer_link(
    line: &ConnectionState,
    header: Header,
    permits: RequestPermits,
    handlers: &mut JoinSet<()>,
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
        handlers.spawn(ticket.serve(line.shared.handler.clone(), line.peer.clone(), line.open.subscribe()));
    }
    let body = forebay_wire::encode(&offer);
    let version = line.peer.version;
    let frame =
        Frame::new(version, header.service, Kind::Reply, header.request_id, Duration::ZERO, body, Bytes::new())?;
    // Refused only if the writer has ended, which ends the connection.
    let _ = line.answers.send(Outgoing { frame, _permits: permits }).await;
    Ok(())
}

/// A request that has been read, with the state that its task needs.
struct IncomingRequest {
    header: Header,
    body: Bytes,
    payload: Bytes,
    permits: RequestPermits,
    answers: mpsc::Sender<Outgoing>,
    finish: ReplyGuard,
}

async fn answer(shared: Arc<Shared>, peer: Arc<PeerInfo>, asked: IncomingRequest) {
    let IncomingRequest { header, body, payload, permits, answers, mut finish } = asked;
    let deadline = Duration::from_millis(header.deadline_ms.into());
    let (body, payload) = shared.handler.handle(&peer, header.service, body, payload, deadline).await;
    if header.service == Service::Chunk {
        shared.rdma.count_tcp(header.payload_bytes as usize + payload.len());
    }
    match Frame::new(peer.version, header.service, Kind::Reply, header.request_id, Duration::ZERO, body, payload) {
        Ok(frame) => {
            finish.answered = true;
            // This fails only if the writer has ended, and then the reply cannot be delivered anyway.
            let _ = answers.send(Outgoing { frame, _permits: permits }).await;
        }
        Err(error) => tracing::error!(service = ?header.service, %error, "a reply exceeds the size limit"),
    }
}

/// Closes the connection if a request ends without a reply, so that its caller does not keep waiting.
struct ReplyGuard {
    broken: Arc<Notify>,
    answered: bool,
}

impl Drop for ReplyGuard {
    fn drop(&mut self) {
        if !self.answered {
            self.broken.notify_one();
        }
    }
}

async fn write_replies(mut outgoing: mpsc::Receiver<Outgoing>, mut write: WriteHalf, broken: Arc<Notify>) {
    let mut batch = Vec::with_capacity(FRAMES_PER_WRITE);
    while outgoing.recv_many(&mut batch, FRAMES_PER_WRITE).await > 0 {
        if let Err(error) = write_frames(&mut write, batch.iter().map(|answer: &Outgoing| &answer.frame)).await {
            tracing::debug!(%error, "connection lost");
            break;
        }
        batch.clear();
    }
    // Dropping the write half sends the peer a FIN.
    broken.notify_one();
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
