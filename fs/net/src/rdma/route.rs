//! The RDMA path to one host: sets a link up when it is needed, and leaves it alone for a while after a failure.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use forebay_wire::frame::rdma::{CREDITS, Nonce, Offer};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::fabric::QueuePair;
use super::link::{Call, Link};
use super::lock;
use super::proof::{Nonces, Side, draw_nonce};
use super::transport::Enabled;
use crate::connection::{Answer, Connection, Connector};
use crate::error::NetError;
use crate::key::ClusterKey;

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

/// The RDMA path to one host. Dropping it ends the link.
#[derive(Debug)]
pub(crate) struct Route {
    connector: Connector,
    address: String,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Idle,
    /// The attempt drops the sender of `done` after it has changed the state. Calls wait for it until `wait_until`.
    Connecting {
        done: watch::Receiver<()>,
        wait_until: Instant,
    },
    Up(mpsc::Sender<Call>),
    Down {
        failure: Failure,
        retry_at: Instant,
    },
}

impl Route {
    pub fn new(connector: Connector, address: String) -> Arc<Self> {
        Arc::new(Self { connector, address, state: Mutex::new(State::Idle) })
    }

    /// Sends a chunk request over the link, if there is one, and waits for the reply at most until `until`.
    pub async fn call(self: &Arc<Self>, body: &[u8], payload: &Bytes, reply_bytes: usize, until: Instant) -> Attempt {
        let Some(enabled) = self.connector.transport().enabled() else { return Attempt::NotSent };
        if let Some((mut done, wait_until)) = self.connecting(enabled) {
            // Whichever way the wait ends, the state says what to do.
            let _ = timeout_at(wait_until.min(until), done.changed()).await;
        }
        let calls = match &*lock(&self.state) {
            State::Up(calls) => calls.clone(),
            _ => return Attempt::NotSent,
        };
        let (caller, attempt) = oneshot::channel();
        let call = Call { body: Bytes::copy_from_slice(body), payload: payload.clone(), reply_bytes, until, caller };
        if !matches!(timeout_at(until, calls.send(call)).await, Ok(Ok(()))) {
            return Attempt::NotSent;
        }
        timeout_at(until, attempt).await.ok().and_then(Result::ok).unwrap_or(Attempt::Unknown)
    }

    /// Starts to connect if that is due; the future says how it ended.
    pub(super) fn connect(self: Arc<Self>, enabled: &Enabled) -> impl Future<Output = Result<(), Failure>> + use<> {
        let connecting = self.connecting(enabled);
        async move {
            if let Some((mut done, _)) = connecting {
                // The sender is only ever dropped.
                let _ = done.changed().await;
            }
            match &*lock(&self.state) {
                State::Down { failure, .. } => Err(failure.clone()),
                _ => Ok(()),
            }
        }
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// The attempt to connect that is in flight, after starting one if it is due.
    fn connecting(self: &Arc<Self>, enabled: &Enabled) -> Option<(watch::Receiver<()>, Instant)> {
        let mut state = lock(&self.state);
        let wait_until = match &*state {
            State::Up(calls) if !calls.is_closed() => return None,
            State::Down { retry_at, .. } if Instant::now() < *retry_at => return None,
            State::Connecting { done, wait_until } if done.has_changed().is_ok() => {
                return Some((done.clone(), *wait_until));
            }
            // A path that has failed before does not hold calls up.
            State::Down { .. } => Instant::now(),
            // A link or an attempt that ended without changing the state died with its runtime.
            State::Idle | State::Up(_) | State::Connecting { .. } => Instant::now() + enabled.timing.first_wait,
        };
        let (finished, done) = watch::channel(());
        *state = State::Connecting { done: done.clone(), wait_until };
        // A runtime that is shutting down drops the task at once.
        drop(state);
        let dial = Dial { connector: self.connector.clone(), address: self.address.clone(), enabled: enabled.clone() };
        tokio::spawn(dial.run(Arc::downgrade(self), finished));
        Some((done, wait_until))
    }
}

/// The task of one link, from the first connection attempt to its end.
struct Dial {
    connector: Connector,
    address: String,
    enabled: Enabled,
}

impl Dial {
    async fn run(self, route: Weak<Route>, finished: watch::Sender<()>) {
        let mut link = match self.establish().await {
            Ok(link) => link,
            Err(failure) => return self.fail(&route, failure),
        };
        let (sender, mut calls) = mpsc::channel(CREDITS);
        self.connector.transport().note(&self.address, None);
        set(&route, State::Up(sender));
        drop(finished);
        match link.run(&mut calls, &self.enabled.timing).await {
            Ok(()) => set(&route, State::Idle),
            Err(reason) => self.fail(&route, reason.into()),
        }
        drop(link);
        calls.close();
        while let Some(call) = calls.recv().await {
            // A caller that has left does not mind.
            let _ = call.caller.send(Attempt::NotSent);
        }
    }

