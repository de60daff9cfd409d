//! A handle for calling one host. It connects on demand and reconnects after a failure.
//!
//! Callers that find no connection share one connection attempt. Each waits at most until its own deadline, and the
//! attempt continues without it. After a failed attempt, calls fail at once for a short backoff period.

mod relay;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use forebay_types::limits::PAYLOAD_MAX_BYTES;
use forebay_wire::compat::OLDEST_VERSION;
use forebay_wire::frame::{Kind, Service};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::connection::{Answer, Connection, Connector};
use crate::error::NetError;
use crate::handshake::Purpose;
use crate::in_place::LandingGuard;
use crate::payload::Payload;
use crate::rails::{self, rails};
use crate::rdma::{Attempt, Route};

/// How long calls fail at once after a failed connection attempt.
const BACKOFF: Duration = Duration::from_millis(100);

/// A handle for calling one host. Cheap to clone; clones share the connections.
#[derive(Clone, Debug)]
pub struct Peer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    connector: Connector,
    address: String,
    /// One connection each. Chunk requests use the `chunk_lanes` after the first, round-robin. Relayed ones use the
    /// last, which stays under TLS, and everything else uses the first. A single lane carries all.
    lanes: Vec<Lane>,
    chunk_lanes: usize,
    turn: AtomicUsize,
    route: Arc<Route>,
    /// The host that passes requests on while this one cannot be reached.
    relay: Mutex<Weak<Shared>>,
    /// Whether there has ever been one. It spares all other calls that lock.
    had_relay: AtomicBool,
}

#[derive(Debug)]
struct Lane {
    state: Mutex<State>,
    /// Failed attempts since the last connection. Each moves on to the next rail, because one may accept connections
    /// and then carry nothing.
    failures: AtomicUsize,
}

#[derive(Debug)]
enum State {
    Idle,
    /// The connecting task drops the sender after it has updated the state.
    Connecting(watch::Receiver<()>),
    Up(Arc<Connection>),
    Failed {
        since: Instant,
        error: NetError,
    },
}

impl Peer {
    pub(crate) fn new(connector: Connector, address: String, lanes: usize) -> Self {
        let route = Route::new(connector.clone(), address.clone(), lanes.saturating_sub(1).max(1));
        let chunk_lanes = lanes.saturating_sub(1).next_multiple_of(rails(&address).count());
        let lanes = if chunk_lanes == 0 { 1 } else { chunk_lanes + 2 };
        let lanes =
            (0..lanes).map(|_| Lane { state: Mutex::new(State::Idle), failures: AtomicUsize::new(0) }).collect();
        let (turn, relay, had_relay) = Default::default();
        Self { shared: Arc::new(Shared { connector, address, lanes, chunk_lanes, turn, route, relay, had_relay }) }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        &self.shared.route
    }

    /// The host's address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// The protocol version of the connection to the host. Connects if necessary, within `deadline`.
    pub async fn version(&self, deadline: Duration) -> Result<u16, NetError> {
        Ok(self.connection_within(0, deadline).await?.version())
    }

    /// Sends a request and waits at most `deadline` for the reply, including the time to connect. Dropping the future
    /// stops waiting; a request that has not been written by then is not sent.
    pub async fn call(
        &self,
        service: Service,
        body: Vec<u8>,
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        self.call_since(OLDEST_VERSION, service, body, payload.into(), deadline).await
    }

    /// [`Self::call`] of a request that `needs` a protocol version. It is checked against the very connection that
    /// would carry the request, because the host may be rolled back between two connections.
    pub(crate) async fn call_since(
        &self,
        needs: u16,
        service: Service,
        body: Vec<u8>,
        payload: Payload,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        match self.relay() {
            Some(relay) => Box::pin(self.call_through(&relay, needs, service, body, payload, deadline)).await,
            None => self.call_on((self.lane(service), needs), service, body, payload, deadline).await,
        }
    }

    async fn call_on(
        &self,
        (lane, needs): (usize, u16),
        service: Service,
        body: Vec<u8>,
        payload: Payload,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        let until = Instant::now() + deadline;
        let connection = self.connection_within(lane, deadline).await?;
        connection.require(needs)?;
        let left = until.saturating_duration_since(Instant::now());
        connection.request(service, Kind::Request, body, payload, None, left).await
    }

