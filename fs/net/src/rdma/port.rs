//! A host's RDMA port: makes offers to authenticated callers, and admits the connections that prove one.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use forebay_rdma::{Access, Counts};
use forebay_wire::frame::rdma::{Nonce, Offer};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::fabric::{ConnectRequest, Fabric, Listener};
use super::proof::{Nonces, draw_nonce};
use super::{RdmaMode, RdmaRequired, TURNED_OFF, Timing, lock, serve, verbs};
use crate::key::ClusterKey;
use crate::seal::Side;
use crate::server::{Handler, PeerInfo};

/// Most RDMA READs and WRITEs that a host has in flight.
const TRANSFERS_MAX: usize = 256;
/// Most addresses in an offer.
const ADDRESSES_MAX: usize = 8;

/// What a host has counted of the chunk requests that it served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServedChunks {
    /// Payload bytes of requests and replies over TCP.
    pub tcp_bytes: u64,
    /// The same over RDMA.
    pub rdma_bytes: u64,
    /// Requests that arrived over RDMA.
    pub rdma_requests: u64,
    /// Posts to send queues.
    pub posts: u64,
    /// Memory registrations.
    pub registrations: u64,
    /// Reply bytes that had to be copied into registered memory.
    pub copied_bytes: u64,
}

/// A host's RDMA listener, for [`Server::bind_with_rdma`](crate::Server::bind_with_rdma). If RDMA is not in use, it
/// tells callers why. It stops listening when it is dropped.
pub struct RdmaPort {
    shared: Arc<Shared>,
    accepting: JoinSet<()>,
    is_wanted: bool,
}

/// A connection request whose proof is right.
type Proved = (Box<dyn ConnectRequest>, Nonces);

/// What a port shares with its links.
pub(super) struct Shared {
    timing: Timing,
    /// Where it listens, or why it does not.
    addresses: Mutex<Result<Vec<SocketAddr>, String>>,
    /// Each with the key that its caller must prove.
    offers: Mutex<HashMap<Nonce, (ClusterKey, oneshot::Sender<Proved>)>>,
    /// The connections whose links were accepted. A caller closes a connection with its link.
    linked: Mutex<Vec<Weak<PeerInfo>>>,
    counts: Arc<Counts>,
    tcp_bytes: AtomicU64,
    pub rdma_bytes: AtomicU64,
    pub rdma_requests: AtomicU64,
    pub transfers: Arc<Semaphore>,
}

impl RdmaPort {
    /// Listens at `ip`, or on all devices if it is unspecified. It offers the named `interfaces`, or else the fastest.
    /// Fails only under [`RdmaMode::Require`].
    pub async fn open(mode: RdmaMode, ip: IpAddr, interfaces: &[String]) -> Result<Self, RdmaRequired> {
        let counts = Arc::new(Counts::default());
        let (counted, interfaces) = (counts.clone(), interfaces.to_vec());
        let open = move || verbs::open_to_serve(mode, Access::Private, counted.clone(), interfaces.clone());
        let mut port = Self::on(open().await, ip, Timing::default(), counts);
        if mode != RdmaMode::Off {
            port.keep_opening(open, ip);
        }
        match port.listening() {
            Err(reason) if mode == RdmaMode::Require => Err(RdmaRequired { reason }),
            _ => Ok(port),
        }
    }

