//! What the peers of one connector share for chunks: the fabric, the byte counts, and why RDMA is not in use.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use forebay_rdma::Access;

use super::fabric::Fabric;
use super::route::{Failure, Route};
use super::{RdmaMode, RdmaRequired, TURNED_OFF, Timing, lock, verbs};

/// The chunk payload bytes that a caller has sent and received, by transport. Only answered requests count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChunkTraffic {
    /// Over TCP.
    pub tcp_bytes: u64,
    /// Over RDMA.
    pub rdma_bytes: u64,
    /// Why RDMA is not in use, or not with every host.
    pub rdma_unused: Option<String>,
}

/// What a link is made with.
#[derive(Clone)]
pub(super) struct Enabled {
    pub fabric: Arc<dyn Fabric>,
    pub timing: Timing,
}

/// The chunk transports of one connector. It uses only TCP until [`Self::start`].
#[derive(Default)]
pub(crate) struct Transport {
    rdma: OnceLock<Enabled>,
    /// Why the devices could not be opened the last time.
    unavailable: Mutex<Option<String>>,
    /// Tries to open them again.
    opening: Mutex<tokio::task::JoinSet<()>>,
    /// Why the last link or attempt failed, by host address.
    failures: Mutex<BTreeMap<String, String>>,
    tcp_bytes: AtomicU64,
    rdma_bytes: AtomicU64,
    /// Whether the latest connection for chunks is in clear text.
    is_clear: AtomicBool,
}

impl Transport {
    /// Opens the devices. Under [`RdmaMode::Require`], also connects `routes`: every host that answers must accept.
    pub async fn start(self: &Arc<Self>, mode: RdmaMode, routes: Vec<Arc<Route>>) -> Result<(), RdmaRequired> {
        if self.rdma.get().is_none() && lock(&self.unavailable).is_none() {
            let (open, timing) = (move || verbs::open(mode, Access::Exposed, Arc::default()), Timing::default());
            self.enable(open().await.map(|fabric| Enabled { fabric, timing }));
            if mode == RdmaMode::Auto && self.rdma.get().is_none() {
                self.keep_opening(open, timing);
            }
        }
        match self.rdma.get() {
            _ if mode != RdmaMode::Require => Ok(()),
            Some(enabled) => connect_all(enabled, routes).await,
            None => Err(self.unavailable()),
        }
        .map_err(|reason| RdmaRequired { reason })
    }

    /// Tries `open` at intervals.
    pub(super) fn keep_opening<F>(self: &Arc<Self>, open: impl Fn() -> F + Send + 'static, timing: Timing)
    where
        F: Future<Output = Result<Arc<dyn Fabric>, String>> + Send + 'static,
    {
        let this = Arc::downgrade(self);
        let enable = move |rdma| this.upgrade().into_iter().zip([rdma]).for_each(|(this, rdma)| this.enable(rdma));
        lock(&self.opening).spawn(async move {
            let fabric = verbs::open_later(open, timing.retry, |reason| enable(Err(reason))).await;
            enable(Ok(Enabled { fabric, timing }));
        });
    }

    /// Sets the fabric, or the reason that there is none. The first fabric stays.
    pub(super) fn enable(&self, rdma: Result<Enabled, String>) {
        match rdma {
            Ok(enabled) => drop(self.rdma.set(enabled)),
            Err(reason) => *lock(&self.unavailable) = Some(reason),
        }
    }

    pub(super) fn enabled(&self) -> Option<&Enabled> {
        self.rdma.get()
    }

    fn unavailable(&self) -> String {
        lock(&self.unavailable).clone().unwrap_or_else(|| TURNED_OFF.to_owned())
    }

    /// Records that the link to a host has failed, or is up. Logs only changes.
    pub(super) fn note(&self, host: &str, failure: Option<&Failure>) {
        let mut failures = lock(&self.failures);
        match failure {
            Some(Failure { reason, unreachable }) => {
                let is_new = failures.insert(host.to_owned(), reason.clone()).is_none();
                if is_new && !unreachable {
                    tracing::info!(host, reason, "chunks travel over TCP instead of RDMA");
                }
            }
            None if failures.remove(host).is_some() => tracing::info!(host, "chunks travel over RDMA again"),
            None => {}
        }
    }

    pub fn note_clear(&self, is_clear: bool) {
        self.is_clear.store(is_clear, Ordering::Relaxed);
    }

    pub fn is_plain_tcp(&self) -> bool {
        self.rdma.get().is_none() && self.is_clear.load(Ordering::Relaxed)
    }

    pub fn count_tcp(&self, bytes: usize) {
        self.tcp_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn count_rdma(&self, bytes: usize) {
        self.rdma_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn traffic(&self) -> ChunkTraffic {
        let rdma_unused = match self.rdma.get() {
            None => Some(self.unavailable()),
            Some(_) => summary(&lock(&self.failures)),
        };
        let [tcp_bytes, rdma_bytes] = [&self.tcp_bytes, &self.rdma_bytes].map(|count| count.load(Ordering::Relaxed));
        ChunkTraffic { tcp_bytes, rdma_bytes, rdma_unused }
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.traffic().fmt(f)
    }
}

/// A host that is down does not count, so that a degraded cluster can be mounted, unless all are.
async fn connect_all(enabled: &Enabled, routes: Vec<Arc<Route>>) -> Result<(), String> {
    let attempts: Vec<_> =
        routes.into_iter().map(|route| (route.address().to_owned(), route.connect(enabled))).collect();
    let (mut linked, mut refused, mut down) = (0, BTreeMap::new(), BTreeMap::new());
    for (host, attempt) in attempts {
        match attempt.await {
            Ok(()) => linked += 1,
            Err(Failure { reason, unreachable }) => {
                let failures = if unreachable { &mut down } else { &mut refused };
                failures.insert(host, reason);
            }
        }
    }
    summary(if linked == 0 && refused.is_empty() { &down } else { &refused }).map_or(Ok(()), Err)
}

/// One line for any number of hosts without a link.
fn summary(failures: &BTreeMap<String, String>) -> Option<String> {
    let (host, reason) = failures.first_key_value()?;
    Some(match failures.len() {
        1 => format!("no link to {host}: {reason}"),
        hosts => format!("no link to {hosts} hosts; the first is {host}: {reason}"),
    })
}