    /// Sends an idempotent chunk request over RDMA, falling back to TCP, and counts its payload bytes. The reply's
    /// payload has at most `reply_bytes`. Also returns whether the host may have received an earlier copy over RDMA.
    pub(crate) async fn transfer(
        &self,
        needs: u16,
        body: Vec<u8>,
        payload: impl Into<Payload>,
        reply_bytes: usize,
        deadline: Duration,
    ) -> Result<(Answer, bool), NetError> {
        let payload = payload.into();
        let (until, sent_bytes) = (Instant::now() + deadline, payload.len());
        let transport = self.shared.connector.transport();
        // An oversized request goes to the TCP path, which rejects it.
        let attempt = if sent_bytes.max(reply_bytes) <= PAYLOAD_MAX_BYTES && self.relay().is_none() {
            self.shared.route.call(&body, &payload, reply_bytes, until).await
        } else {
            Attempt::NotSent
        };
        let repeated = match attempt {
            Attempt::Answered(answer) => {
                transport.count_rdma(sent_bytes + answer.payload.len());
                return Ok((answer, false));
            }
            Attempt::NotSent => false,
            Attempt::Unknown => true,
        };
        let unknown = |reason| NetError::Unknown { peer: self.shared.address.clone(), reason };
        let left = until.saturating_duration_since(Instant::now());
        if repeated && left.is_zero() {
            return Err(unknown(format!("no answer over RDMA within {} ms", deadline.as_millis())));
        }
        match self.call_since(needs, Service::Chunk, body, payload, left).await {
            Ok(answer) => {
                transport.count_tcp(sent_bytes + answer.payload.len());
                Ok((answer, repeated))
            }
            Err(error) if repeated && !error.may_have_happened() => {
                Err(unknown(format!("the RDMA link failed, and then {error}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Sends a chunk read over TCP, past any relay, and counts its payload bytes.
    pub(crate) async fn call_in_place(
        &self,
        body: Vec<u8>,
        landing: &LandingGuard,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        let until = Instant::now() + deadline;
        let connection = self.connection_within(self.lane(Service::Chunk), deadline).await?;
        let answer =
            connection.call_in_place(body, landing.0.clone(), until.saturating_duration_since(Instant::now())).await?;
        let received_bytes = if landing.is_filled() { landing.0.len } else { answer.payload.len() };
        self.shared.connector.transport().count_tcp(received_bytes);
        Ok(answer)
    }

    /// Sends a one-way message if there is a connection with space in its queue, and returns whether there was. The
    /// message may be lost.
    pub fn tell(&self, service: Service, body: Vec<u8>) -> bool {
        let connection = match &*self.shared.lanes[self.lane(service)].lock() {
            State::Up(connection) => connection.clone(),
            _ => return false,
        };
        connection.tell(service, body)
    }

    fn lane(&self, service: Service) -> usize {
        let bulk = self.shared.chunk_lanes;
        if service != Service::Chunk || bulk == 0 {
            return 0;
        }
        1 + self.shared.turn.fetch_add(1, Ordering::Relaxed) % bulk
    }

    /// The lane of a request that encloses one for `service`.
    fn relay_lane(&self, service: Service) -> usize {
        if service == Service::Chunk { self.shared.lanes.len() - 1 } else { 0 }
    }

    async fn connection_within(&self, lane: usize, deadline: Duration) -> Result<Arc<Connection>, NetError> {
        timeout(deadline, self.connection(lane)).await.unwrap_or_else(|_| {
            let reason = format!("no connection within {} ms", deadline.as_millis());
            Err(NetError::NotSent { peer: self.shared.address.clone(), reason })
        })
    }

    /// Returns the lane's connection, connecting if necessary.
    async fn connection(&self, lane: usize) -> Result<Arc<Connection>, NetError> {
        loop {
            let mut attempt = {
                let mut state = self.shared.lanes[lane].lock();
                match &*state {
                    State::Up(connection) if connection.is_open() => return Ok(connection.clone()),
                    State::Failed { since, error } if since.elapsed() < BACKOFF => return Err(error.clone()),
                    // If the sender is gone, the attempt died with its runtime.
                    State::Connecting(attempt) if attempt.has_changed().is_ok() => attempt.clone(),
                    _ => {
                        let attempt = self.begin(lane);
                        *state = State::Connecting(attempt.clone());
                        attempt
                    }
                }
            };
            // No value is ever sent; this waits for the sender to be dropped.
            let _ = attempt.changed().await;
        }
    }

    /// Starts a connection attempt that runs independently of its callers.
    fn begin(&self, lane: usize) -> watch::Receiver<()> {
        let (done, attempt) = watch::channel(());
        let shared = self.shared.clone();
        tokio::spawn(async move {
            let purpose = if (1..=shared.chunk_lanes).contains(&lane) { Purpose::Chunks } else { Purpose::General };
            let (own, failures) = (lane % rails(&shared.address).count(), &shared.lanes[lane].failures);
            let first = own + failures.load(Ordering::Relaxed);
            let result = shared.connector.connect_on(purpose, (&shared.address, first)).await;
            let mut release = None;
            let state = match result {
                Ok((connection, rail)) => {
                    failures.store(0, Ordering::Relaxed);
                    let missed = rails(&shared.address).nth(own).filter(|_| rail != own).map(str::to_owned);
                    let connection = Arc::new(connection);
                    release = Some(release_when_outdated(Arc::downgrade(&shared), lane, &connection, missed));
                    State::Up(connection)
                }
                Err(error) => {
                    failures.fetch_add(1, Ordering::Relaxed);
                    tracing::debug!(%error, "cannot connect");
                    State::Failed { since: Instant::now(), error }
                }
            };
            *shared.lanes[lane].lock() = state;
            drop((done, shared));
            if let Some(release) = release {
                release.await;
            }
        });
        attempt
    }
}

/// Takes a connection out of its lane when another key becomes the current one, so that the old key can be retired,
/// or when the lane's `missed` rail works again. Requests in flight keep the connection open until they end, and the next
/// request makes a new one.
fn release_when_outdated(
    shared: Weak<Shared>,
    lane: usize,
    connection: &Arc<Connection>,
    missed: Option<String>,
) -> impl Future<Output = ()> + use<> {
    let (closed, superseded, old) = (connection.closed(), connection.key_superseded(), Arc::downgrade(connection));
    async move {
        if let Some(rail) = &missed {
            tracing::debug!(rail, "a connection uses another address of this host");
        }
        tokio::select! {
            () = closed => return,
            () = superseded => {}
            () = rails::until_up(missed.as_deref().unwrap_or_default()), if missed.is_some() => {}
        }
        let Some(shared) = shared.upgrade() else { return };
        let mut state = shared.lanes[lane].lock();
        if matches!(&*state, State::Up(connection) if std::ptr::eq(Arc::as_ptr(connection), old.as_ptr())) {
            *state = State::Idle;
        }
    }
}

impl Lane {
    fn lock(&self) -> MutexGuard<'_, State> {
        // The state is only ever replaced as a whole, so ignore poisoning.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[path = "peer_tests.rs"]
mod tests;
