//! The data-path simulation's interface to metadata, over either unreplicated shards ([`super::shards`]) or Raft
//! replicas ([`super::replicas`]).

use std::rc::Rc;

use forebay_meta::{HOST_SESSION, Input, OpenTable, Shard};
use forebay_types::{Cred, Epoch, HostId, OpId, ShardId, Timestamp};
use forebay_wire::cluster::ReplicaStatus;
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Mutation};

use super::host::Host;
use super::replicas::Replicas;
use super::shards::Shards;
use super::world::{FS, MS, World};
use crate::check::news::AppliedChange;
use crate::disk::Store;
use crate::net::Node;

pub(super) type AnyShard = Shard<Store>;

/// Timeout of a call to a shard's leader.
const LEADER_CALL_NS: u64 = 3_000 * MS;
/// Delay before looking for a shard's leader again.
const RETRY_DELAY_NS: u64 = 50 * MS;
/// The node that administrative requests come from.
pub(super) const OUTSIDE: Node = Node::Client(u32::MAX);

/// The metadata implementation of a run.
pub(super) enum Metadata {
    OneCopy(Shards),
    Replicated(Box<Replicas>),
}

/// The reply of a host that is not the leader.
pub(super) fn not_served(shard: ShardId) -> MetaReply {
    MetaReply::Error(MetaError::NotServed { shard, epoch: Epoch(0), leader: None })
}

impl World {
    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.profile.shards).map(ShardId)
    }

    /// Returns a shard's leader, if it has one.
    pub fn leader(&self, shard: ShardId) -> Option<HostId> {
        match &self.metadata {
            Metadata::OneCopy(shards) => shards.leader(shard),
            Metadata::Replicated(replicas) => replicas.leader(shard),
        }
    }

    /// The term in which a host leads a shard, as far as it knows.
    pub fn leads(&self, host: HostId, shard: ShardId) -> Option<u64> {
        match &self.metadata {
            Metadata::OneCopy(shards) => shards.leads(host, shard),
            Metadata::Replicated(replicas) => replicas.leads(host, shard),
        }
    }

    /// Reads a shard on a host whose leadership is confirmed.
    pub fn read_led<T>(&self, host: HostId, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        match &self.metadata {
            Metadata::OneCopy(shards) => shards.read_led(host, shard, read),
            Metadata::Replicated(replicas) => replicas.read_led(host, shard, self.tasks.now(), read),
        }
    }

    /// Reads a host's applied state of a shard, whether or not it leads.
    pub fn read_applied<T>(&self, host: HostId, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        match &self.metadata {
            Metadata::OneCopy(shards) => Some(read(&shards.get(shard).borrow().shard)),
            Metadata::Replicated(replicas) => replicas.read_applied(host, shard, read),
        }
    }

    /// Inspects a shard's current state and leader. Returns `None` if no replica is authoritative.
    pub fn look<T>(
        &self,
        shard: ShardId,
        look: impl FnOnce(Option<HostId>, &mut AnyShard, &mut OpenTable) -> T,
    ) -> Option<T> {
        match &self.metadata {
            Metadata::OneCopy(shards) => Some(shards.look(shard, look)),
            Metadata::Replicated(replicas) => replicas.look(shard, self.tasks.now(), look),
        }
    }

    /// Returns the replica status that a host sends with its heartbeats.
    pub fn replica_status(&self, host: HostId) -> Vec<ReplicaStatus> {
        match &self.metadata {
            Metadata::OneCopy(shards) => shards.status(host, &self.true_map()),
            Metadata::Replicated(replicas) => replicas.status(host),
        }
    }

    /// The time by a host's clock.
    pub fn wall_of(&self, host: HostId) -> Timestamp {
        match &self.metadata {
            Metadata::OneCopy(_) => self.wall(),
            Metadata::Replicated(replicas) => replicas.wall(host, self.tasks.now()),
        }
    }

    /// Logs and applies an input on a shard that the host leads.
    pub async fn submit(self: &Rc<Self>, host: HostId, shard: ShardId, input: Input) -> MetaReply {
        match &self.metadata {
            Metadata::OneCopy(_) => self.submit_to_copy(host, shard, input).await,
            Metadata::Replicated(_) => self.submit_to_log(host, shard, input).await,
        }
    }

    /// Runs one of the simulator's own operations on a shard's leader, retrying until it is answered. An unanswered
    /// attempt may also have taken effect.
    pub async fn carry_out(self: &Rc<Self>, shard: ShardId, op: MutateOp) -> MetaReply {
        loop {
            // Replicated runs take a number too, so that the ids in regression seeds stay the same.
            let id = OpId { session: HOST_SESSION, sequence: self.next_number() };
            if let Metadata::OneCopy(_) = &self.metadata {
                let mutation = Mutation { fs: FS, id, acknowledged_below: 0, cred: Cred::ROOT, op };
                return self.carry_out_by(&self.true_map(), shard, Input::Mutate(Box::new(mutation)));
            }
            let input = forebay_meta::host_mutation(FS, op.clone());
            let submit = |host: Rc<Host>| async move { host.world.submit(host.id, shard, input).await };
            match self.call_leader(OUTSIDE, shard, submit).await {
                None | Some(MetaReply::Error(MetaError::Busy | MetaError::NotServed { .. })) => {}
                Some(reply) => return reply,
            }
            self.tasks.sleep(RETRY_DELAY_NS).await;
        }
    }

    /// Runs `act` on a shard's leader.
    pub async fn call_leader<T: 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        from: Node,
        shard: ShardId,
        act: impl FnOnce(Rc<Host>) -> F,
    ) -> Option<T> {
        let leader = self.leader(shard)?;
        self.call(from, leader, LEADER_CALL_NS, act).await
    }

    /// Updates the oracle when the first replica applies an entry.
    pub fn hear(&self, news: AppliedChange) {
        let mut oracle = self.oracle.borrow_mut();
        match news {
            AppliedChange::AppliedMutation(done) => oracle.carried_out(&done, self.tasks.now()),
            AppliedChange::Erased(stripes) => stripes.into_iter().for_each(|stripe| oracle.forget(stripe)),
            AppliedChange::Map(map) => *self.newest_map.borrow_mut() = *map,
        }
    }
}
