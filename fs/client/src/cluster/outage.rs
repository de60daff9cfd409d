//! What a client does when hosts do not answer: it calls a single one through another host, and a hard mount waits for
//! the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_net::{Peer, Role};
use forebay_types::{HostId, PgId};
use forebay_wire::map::{ClusterMap, HostState};

use crate::ClientError;
use crate::cluster::{Cluster, RetryBudget, SHARD_TIMEOUT};

/// The timeout of a hard mount: ten years.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The pause between two checks of a host. No event signals that a link works again.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Hosts that one check tries as the relay.
const RELAYS_TRIED: usize = 3;
/// How long recalls avoid a host that could not reach a tier.
const MOVER_AVOIDED: Duration = Duration::from_secs(600);

pub(crate) struct Outages {
    /// Hosts have no relays: the cluster group marks one as down that others cannot reach.
    may_relay: bool,
    is_hard: AtomicBool,
    /// The hosts that a task is checking.
    checked: Mutex<BTreeSet<HostId>>,
    /// When the host at an address last failed to reach a tier.
    stuck_movers: Mutex<BTreeMap<String, Instant>>,
}

impl Outages {
    pub fn new(role: Role) -> Self {
        Self {
            may_relay: role == Role::Client,
            is_hard: AtomicBool::new(false),
            checked: Mutex::default(),
            stuck_movers: Mutex::default(),
        }
    }

    fn checked(&self) -> MutexGuard<'_, BTreeSet<HostId>> {
        self.checked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cluster {
    /// From now on, operations wait for hosts that do not answer, however long that takes (mount option `hard`). The
    /// timeout still bounds the waits for space, for cold tiers and for data that is lost.
    pub fn wait_through_outages(&self) {
        self.shared.outages.is_hard.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_hard(&self) -> bool {
        self.shared.outages.is_hard.load(Ordering::Relaxed)
    }

    pub(crate) fn avoid_mover(&self, address: String) {
        self.shared.outages.stuck_movers.lock().unwrap_or_else(PoisonError::into_inner).insert(address, Instant::now());
    }

    pub(crate) fn avoids_mover(&self, address: &str) -> bool {
        let stuck = self.shared.outages.stuck_movers.lock().unwrap_or_else(PoisonError::into_inner);
        stuck.get(address).is_some_and(|since| since.elapsed() < MOVER_AVOIDED)
    }

    /// The budget of an operation that waits for hosts.
    pub(crate) fn retry_budget(&self) -> RetryBudget {
        RetryBudget::new(if self.is_hard() { FOREVER } else { self.options().timeout })
    }

    /// Runs work that other nodes wait for. It ends at the timeout on a hard mount too.
    pub(crate) async fn for_others(
        &self,
        work: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), ClientError> {
        let budget = RetryBudget::new(if self.is_hard() { self.options().timeout } else { FOREVER });
        budget.within("another node is waiting", work).await
    }

    /// Whether the hosts of all drives of a placement group answer.
    pub(crate) async fn reaches_group(&self, map: &ClusterMap, pg: PgId) -> bool {
        let drives = map.group(pg).into_iter().flat_map(|group| &group.drives);
        let peers: Vec<Peer> = drives.filter_map(|drive| self.host(map, map.drive(*drive)?.host)).collect();
        let answers = |peer: Peer| async move { peer.answers(peer.relay().as_ref(), SHARD_TIMEOUT).await };
        !futures::future::join_all(peers.into_iter().map(answers)).await.contains(&false)
    }

    /// Checks in the background whether only this client cannot reach a host, and has its calls relayed while that is so.
    pub(crate) fn suspect_host(&self, host: HostId) {
        let outages = &self.shared.outages;
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if !outages.may_relay || !outages.checked().insert(host) {
            return;
        }
        let this = self.clone();
        runtime.spawn(async move {
            loop {
                let is_relayed = this.choose_relay(host).await.is_some();
                // Nothing announces that the direct link works again.
                tokio::time::sleep(CHECK_INTERVAL).await;
                if !is_relayed {
                    break;
                }
            }
            this.shared.outages.checked().remove(&host);
        });
    }

    async fn choose_relay(&self, host: HostId) -> Option<Peer> {
        let map = self.known_map()?;
        let peer = self.host(&map, host)?;
        let (before, mut chosen) = (peer.relay(), None);
        if map.host(host)?.state == HostState::Up && !peer.answers(None, SHARD_TIMEOUT).await {
            let mut others: Vec<_> = map.hosts.iter().filter(|it| it.id != host && it.state == HostState::Up).collect();
            // The clients of a rack should not all choose one host.
            let first = self.answers() as usize % others.len().max(1);
            others.rotate_left(first);
            let others: Vec<Peer> = others.iter().take(RELAYS_TRIED).map(|it| self.peer(&it.address)).collect();
            for relay in before.clone().into_iter().chain(others) {
                if peer.answers(Some(&relay), SHARD_TIMEOUT).await {
                    chosen = Some(relay);
                    break;
                }
            }
        }
        peer.set_relay(chosen.as_ref());
        match (&before, &chosen) {
            (None, Some(relay)) => {
                tracing::info!(host = peer.address(), relay = relay.address(), "calling a host through another")
            }
            (Some(_), None) => tracing::info!(host = peer.address(), "calling a host directly again"),
            _ => {}
        }
        chosen
    }
}
