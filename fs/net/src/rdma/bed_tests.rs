//! A host and a caller on some fabric, and the checks that every fabric has to pass.

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use forebay_rdma::{Counts, VerbsError};
use forebay_types::limits::{BLOCK_BYTES, PAYLOAD_MAX_BYTES};
use forebay_wire::VERSION;
use forebay_wire::frame::Service;
use forebay_wire::frame::rdma::{Nonce, Offer, Payload, Remote, Request};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::fabric::{Fabric, QueuePair};
use super::proof::Nonces;
use super::transport::Enabled;
use super::{RdmaMode, RdmaPort, Timing};
use crate::seal::Side;
use crate::{
    ClearChunks, ClusterKey, Connection, Connector, Handler, NetError, Peer, PeerInfo, Role, Server, ServerLimits,
};

pub const LONG: Duration = Duration::from_secs(120);
pub const CHUNK: usize = 64 * 1024;

pub fn key() -> ClusterKey {
    ClusterKey::from_bytes([3; 32])
}

/// Periods that never end during a test, however slow the machine is.
pub fn patient() -> Timing {
    let hour = Duration::from_secs(3600);
    Timing {
        first_wait: hour,
        offer: hour,
        retry: hour,
        retry_unreachable: hour,
        tick: Duration::from_millis(20),
        abandoned: hour,
        silent: hour,
        idle: hour,
    }
}

pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let reached = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG, reached).await.unwrap_or_else(|_| panic!("never: {what}"));
}

/// Bytes that differ for every seed and in every block.
pub fn pattern(seed: u64, len: usize) -> Bytes {
    let mut data = Vec::with_capacity(len + BLOCK_BYTES);
    for block in 0..len.div_ceil(BLOCK_BYTES) as u64 {
        data.extend_from_slice(&(seed << 16 | block).to_le_bytes().repeat(BLOCK_BYTES / 8));
    }
    data.truncate(len);
    data.into()
}

/// For the body `(seed, bytes sent, bytes wanted)`: checks the payload, and replies with the next seed's pattern.
#[derive(Default)]
pub struct Patterns {
    pub handled: AtomicUsize,
    pub wrong: AtomicUsize,
    /// Whether new links are clear.
    pub is_trusted: AtomicBool,
}

#[async_trait::async_trait]
impl Handler for Patterns {
    async fn handle(&self, _: &PeerInfo, _: Service, body: Bytes, payload: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        let (seed, sent, wanted): (u64, usize, usize) = forebay_wire::decode(&body).unwrap();
        self.wrong.fetch_add(usize::from(payload != pattern(seed, sent)), Ordering::SeqCst);
        self.handled.fetch_add(1, Ordering::SeqCst);
        (body.to_vec(), pattern(seed + 1, wanted))
    }

    fn clear_chunks(&self) -> watch::Receiver<ClearChunks> {
        watch::channel(ClearChunks { over_tcp: false, over_rdma: self.is_trusted.load(Ordering::SeqCst) }).1
    }
}

/// Sends so many bytes, asks for so many, and checks the reply. Returns whether the request was repeated.
pub async fn exchange(peer: Peer, seed: u64, sent: usize, wanted: usize) -> Result<bool, NetError> {
    let body = forebay_wire::encode(&(seed, sent, wanted));
    let (answer, repeated) = peer.transfer(VERSION, body.clone(), pattern(seed, sent), wanted, LONG).await?;
    assert_eq!(answer.body, body);
    assert!(answer.payload == pattern(seed + 1, wanted), "wrong bytes for request {seed}");
    Ok(repeated)
}

/// Starts puts and gets of a chunk each, in turn.
pub fn load(peer: &Peer, seeds: std::ops::Range<u64>) -> JoinSet<Result<bool, NetError>> {
    let sizes = |seed: u64| if seed.is_multiple_of(2) { (CHUNK, 0) } else { (0, CHUNK) };
    seeds.map(|seed| exchange(peer.clone(), seed, sizes(seed).0, sizes(seed).1)).collect()
}

pub struct Bed {
    pub server: Option<Server>,
    pub port: Arc<RdmaPort>,
    pub patterns: Arc<Patterns>,
    pub connector: Connector,
    pub peer: Peer,
    pub calling: Enabled,
}

/// The host's side of a bed.
pub struct HostSide {
    pub fabric: Result<Arc<dyn Fabric>, String>,
    pub ip: IpAddr,
    pub counts: Arc<Counts>,
    /// Answers in place of [`Patterns`].
    pub handler: Option<Arc<dyn Handler>>,
}

impl Bed {
    pub async fn start(host: HostSide, calling: Enabled) -> Self {
        let port = Arc::new(RdmaPort::on(host.fabric, host.ip, calling.timing, host.counts));
        let patterns = Arc::new(Patterns::default());
        let (at, limits) = ("127.0.0.1:0".parse().unwrap(), ServerLimits::default());
        let handler = host.handler.unwrap_or(patterns.clone());
        let server = Server::bind_with_rdma(at, key(), "host", handler, limits, port.clone()).await.unwrap();
        let connector = Connector::new(key(), Role::Client, "node");
        connector.transport().enable(Ok(calling.clone()));
        let peer = connector.peer(server.local_addr().to_string(), 2);
        Self { server: Some(server), port, patterns, connector, peer, calling }
    }

