//! Lease renewal. One task long-polls every host that leads a shard this session is registered with. The polls renew the
//! leases and deliver revocations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use forebay_net::call_lease;
use forebay_types::{HostId, InodeId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest, LeaseStatus, Registration};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{POLL_PAUSE, POLL_SLACK, RENEW_AFTER, USABLE_LEASE};
use crate::file::Files;
use crate::shard::Shards;
use crate::write_back::WriteBack;

/// Longest time that a host holds a poll. Several polls fit into one lease period.
const POLL_WAIT: Duration = Duration::from_millis(2_500);

/// Renews, evicts and releases the leases of a session.
#[derive(Clone)]
pub(crate) struct LeaseKeeper {
    pub shards: Shards,
    pub files: Arc<Files>,
    pub write_back: Arc<WriteBack>,
}

/// A finished poll: the host, the registrations polled, the new lease expiry, and the results unless it failed.
type Polled = (HostId, Vec<Registration>, u64, Option<Vec<LeaseStatus>>);

/// Polls in flight, by host.
#[derive(Default)]
struct Polls {
    tasks: JoinSet<Polled>,
    in_flight: BTreeMap<HostId, (Vec<(ShardId, u64)>, tokio::task::AbortHandle)>,
}

impl LeaseKeeper {
    pub fn delegated_entry_ttl(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> Option<Duration> {
        let leases = &self.shards.leases;
        // Changing a split directory requires releasing its partitions while the kernel holds on to its entries.
        if leases.parts.layout(dir).is_some() {
            return None;
        }
        let owned = leases.delegations.owns(dir, name, target);
        let life = owned.then(|| Duration::from_nanos(leases.valid_for(dir.shard())))?;
        if life + RENEW_AFTER < USABLE_LEASE && leases.begin_renewal(dir.shard()) {
            tokio::spawn(self.clone().renew(dir.shard()));
        }
        Some(life)
    }

    /// Renews a shard's leases for a full period with a poll that does not wait. Other results are left to the long
    /// poll.
    async fn renew(self, shard: ShardId) -> Option<()> {
        let (leases, cluster) = (&self.shards.leases, &self.shards.cluster);
        let (_, number, seen) = leases.lock().registrations().into_iter().find(|(of, ..)| *of == shard)?;
        let peer = cluster.peer(&cluster.leader(&*cluster.known_map()?, shard)?.address);
        let (shards, valid_until) = (vec![Registration { shard, number, seen }], leases.valid_until());
        let request = LeaseRequest::Poll { session: self.shards.session.id(), shards, wait_ms: 0 };
        if let LeaseReply::Statuses(registrations) = call_lease(&peer, &request, POLL_SLACK).await.ok()?
            && matches!(&registrations[..], [LeaseStatus::Valid { revokes, .. }] if revokes.is_empty())
        {
            leases.renewed(shard, number, seen, valid_until);
        }
        Some(())
    }

    /// Background task that renews leases and handles revocations.
    pub async fn run_lease_renewal(self) {
        let mut polls = Polls::default();
        loop {
            self.start_polls(&mut polls).await;
            let leases = &self.shards.leases;
            let end = leases.lock().next_end(leases.now());
            let end = end.map(|end| leases.base + Duration::from_nanos(end));
            tokio::select! {
                polled = polls.tasks.join_next(), if !polls.tasks.is_empty() => {
                    if let Some(Ok(polled)) = polled {
                        polls.in_flight.remove(&polled.0);
                        self.handle_poll_result(polled).await;
                    }
                }
                () = leases.changed.notified() => {}
                () = tokio::time::sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => self.lapse().await,
            }
        }
    }

    /// Starts or restarts a poll on each host whose registered shards are not covered by a poll in flight.
    async fn start_polls(&self, polls: &mut Polls) {
        let Ok(map) = self.shards.cluster.map().await else { return };
        let mut wanted: BTreeMap<HostId, Vec<Registration>> = BTreeMap::new();
        for (shard, number, seen) in self.shards.leases.lock().registrations() {
            if let Some(host) = self.shards.cluster.leader(&map, shard) {
                wanted.entry(host.id).or_default().push(Registration { shard, number, seen });
            }
        }
        for (host, mut known) in wanted {
            known.sort_unstable_by_key(|known| known.shard);
            let about: Vec<(ShardId, u64)> = known.iter().map(|known| (known.shard, known.number)).collect();
            match polls.in_flight.get(&host) {
                Some((same, _)) if *same == about => continue,
                Some((_, old)) => old.abort(),
                None => {}
            }
            let Some(peer) = self.shards.cluster.host(&map, host) else { continue };
            let (session, valid_until) = (self.shards.session.id(), self.shards.leases.valid_until());
            let task = polls.tasks.spawn(async move {
                let wait_ms = POLL_WAIT.as_millis() as u32;
                let request = LeaseRequest::Poll { session, shards: known.clone(), wait_ms };
                match call_lease(&peer, &request, POLL_WAIT + POLL_SLACK).await {
                    Ok(LeaseReply::Statuses(registrations)) if registrations.len() == known.len() => {
                        (host, known, valid_until, Some(registrations))
                    }
                    failed => {
                        tracing::debug!(%host, ?failed, "lease poll failed");
                        tokio::time::sleep(POLL_PAUSE).await;
                        (host, known, valid_until, None)
                    }
                }
            });
            polls.in_flight.insert(host, (about, task));
        }
    }

    async fn handle_poll_result(&self, (host, known, valid_until, registrations): Polled) {
        let Some(registrations) = registrations else {
            // Any request to these shards finds their current leaders.
            if let Ok(map) = self.shards.cluster.map().await {
                known.iter().for_each(|known| self.shards.cluster.not_leader(&map, known.shard, host, None));
            }
            known.iter().for_each(|known| self.shards.register_in_background(known.shard, known.number));
            return;
        };
        self.shards.forget_sent_work();
        for (known, standing) in known.iter().zip(registrations) {
            match standing {
                LeaseStatus::Valid { told, revokes } => {
                    self.shards.leases.renewed(known.shard, known.number, told, valid_until);
                    if !revokes.is_empty() {
                        tokio::spawn(self.clone().return_lease(known.shard, known.number, revokes));
                    }
                }
                LeaseStatus::Unknown => self.shards.register_in_background(known.shard, known.number),
            }
        }
    }
}