    /// Tries `open` at intervals, unless the port has a fabric.
    pub(super) fn keep_opening<F>(&mut self, open: impl Fn() -> F + Send + 'static, ip: IpAddr)
    where
        F: Future<Output = Result<Arc<dyn Fabric>, String>> + Send + 'static,
    {
        self.is_wanted = true;
        if self.accepting.is_empty() {
            let shared = self.shared.clone();
            self.accepting.spawn(async move {
                let failed = |reason| *lock(&shared.addresses) = Err(reason);
                let fabric = verbs::open_later(open, shared.timing.retry, failed).await;
                let listener = shared.listen(&*fabric, ip);
                shared.accept_all(listener, fabric, ip).await;
            });
        }
    }

    /// Why it does not listen, if RDMA is turned on and the machine has a device.
    pub fn problem(&self) -> Option<String> {
        let has_device = || !matches!(forebay_rdma::find_device(), Err(forebay_rdma::VerbsError::NoDevice));
        self.listening().err().filter(|_| self.is_wanted && has_device())
    }

    /// A port that declines every caller.
    pub(crate) fn off() -> Self {
        Self::on(Err(TURNED_OFF.to_owned()), IpAddr::from([0; 4]), Timing::default(), Arc::default())
    }

    pub(super) fn on(fabric: Result<Arc<dyn Fabric>, String>, ip: IpAddr, timing: Timing, counts: Arc<Counts>) -> Self {
        let shared = Arc::new(Shared {
            timing,
            addresses: Mutex::new(fabric.as_ref().map(|_| Vec::new()).map_err(String::clone)),
            offers: Mutex::default(),
            linked: Mutex::default(),
            counts,
            tcp_bytes: AtomicU64::new(0),
            rdma_bytes: AtomicU64::new(0),
            rdma_requests: AtomicU64::new(0),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
        });
        let mut accepting = JoinSet::new();
        if let Ok(fabric) = fabric {
            let listener = shared.listen(&*fabric, ip);
            accepting.spawn(shared.clone().accept_all(listener, fabric, ip));
        }
        Self { shared, accepting, is_wanted: false }
    }

    /// Where it listens now, or why it does not.
    pub fn listening(&self) -> Result<Vec<SocketAddr>, String> {
        lock(&self.shared.addresses).clone()
    }

    /// The counts since it was opened.
    pub fn served(&self) -> ServedChunks {
        let (shared, now) = (&self.shared, |count: &AtomicU64| count.load(Ordering::Relaxed));
        ServedChunks {
            tcp_bytes: now(&shared.tcp_bytes),
            rdma_bytes: now(&shared.rdma_bytes),
            rdma_requests: now(&shared.rdma_requests),
            posts: now(&shared.counts.posts),
            registrations: now(&shared.counts.registrations),
            copied_bytes: now(&shared.counts.copied_bytes),
        }
    }

    pub(crate) fn count_tcp(&self, bytes: usize) {
        self.shared.tcp_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Makes an offer to a caller that reached this host at `reached`. The ticket serves the link if it comes about.
    pub(crate) fn offer(&self, reached: IpAddr, key: ClusterKey, is_sealed: bool) -> (Offer, Option<Ticket>) {
        let (mut addresses, nonce) = match self.listening().and_then(|addresses| Ok((addresses, draw_nonce()?))) {
            Ok(offered) => offered,
            Err(reason) => return (Offer::Unavailable { reason }, None),
        };
        addresses.sort_by_key(|address| address.ip() != reached.to_canonical());
        addresses.truncate(ADDRESSES_MAX);
        let (sender, request) = oneshot::channel();
        lock(&self.shared.offers).insert(nonce, (key.clone(), sender));
        let offer = if is_sealed { Offer::Sealed { addresses, nonce } } else { Offer::Listening { addresses, nonce } };
        (offer, Some(Ticket { shared: self.shared.clone(), nonce, key, is_sealed, request }))
    }
}

impl Shared {
    fn listen(&self, fabric: &dyn Fabric, ip: IpAddr) -> Option<Box<dyn Listener>> {
        let listener = fabric.listen(ip);
        *lock(&self.addresses) = listener.as_ref().map(|listener| listener.addresses()).map_err(ToString::to_string);
        listener.ok()
    }

    /// Admits connection requests, and listens again some time after the device was lost.
    async fn accept_all(self: Arc<Self>, mut listener: Option<Box<dyn Listener>>, fabric: Arc<dyn Fabric>, ip: IpAddr) {
        loop {
            if let Some(mut listener) = listener {
                let error = loop {
                    match listener.request().await {
                        Ok(request) => self.admit(request),
                        Err(error) => break error,
                    }
                };
                tracing::warn!(%error, "no longer listening for RDMA; chunks are served over TCP");
                *lock(&self.addresses) = Err(error.to_string());
            }
            tokio::time::sleep(self.timing.retry).await;
            listener = self.listen(&*fabric, ip);
        }
    }

    /// Whether a caller has a link already and is after one to another adapter.
    fn is_further_link(&self, peer: &PeerInfo) -> bool {
        let has_several = lock(&self.addresses).as_ref().is_ok_and(|addresses| addresses.len() > 1);
        has_several && lock(&self.linked).iter().filter_map(Weak::upgrade).any(|other| other.name == peer.name)
    }

    fn note_link(&self, peer: &Arc<PeerInfo>) {
        let mut linked = lock(&self.linked);
        linked.retain(|other| other.strong_count() > 0);
        linked.push(Arc::downgrade(peer));
    }

    /// Hands a request to its offer, or rejects it. No queue pair exists yet.
    fn admit(&self, request: Box<dyn ConnectRequest>) {
        let (data, mut offers) = (request.private_data(), lock(&self.offers));
        let offer = data.first_chunk().and_then(|host: &Nonce| offers.get(host));
        let proved = offer.and_then(|(key, _)| Nonces::verify(&data, key, Side::Caller));
        match proved.and_then(|nonces| Some((offers.remove(&nonces.host)?, nonces))) {
            // If the offer has expired just now, the request comes back and is dropped.
            Some(((_, offer), nonces)) => drop(offer.send((request, nonces))),
            // Any user of the fabric can cause this, so it must not fill the log.
            None => tracing::debug!("rejected an RDMA connection without a valid offer"),
        }
    }
}

/// An offer that has been made. Dropping it withdraws the offer.
pub(crate) struct Ticket {
    shared: Arc<Shared>,
    nonce: Nonce,
    key: ClusterKey,
    is_sealed: bool,
    request: oneshot::Receiver<Proved>,
}

impl Ticket {
    /// Waits for the caller to connect, then serves the link until it fails or the sender of `open` is dropped.
    pub async fn serve(mut self, handler: Arc<dyn Handler>, peer: Arc<PeerInfo>, mut open: watch::Receiver<()>) {
        let (shared, key, is_sealed) = (self.shared.clone(), self.key.clone(), self.is_sealed);
        let proved = tokio::select! {
            proved = timeout(shared.timing.offer, &mut self.request) => proved,
            _ = open.changed() => return,
        };
        drop(self);
        let Ok(Ok((request, nonces))) = proved else { return };
        if request.is_crowded() && shared.is_further_link(&peer) {
            tracing::debug!(name = peer.name, "rejected a further RDMA link: the pool is kept for first links");
            return;
        }
        match request.accept(&nonces.prove(&key, Side::Host)) {
            Ok(pair) => {
                shared.note_link(&peer);
                serve::run(pair, nonces.envelope(&key, Side::Host, is_sealed), shared, handler, peer, open).await;
            }
            Err(error) => tracing::info!(name = peer.name, %error, "cannot accept an RDMA link; the caller uses TCP"),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&self.shared.offers).remove(&self.nonce);
    }
}
