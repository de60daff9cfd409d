//! The RDMA path to one host: sets links up when they are needed, and leaves it alone for a while after a failure.
//!
//! There is at most one link to each of the host's addresses. They are set up one at a time, and a call takes the link
//! with the fewest calls. Calls wait for an attempt only while there is no link.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use forebay_wire::frame::rdma::{CREDITS, INLINE_BYTES, Nonce, Offer};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::envelope::{self, Envelope};
use super::fabric::QueuePair;
use super::link::{Call, Link};
use super::lock;
use super::proof::{Nonces, draw_nonce};
use super::transport::Enabled;
use crate::connection::{Answer, Connection, Connector};
use crate::key::ClusterKey;
use crate::payload::Payload;
use crate::seal::Side;

/// What became of a request that was offered to RDMA. Unless it was answered, it is repeated over TCP.
#[derive(Debug)]
pub(crate) enum Attempt {
    Answered(Answer),
    /// The host has not carried it out.
    NotSent,
    /// The host may have carried it out.
    Unknown,
}

/// Why there is no link to a host.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub reason: String,
    /// The host does not answer over TCP either.
    pub unreachable: bool,
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { reason, unreachable: false }
    }
}

/// The RDMA path to one host. Dropping it ends the links.
#[derive(Debug)]
pub(crate) struct Route {
    connector: Connector,
    address: String,
    most_links: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The one that was used longest ago comes first.
    links: Vec<OpenLink>,
    /// The most addresses that the host has offered, up to the limit on links.
    wanted_links: usize,
    dialing: Dialing,
}

#[derive(Clone, Debug)]
struct OpenLink {
    ip: IpAddr,
    is_sealed: bool,
    calls: mpsc::Sender<Call>,
    /// Each call that the link has not finished holds a clone, even if its caller has left.
    load: Arc<()>,
}

/// The state of the next link.
#[derive(Debug)]
enum Dialing {
    Idle,
    /// The attempt drops the sender of `done` after it has changed the state. Calls wait for it until `wait_until`.
    Connecting {
        done: watch::Receiver<()>,
        wait_until: Instant,
    },
    Down {
        failure: Failure,
        retry_at: Instant,
    },
}

impl State {
    /// Takes the link with the fewest calls, and equal ones in turn. So calls avoid a link that has stopped replying.
    fn choose(&mut self) -> Option<OpenLink> {
        let (place, link) = self.links.iter().enumerate().min_by_key(|(_, link)| Arc::strong_count(&link.load))?;
        let chosen = link.clone();
        self.links[place..].rotate_left(1);
        Some(chosen)
    }
}

impl Route {
    pub fn new(connector: Connector, address: String, most_links: usize) -> Arc<Self> {
        let state = Mutex::new(State { links: Vec::new(), wanted_links: 1, dialing: Dialing::Idle });
        Arc::new(Self { connector, address, most_links, state })
    }

    /// Sends a chunk request over a link, if there is one, and waits for the reply at most until `until`.
    pub async fn call(self: &Arc<Self>, body: &[u8], payload: &Payload, reply_bytes: usize, until: Instant) -> Attempt {
        let Some(enabled) = self.connector.transport().enabled() else { return Attempt::NotSent };
        if let Some((mut done, wait_until)) = self.connecting(enabled) {
            // Whichever way the wait ends, the state says what to do.
            let _ = timeout_at(wait_until.min(until), done.changed()).await;
        }
        let chosen = lock(&self.state).choose();
        let Some(OpenLink { calls, load, is_sealed, .. }) = chosen else { return Attempt::NotSent };
        let (caller, attempt) = oneshot::channel();
        let (payload, seal) = if is_sealed && payload.len() > INLINE_BYTES {
            let Some((sealed, seal)) = envelope::seal(payload) else { return Attempt::NotSent };
            (sealed, Some(seal))
        } else {
            (payload.contiguous(), None)
        };
        let call = Call { body: Bytes::copy_from_slice(body), payload, seal, reply_bytes, until, caller, load };
        if !matches!(timeout_at(until, calls.send(call)).await, Ok(Ok(()))) {
            return Attempt::NotSent;
        }
        timeout_at(until, attempt).await.ok().and_then(Result::ok).unwrap_or(Attempt::Unknown)
    }

