//! A host's RDMA port: makes offers to authenticated callers, and admits the connections that prove one.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use forebay_rdma::{Access, Counts};
use forebay_wire::frame::rdma::{Nonce, Offer};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::fabric::{ConnectRequest, Fabric, Listener};
use super::proof::{Nonces, Side, draw_nonce};
use super::{RdmaMode, RdmaRequired, TURNED_OFF, Timing, lock, serve, verbs};
use crate::key::ClusterKey;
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
    _accepting: JoinSet<()>,
}

/// A connection request whose proof is right, and the key that it proves.
type Proved = (Box<dyn ConnectRequest>, Nonces, ClusterKey);

/// What a port shares with its links.
pub(super) struct Shared {
    key: ClusterKey,
    timing: Timing,
    /// Where it listens, or why it does not.
    addresses: Mutex<Result<Vec<SocketAddr>, String>>,
    offers: Mutex<HashMap<Nonce, oneshot::Sender<Proved>>>,
    counts: Arc<Counts>,
    tcp_bytes: AtomicU64,
    pub rdma_bytes: AtomicU64,
    pub rdma_requests: AtomicU64,
    pub transfers: Arc<Semaphore>,
}

impl RdmaPort {
    /// Listens at `ip`, or on all devices if it is unspecified. Fails only under [`RdmaMode::Require`].
    pub async fn open(mode: RdmaMode, ip: IpAddr, key: ClusterKey) -> Result<Self, RdmaRequired> {
        let counts = Arc::new(Counts::default());
        let fabric = verbs::open(mode, Access::Private, counts.clone()).await;
        let port = Self::on(fabric, ip, key, Timing::default(), counts);
        match port.listening() {
            Err(reason) if mode == RdmaMode::Require => Err(RdmaRequired { reason }),
            _ => Ok(port),
        }
    }

    /// A port that declines every caller.
    pub(crate) fn off(key: ClusterKey) -> Self {
        Self::on(Err(TURNED_OFF.to_owned()), IpAddr::from([0; 4]), key, Timing::default(), Arc::default())
    }

    pub(super) fn on(
        fabric: Result<Arc<dyn Fabric>, String>,
        ip: IpAddr,
        key: ClusterKey,
        timing: Timing,
        counts: Arc<Counts>,
    ) -> Self {
        let shared = Arc::new(Shared {
            key,
            timing,
            addresses: Mutex::new(fabric.as_ref().map(|_| Vec::new()).map_err(String::clone)),
            offers: Mutex::default(),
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
        Self { shared, _accepting: accepting }
    }

    /// Where it listens now, or why it does not.
    pub fn listening(&self) -> Result<Vec<SocketAddr>, String> {
        lock(&self.shared.addresses).clone()
    }

    /// The counts since it was opened.
    #[must_use]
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
    pub(crate) fn offer(&self, reached: IpAddr) -> (Offer, Option<Ticket>) {
        let (mut addresses, nonce) = match self.listening().and_then(|addresses| Ok((addresses, draw_nonce()?))) {
            Ok(offered) => offered,
            Err(reason) => return (Offer::Unavailable { reason }, None),
        };
        addresses.sort_by_key(|address| address.ip() != reached.to_canonical());
        addresses.truncate(ADDRESSES_MAX);
        let (sender, request) = oneshot::channel();
        lock(&self.shared.offers).insert(nonce, sender);
        (Offer::Listening { addresses, nonce }, Some(Ticket { shared: self.shared.clone(), nonce, request }))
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

    /// Hands a request to its offer, or rejects it. No queue pair exists yet.
    fn admit(&self, request: Box<dyn ConnectRequest>) {
        let data = request.private_data();
        let proved =
            self.key.each().into_iter().find_map(|key| Some((Nonces::verify(&data, &key, Side::Caller)?, key)));
        let key_proved = proved.is_some();
        match proved.and_then(|(nonces, key)| Some((lock(&self.offers).remove(&nonces.host)?, nonces, key))) {
            // If the offer has expired just now, the request comes back and is dropped.
            Some((offer, nonces, key)) => drop(offer.send((request, nonces, key))),
            // Any user of the fabric can cause this, so it must not fill the log.
            None => tracing::debug!(key_proved, "rejected an RDMA connection without a valid offer"),
        }
    }
}

/// An offer that has been made. Dropping it withdraws the offer.
pub(crate) struct Ticket {
    shared: Arc<Shared>,
    nonce: Nonce,
    request: oneshot::Receiver<Proved>,
}

impl Ticket {
    /// Waits for the caller to connect, then serves the link until it fails or the sender of `open` is dropped.
    pub async fn serve(mut self, handler: Arc<dyn Handler>, peer: Arc<PeerInfo>, mut open: watch::Receiver<()>) {
        let shared = self.shared.clone();
        let proved = tokio::select! {
            proved = timeout(shared.timing.offer, &mut self.request) => proved,
            _ = open.changed() => return,
        };
        drop(self);
        let Ok(Ok((request, nonces, key))) = proved else { return };
        match request.accept(&nonces.prove(&key, Side::Host)) {
            Ok(pair) => serve::run(pair, shared, handler, peer, open).await,
            Err(error) => tracing::info!(name = peer.name, %error, "cannot accept an RDMA link; the caller uses TCP"),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&self.shared.offers).remove(&self.nonce);
    }
}