    pub async fn require(&self) -> Result<(), String> {
        let hosts = std::slice::from_ref(&self.peer);
        self.connector.use_rdma(RdmaMode::Require, hosts).await.map_err(|error| error.to_string())
    }

    /// Bytes over TCP and over RDMA, as the caller has counted them.
    pub fn bytes(&self) -> (usize, usize) {
        let traffic = self.connector.chunk_traffic();
        (traffic.tcp_bytes as usize, traffic.rdma_bytes as usize)
    }

    pub fn unused(&self) -> String {
        self.connector.chunk_traffic().rdma_unused.unwrap_or_default()
    }

    /// A connection of its own, and the address and nonce of an offer on it.
    pub async fn offer(&self) -> (Connection, SocketAddr, Nonce) {
        let connection = self.connector.connect(self.peer.address()).await.unwrap();
        match forebay_wire::decode(&connection.request_offer(LONG).await.unwrap().body).unwrap() {
            Offer::Listening { addresses, nonce } | Offer::Sealed { addresses, nonce } => {
                (connection, *addresses.last().unwrap(), nonce)
            }
            Offer::Unavailable { reason } => panic!("{reason}"),
        }
    }

    /// Declares whether the fabric is trusted, and starts again without a link.
    pub fn trust(&mut self, is_trusted: bool) {
        self.patterns.is_trusted.store(is_trusted, Ordering::SeqCst);
        self.peer = self.connector.peer(self.peer.address(), 2);
    }

    fn is_sealed(&self) -> bool {
        !self.patterns.is_trusted.load(Ordering::SeqCst)
    }

    pub async fn dial(&self, at: SocketAddr, host: Nonce, key: &ClusterKey) -> Result<Box<dyn QueuePair>, VerbsError> {
        let proof = Nonces { host, caller: [1; 12] }.prove(key, Side::Caller);
        Ok(self.calling.fabric.connect(at, self.is_sealed(), &proof).await?.0)
    }

    pub async fn check_every_size_travels_over_rdma(&self) {
        let (before, mut total) = (self.bytes(), 0);
        for (seed, len) in (0..).zip([0, 1, 4095, 4096, 4097, 8192, 256 * 1024, PAYLOAD_MAX_BYTES]) {
            assert_eq!(exchange(self.peer.clone(), seed, len, 0).await, Ok(false));
            assert_eq!(exchange(self.peer.clone(), seed, 0, len).await, Ok(false));
            total += 2 * len;
        }
        assert_eq!(self.bytes(), (before.0, before.1 + total));
        assert_eq!(self.patterns.wrong.load(Ordering::SeqCst), 0);
    }

    pub async fn check_more_callers_than_credits_wait_their_turn(&self) {
        let before = self.bytes();
        assert!(load(&self.peer, 0..200).join_all().await.iter().all(|result| *result == Ok(false)));
        assert_eq!(self.bytes(), (before.0, before.1 + 200 * CHUNK));
        assert_eq!(self.patterns.wrong.load(Ordering::SeqCst), 0);
    }

    pub async fn check_only_a_fresh_offer_with_the_right_key_is_accepted(&self) {
        let (connection, at, nonce) = self.offer().await;
        let link_key = connection.link_key().clone();
        assert!(matches!(self.dial(at, nonce, &key()).await, Err(VerbsError::Rejected)), "not the connection's key");
        assert!(matches!(self.dial(at, [0; 12], &link_key).await, Err(VerbsError::Rejected)), "never offered");
        let mut pair = self.dial(at, nonce, &link_key).await.unwrap();
        assert!(matches!(self.dial(at, nonce, &link_key).await, Err(VerbsError::Rejected)), "used twice");
        drop(connection);
        ends(&mut *pair).await;
    }

    pub async fn check_a_bad_request_ends_only_its_own_link(&self) {
        let handled = self.patterns.handled.load(Ordering::SeqCst);
        let wrong_key: fn(Remote) -> Option<Remote> = |good| Some(Remote { key: good.key ^ 0x5a5a00, ..good });
        for spoil in [wrong_key, |good| Some(Remote { len: u32::MAX, ..good }), |_| None] {
            let (connection, at, nonce) = self.offer().await;
            let mut pair = self.dial(at, nonce, connection.link_key()).await.unwrap();
            let (_source, good) = pair.registered(pattern(1, CHUNK)).unwrap();
            let body: Bytes = forebay_wire::encode(&(1_u64, CHUNK, 0_usize)).into();
            let request = |from| Request { id: 0, deadline_ms: 1, body, payload: Payload::Remote(from), target: None };
            let nonces = Nonces { host: nonce, caller: [1; 12] };
            let mut envelope = nonces.envelope(connection.link_key(), Side::Caller, self.is_sealed());
            let message = spoil(good).map_or(vec![0xff; 40], |from| envelope.pack(&request(from), None).unwrap());
            pair.send(0, message, None).unwrap();
            ends(&mut *pair).await;
        }
        assert_eq!(self.patterns.handled.load(Ordering::SeqCst), handled);
        self.check_every_size_travels_over_rdma().await;
    }
}

/// Waits until a connection ends, without a reply having come.
pub async fn ends(pair: &mut dyn QueuePair) {
    while let Ok(completed) = timeout(LONG, poll_fn(|context| pair.poll_next(context))).await.unwrap() {
        assert!(matches!(completed, forebay_rdma::Completed::Sent(_)), "{completed:?}");
    }
    pair.destroy();
}