    /// Starts to connect if that is due; the future says why there is no link.
    pub(super) fn connect(self: Arc<Self>, enabled: &Enabled) -> impl Future<Output = Result<(), Failure>> + use<> {
        let connecting = self.connecting(enabled);
        async move {
            if let Some((mut done, _)) = connecting {
                // The sender is only ever dropped.
                let _ = done.changed().await;
            }
            let state = lock(&self.state);
            match &state.dialing {
                Dialing::Down { failure, .. } if state.links.is_empty() => Err(failure.clone()),
                _ => Ok(()),
            }
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    #[cfg(test)]
    pub(super) fn links(&self) -> usize {
        lock(&self.state).links.len()
    }

    /// Whether the last attempt or link has failed.
    #[cfg(test)]
    pub(super) fn is_pausing(&self) -> bool {
        matches!(lock(&self.state).dialing, Dialing::Down { .. })
    }

    /// Starts an attempt to connect if one is due. Returns the attempt in flight, unless there is a link.
    fn connecting(self: &Arc<Self>, enabled: &Enabled) -> Option<(watch::Receiver<()>, Instant)> {
        let mut state = lock(&self.state);
        // A link or an attempt that ended without changing the state died with its runtime.
        state.links.retain(|link| !link.calls.is_closed());
        if state.links.len() >= state.wanted_links {
            return None;
        }
        let is_first = state.links.is_empty();
        let wait_until = match &state.dialing {
            Dialing::Down { retry_at, .. } if Instant::now() < *retry_at => return None,
            Dialing::Connecting { done, wait_until } if done.has_changed().is_ok() => {
                return is_first.then(|| (done.clone(), *wait_until));
            }
            Dialing::Idle | Dialing::Connecting { .. } if is_first => Instant::now() + enabled.timing.first_wait,
            // Neither a further link nor a path that has failed before holds calls up.
            _ => Instant::now(),
        };
        let (finished, done) = watch::channel(());
        state.dialing = Dialing::Connecting { done: done.clone(), wait_until };
        let linked = state.links.iter().map(|link| link.ip).collect();
        // A runtime that is shutting down drops the task at once.
        drop(state);
        let (connector, address) = (self.connector.clone(), self.address.clone());
        let dial = Dial { connector, address, enabled: enabled.clone(), linked };
        tokio::spawn(dial.run(Arc::downgrade(self), finished));
        is_first.then_some((done, wait_until))
    }
}

/// The task of one link, from the first connection attempt to its end.
struct Dial {
    connector: Connector,
    address: String,
    enabled: Enabled,
    /// The addresses that had links when it started.
    linked: Vec<IpAddr>,
}

impl Dial {
    async fn run(self, route: Weak<Route>, finished: watch::Sender<()>) {
        let (mut link, ip, offered) = match self.establish().await {
            Ok(established) => established,
            Err(failure) => return change(&route, |_, state| self.not_connected(state, failure)),
        };
        let (sender, mut calls) = mpsc::channel(CREDITS);
        self.connector.transport().note(&self.address, None);
        change(&route, |route, state| {
            state.links.push(OpenLink { ip, is_sealed: link.is_sealed(), calls: sender, load: Arc::new(()) });
            state.wanted_links = state.wanted_links.max(offered.min(route.most_links));
            state.dialing = Dialing::Idle;
        });
        drop(finished);
        let result = link.run(&mut calls, &self.enabled.timing).await;
        change(&route, |_, state| self.ended(state, ip, result));
        drop(link);
        calls.close();
        while let Some(call) = calls.recv().await {
            // A caller that has left does not mind.
            let _ = call.caller.send(Attempt::NotSent);
        }
    }

    fn not_connected(&self, state: &mut State, failure: Failure) {
        state.dialing = if self.linked.is_empty() {
            self.connector.transport().note(&self.address, Some(&failure));
            self.down(failure)
        } else if state.links.is_empty() {
            // The other links have ended meanwhile, and their addresses have not been tried.
            Dialing::Idle
        } else {
            tracing::debug!(host = self.address, reason = failure.reason, "no further RDMA link");
            self.down(failure)
        };
    }

    fn ended(&self, state: &mut State, ip: IpAddr, result: Result<(), String>) {
        state.links.retain(|link| link.ip != ip);
        let next = match result.map_err(Failure::from) {
            Ok(()) if state.links.is_empty() => Dialing::Idle,
            Ok(()) => return,
            Err(failure) if state.links.is_empty() => {
                self.connector.transport().note(&self.address, Some(&failure));
                self.down(failure)
            }
            Err(failure) => {
                let reason = &failure.reason;
                tracing::info!(host = self.address, %ip, %reason, "an RDMA link failed; the others carry its chunks");
                self.down(failure)
            }
        };
        if !matches!(state.dialing, Dialing::Connecting { .. }) {
            state.dialing = next;
        }
    }

    fn down(&self, failure: Failure) -> Dialing {
        let timing = &self.enabled.timing;
        let pause = if failure.unreachable { timing.retry_unreachable } else { timing.retry };
        Dialing::Down { failure, retry_at: Instant::now() + pause }
    }

    /// Tries the host's RDMA addresses that have no link, each with an offer of its own. Also returns the address that
    /// worked, and how many of its family the host offers.
    async fn establish(&self) -> Result<(Link, IpAddr, usize), Failure> {
        if !self.linked.is_empty() && self.enabled.fabric.is_crowded() {
            return Err("the buffer pool is kept for first links".to_owned().into());
        }
        let connected = self.connector.connect(&self.address).await;
        let connection = Arc::new(connected.map_err(|error| Failure { reason: error.to_string(), unreachable: true })?);
        // An adapter may have an address of each family, and needs only one link.
        let is_free = |ip: IpAddr| self.linked.iter().all(|linked| *linked != ip && linked.is_ipv4() == ip.is_ipv4());
        let mut tried: Vec<SocketAddr> = Vec::new();
        let mut reasons = Vec::new();
        loop {
            let (offered, nonce, is_sealed) = self.offer(&connection).await?;
            let left: Vec<SocketAddr> =
                offered.iter().copied().filter(|address| is_free(address.ip()) && !tried.contains(address)).collect();
            // Further links go to random addresses, so that nodes with few links together use all adapters.
            let place = if self.linked.is_empty() { 0 } else { usize::from(nonce[0]) % left.len().max(1) };
            let Some(&address) = left.get(place) else {
                return Err("the host offers no further RDMA address".to_owned().into());
            };
            let late = |_| Err("no RDMA connection in time".to_owned());
            let connecting = self.connect(connection.link_key(), address, nonce, is_sealed);
            let linked = match timeout(self.enabled.timing.offer, connecting).await.unwrap_or_else(late) {
                Ok((pair, envelope)) => {
                    let mut link = Link::new(pair, envelope, connection.clone());
                    link.probe(&self.enabled.timing).await.map(|()| link)
                }
                Err(reason) => Err(reason),
            };
            match linked {
                Ok(link) => {
                    tracing::debug!(host = self.address, ip = %address.ip(), "an RDMA link is up");
                    let alike = offered.iter().filter(|other| other.is_ipv4() == address.is_ipv4()).count();
                    return Ok((link, address.ip(), alike));
                }
                Err(reason) => reasons.push(format!("{reason} (at {})", address.ip())),
            }
            tried.push(address);
            if left.len() == 1 || tried.len() >= offered.len() {
                return Err(reasons.join(", ").into());
            }
        }
    }

    /// Also returns whether the link is to be sealed.
    async fn offer(&self, connection: &Connection) -> Result<(Vec<SocketAddr>, Nonce, bool), Failure> {
        let answer = connection.request_offer(crate::handshake::DEADLINE).await;
        let answer = answer.map_err(|error| Failure { reason: error.to_string(), unreachable: true })?;
        match forebay_wire::decode(&answer.body).map_err(|error| error.to_string())? {
            Offer::Listening { addresses, nonce } => Ok((addresses, nonce, false)),
            Offer::Sealed { addresses, nonce } => Ok((addresses, nonce, true)),
            Offer::Unavailable { reason } => Err(format!("the host does not use RDMA: {reason}").into()),
        }
    }

    async fn connect(
        &self,
        key: &ClusterKey,
        address: SocketAddr,
        host: Nonce,
        is_sealed: bool,
    ) -> Result<(Box<dyn QueuePair>, Envelope), String> {
        let nonces = Nonces { host, caller: draw_nonce()? };
        let connected = self.enabled.fabric.connect(address, is_sealed, &nonces.prove(key, Side::Caller)).await;
        let (pair, theirs) = connected.map_err(|error| error.to_string())?;
        if Nonces::verify(&theirs, key, Side::Host) != Some(nonces) {
            return Err("the RDMA listener did not prove that it is the host that made the offer".to_owned());
        }
        Ok((pair, nonces.envelope(key, Side::Caller, is_sealed)))
    }
}

fn change(route: &Weak<Route>, apply: impl FnOnce(&Route, &mut State)) {
    if let Some(route) = route.upgrade() {
        apply(&route, &mut lock(&route.state));
    }
}