    fn fail(&self, route: &Weak<Route>, failure: Failure) {
        let timing = &self.enabled.timing;
        let pause = if failure.unreachable { timing.retry_unreachable } else { timing.retry };
        self.connector.transport().note(&self.address, Some(&failure));
        set(route, State::Down { failure, retry_at: Instant::now() + pause });
    }

    /// Tries the host's RDMA addresses in turn, each with an offer of its own.
    async fn establish(&self) -> Result<Link, Failure> {
        let connected = self.connector.connect(&self.address).await;
        let connection = connected.map_err(|error| Failure { reason: error.to_string(), unreachable: true })?;
        let mut reasons = Vec::new();
        loop {
            let (addresses, nonce) = self.offer(&connection).await?;
            let Some(&address) = addresses.get(reasons.len()) else {
                return Err("the host offers no further RDMA address".to_owned().into());
            };
            let late = |_| Err("no RDMA connection in time".to_owned());
            let connecting = self.connect(connection.link_key(), address, nonce);
            match timeout(self.enabled.timing.offer, connecting).await.unwrap_or_else(late) {
                Ok(pair) => return Ok(Link::new(pair, connection)),
                Err(reason) => reasons.push(format!("{reason} (at {})", address.ip())),
            }
            if reasons.len() >= addresses.len() {
                return Err(reasons.join(", ").into());
            }
        }
    }

    async fn offer(&self, connection: &Connection) -> Result<(Vec<SocketAddr>, Nonce), Failure> {
        let answer = connection.request_offer(crate::handshake::DEADLINE).await;
        let answer = answer.map_err(|error| match error {
            NetError::Unsupported { theirs, .. } => {
                Failure::from(format!("the host speaks protocol version {theirs}, which has no RDMA: upgrade it"))
            }
            error => Failure { reason: error.to_string(), unreachable: true },
        })?;
        match forebay_wire::decode(&answer.body).map_err(|error| error.to_string())? {
            Offer::Listening { addresses, nonce } => Ok((addresses, nonce)),
            Offer::Unavailable { reason } => Err(format!("the host does not use RDMA: {reason}").into()),
        }
    }

    async fn connect(&self, key: &ClusterKey, address: SocketAddr, host: Nonce) -> Result<Box<dyn QueuePair>, String> {
        let nonces = Nonces { host, caller: draw_nonce()? };
        let connected = self.enabled.fabric.connect(address, &nonces.prove(key, Side::Caller)).await;
        let (pair, theirs) = connected.map_err(|error| error.to_string())?;
        if Nonces::verify(&theirs, key, Side::Host) != Some(nonces) {
            return Err("the RDMA listener did not prove that it is the host that made the offer".to_owned());
        }
        Ok(pair)
    }
}

fn set(route: &Weak<Route>, state: State) {
    if let Some(route) = route.upgrade() {
        *lock(&route.state) = state;
    }
}
