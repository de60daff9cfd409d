//! The cluster group: its real core, on the leader of shard 0, persisted in that shard's log. Models `server`'s
//! `cluster_service.rs`.

use std::rc::Rc;

use bytes::Bytes;
use forebay_cluster::Cluster;
use forebay_env::Batch;
use forebay_meta::Input;
use forebay_types::{HostId, ShardId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::MetaReply;

use super::host::Host;
use super::metadata::{Metadata, OUTSIDE};
use super::world::{MS, World};
use crate::net::Node;

/// A gap this long between ticks means that the leader itself was stalled.
const STALL_MS: u64 = 5_000;
/// An administrator's delay before retrying.
const RETRY_DELAY_NS: u64 = 500 * MS;
/// The shard that hosts the cluster group.
const SHARD: ShardId = ShardId(0);

/// The core, in the term in which it was loaded.
pub(super) struct LeaderCore {
    term: u64,
    core: Cluster,
}

impl World {
    /// Sends a request to the leader of shard 0.
    pub async fn call_group(self: &Rc<Self>, from: Node, request: ClusterRequest) -> Option<ClusterReply> {
        let asked = |host: Rc<Host>| async move {
            if let Metadata::OneCopy(_) = host.world.metadata {
                // Simulate the log's flush latency.
                host.world.tasks.sleep(host.world.flush_nanos()).await;
            }
            host.world.leads(host.id, SHARD)?;
            host.world.handle(host.id, request).await
        };
        self.call_leader(from, SHARD, asked).await?
    }

    /// Handles a request on a host and replies once its effects are logged. Returns `None` if the host is not the
    /// leader.
    async fn handle(self: &Rc<Self>, host: HostId, request: ClusterRequest) -> Option<ClusterReply> {
        let handle = |core: &mut Cluster, now_ms| {
            let outcome = core.handle(now_ms, request, true);
            (outcome.reply, outcome.stores)
        };
        self.with_group(host, handle).await
    }

    /// Sends a new administrative request, and returns the reply or the reason for refusal.
    pub async fn administer(self: &Rc<Self>, request: AdminRequest) -> Result<ClusterReply, String> {
        let id = Uuid(u128::from(self.next_number()).to_be_bytes());
        let request = ClusterRequest::Admin { id, request };
        let reply = match (&self.metadata, self.leader(SHARD)) {
            (Metadata::OneCopy(_), None) => None,
            (Metadata::OneCopy(_), Some(leader)) => self.handle(leader, request).await,
            // Retry with the same id, because the request may already have been applied.
            (Metadata::Replicated(_), _) => loop {
                match self.call_group(OUTSIDE, request.clone()).await {
                    None => self.tasks.sleep(RETRY_DELAY_NS).await,
                    reply => break reply,
                }
            },
        };
        match reply {
            None => Err("the cluster group has no leader".into()),
            Some(ClusterReply::Error(error)) => Err(error.to_string()),
            Some(reply) => Ok(reply),
        }
    }

    /// Runs `act` on a host's core and logs the result. Returns `None` if the host is not the leader, or loses
    /// leadership meanwhile.
    async fn with_group<T>(
        self: &Rc<Self>,
        host: HostId,
        act: impl FnOnce(&mut Cluster, u64) -> (T, Batch),
    ) -> Option<T> {
        let group = self.group_of(host);
        let mut led = group.lock().await;
        let (now_ms, term) = (self.tasks.now() / MS, self.leads(host, SHARD)?);
        if led.as_ref().is_none_or(|led| led.term != term) {
            let load = |shard: &super::metadata::AnyShard| {
                Cluster::load(now_ms, &shard.cluster_state()).expect("store failed").expect("there is a map")
            };
            *led = Some(LeaderCore { term, core: self.read_led(host, SHARD, load)? });
        }
        let (answer, stores) = act(&mut led.as_mut()?.core, now_ms);
        if self.keep(host, stores).await && self.leads(host, SHARD) == Some(term) {
            return Some(answer);
        }
        // The next leader reloads the core from the log.
        *led = None;
        None
    }

    /// Logs the core's decisions, and returns whether they were committed.
    async fn keep(self: &Rc<Self>, host: HostId, stores: Batch) -> bool {
        if stores.is_empty() {
            return self.read_led(host, SHARD, |_| ()).is_some();
        }
        let writes =
            stores.writes.into_iter().map(|(key, value)| (Bytes::copy_from_slice(&key), value.map(Bytes::from)));
        let input = Input::Cluster { writes: writes.collect() };
        let kept = match &self.metadata {
            Metadata::OneCopy(_) => self.carry_out_by(&self.true_map(), SHARD, input),
            Metadata::Replicated(_) => self.submit(host, SHARD, input).await,
        };
        kept == MetaReply::Done
    }

    /// Advances the cluster group's clock, if this host leads it.
    pub async fn tick_group(self: &Rc<Self>, host: HostId, since_ms: u64) {
        let tick = |core: &mut Cluster, now_ms| {
            if since_ms >= STALL_MS {
                core.record_stall(since_ms);
            }
            ((), core.tick(now_ms))
        };
        // A decision that is not logged now is made again, here or by the next leader.
        self.with_group(host, tick).await;
    }

    /// Returns the latest committed cluster map.
    pub fn true_map(&self) -> ClusterMap {
        self.newest_map.borrow().clone()
    }
}
