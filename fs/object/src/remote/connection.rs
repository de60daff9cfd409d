//! Sends requests to a tier's endpoints, with retries, failover and health checks.
//!
//! An endpoint that fails a request is marked down, and the request goes to another at once. A background task then
//! sends it a listing every few seconds, and marks it up when it responds.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use forebay_types::Backoff;
use forebay_wire::store::StoreSettings;
use forebay_wire::tier::TierError;

use super::backend::{self, Backend};
use super::balance::Balancer;
use super::fault::{Cause, Fault};
use super::page::{self, Cursor};
use super::replace::Naming;
use super::settings::{self, Root};
use super::upload::Conditions;
use super::{RemoteTier, lock};

const HEALTH_CHECK_EVERY: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::from_millis(100, 5_000);
/// Failures in a row, not counting failovers, after which a brief retry ends.
const BRIEF_FAILURES: u32 = 4;
const BRIEF_TIME: Duration = Duration::from_secs(15);
const PERSISTENT_TIME: Duration = Duration::from_secs(300);

/// How long a request is retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Retry {
    /// For a second or so. The caller loses nothing by repeating the operation, and shows the error meanwhile.
    Brief,
    /// For minutes, because a failure would throw away earlier work.
    Persistent,
}

/// The clients for one version of a tier's settings.
#[derive(Debug)]
pub(super) struct Connection {
    pub settings: StoreSettings,
    pub backends: Vec<Arc<Backend>>,
    pub conditions: Mutex<Conditions>,
    /// What the store has accepted in place of [`Naming::Quoted`], and when.
    pub naming: Mutex<Option<(Naming, Instant)>>,
    balancer: Mutex<Balancer>,
    root: Root,
}

/// Counts a request against its endpoint until it is dropped.
struct InFlight<'a> {
    connection: &'a Connection,
    endpoint: usize,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        lock(&self.connection.balancer).end(self.endpoint);
    }
}

impl Connection {
    pub fn new(root: &Root, settings: &StoreSettings) -> Result<Self, TierError> {
        let invalid = |reason: String| TierError::Invalid { reason: format!("tier {}: {reason}", root.bucket_url()) };
        settings::check(root.kind, settings).map_err(invalid)?;
        let backends = backend::build(root, settings).map_err(|fault| invalid(fault.text))?;
        let weights = (0..backends.len()).map(|at| settings.endpoints.get(at).map_or(1, |endpoint| endpoint.weight));
        let balancer = Mutex::new(Balancer::new(weights));
        let (conditions, naming) = Default::default();
        Ok(Self { settings: settings.clone(), backends, conditions, naming, balancer, root: root.clone() })
    }

    fn begin(&self) -> InFlight<'_> {
        InFlight { connection: self, endpoint: lock(&self.balancer).begin() }
    }

    /// Marks one of several endpoints as down, and returns whether another is up.
    fn fail_over(self: &Arc<Self>, endpoint: usize, fault: &Fault) -> bool {
        let mut balancer = lock(&self.balancer);
        if balancer.mark_down(endpoint) {
            tracing::warn!(endpoint = self.backends[endpoint].url, %fault, "an endpoint of a cold tier is down");
            tokio::spawn(check_health(Arc::downgrade(self), endpoint));
        }
        balancer.any_is_up()
    }
}

fn blames_endpoint(fault: &Fault) -> bool {
    matches!(fault.cause, Cause::Unreachable | Cause::Tls)
}

/// Runs until the endpoint responds, or until its settings have been replaced.
async fn check_health(connection: Weak<Connection>, endpoint: usize) {
    loop {
        tokio::time::sleep(HEALTH_CHECK_EVERY).await;
        let Some(connection) = connection.upgrade() else { return };
        let (backend, root) = (&connection.backends[endpoint], &connection.root);
        let listed = page::fetch(backend, root.kind, &root.key_prefix(""), &Cursor::Start, Some(1)).await;
        if !listed.is_err_and(|fault| blames_endpoint(&fault)) {
            tracing::info!(endpoint = backend.url, "an endpoint of a cold tier is up again");
            lock(&connection.balancer).mark_up(endpoint);
            return;
        }
    }
}

impl RemoteTier {
    /// Sends a request until it succeeds, fails permanently, or runs out of retries.
    pub(super) async fn request<T, F>(&self, retry: Retry, send: impl Fn(Arc<Backend>) -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let (started, mut backoff) = (Instant::now(), BACKOFF);
        let (mut failures, mut failovers) = (0, 0);
        loop {
            let connection = self.connection();
            let in_flight = connection.begin();
            let endpoint = in_flight.endpoint;
            let mut fault = match send(connection.backends[endpoint].clone()).await {
                Ok(reply) => return Ok(reply),
                Err(fault) => fault,
            };
            drop(in_flight);
            let endpoints = connection.backends.len();
            if endpoints > 1 && blames_endpoint(&fault) {
                // Even a bad certificate is transient here, because the other endpoints may only be down.
                fault.cause = Cause::Unreachable;
                if connection.fail_over(endpoint, &fault) && failovers < endpoints {
                    failovers += 1;
                    continue;
                }
            }
            // The old credentials may be revoked as soon as the new ones are in place.
            if !Arc::ptr_eq(&connection, &self.connection()) {
                continue;
            }
            failures += 1;
            let goes_on = match retry {
                Retry::Brief => failures < BRIEF_FAILURES && started.elapsed() < BRIEF_TIME,
                Retry::Persistent => failures < BRIEF_FAILURES || started.elapsed() < PERSISTENT_TIME,
            };
            if !(goes_on && fault.is_transient()) {
                return Err(fault);
            }
            tracing::debug!(%fault, "a request to a cold tier will be retried");
            tokio::time::sleep(jittered(backoff.failed())).await;
        }
    }
}

/// Spreads out the retries of requests that failed together.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(0.75 + f64::from(getrandom::u32().unwrap_or(0) % 512) / 1024.0)
}
