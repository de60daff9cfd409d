//! A surviving host's part in `forebay cluster recover`. It works on the store while the host's replicas are stopped.

use std::sync::Arc;

use forebay_consensus::{Committed, CommittedData, StoredLog, encode_members};
use forebay_env::{Batch, Durability, Kv};
use forebay_meta::{Entry, SPLIT_WINDOW, Shard, ShardConfig};
use forebay_net::{PeerInfo, Role};
use forebay_types::{LogPosition, ShardId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::raft::Members;
use forebay_wire::recovery::{RecoveryOrder, RecoveryStep, StoredReplica};

use crate::host::{Inner, Member};
use crate::metadata::AnyShard;

/// The store of a host, as a recovery uses it.
struct Replicas {
    kv: Arc<dyn Kv>,
    /// The settings of shard 0.
    config: ShardConfig,
}

impl Replicas {
    fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..self.config.shard_count).map(ShardId)
    }

    fn open(&self, shard: ShardId) -> anyhow::Result<(AnyShard, StoredLog<Arc<dyn Kv>>)> {
        let state = Shard::open(self.kv.clone(), ShardConfig { shard, ..self.config.clone() })?;
        Ok((state, StoredLog::open(self.kv.clone(), shard)?))
    }

    fn describe(&self, shard: ShardId) -> anyhow::Result<Option<StoredReplica>> {
        let (state, log) = self.open(shard)?;
        let Some(members) = state.members()? else { return Ok(None) };
        let voters = forebay_consensus::decode_members(&members)?.voters;
        Ok(Some(StoredReplica { shard, term: log.term(), last: log.last()?, voters }))
    }

    /// Lists the replicas that have a state. One that is unreadable counts as lost.
    fn list(&self) -> Vec<StoredReplica> {
        let unreadable = |error: anyhow::Error| {
            tracing::error!(%error, "a replica cannot be read, and is not used for the recovery");
            None
        };
        self.shards().filter_map(|shard| self.describe(shard).unwrap_or_else(unreadable)).collect()
    }

    /// Applies all of a replica's log, and then starts a group of one with a single write.
    fn promote(&self, shard: ShardId, order: &RecoveryOrder, now_s: i64) -> anyhow::Result<()> {
        let (mut state, log) = self.open(shard)?;
        anyhow::ensure!(state.members()?.is_some(), "this host has no replica of {shard}");
        while let entries = log.entries_after(state.applied().index)?
            && !entries.is_empty()
        {
            for Committed { at, data } in entries {
                match data {
                    CommittedData::Shard(bytes) => drop(state.apply(at, &Entry::decode(&bytes)?)?),
                    CommittedData::Empty | CommittedData::Members(_) => state.set_members(at, None)?,
                }
            }
        }
        let cluster = forebay_cluster::Cluster::load(0, &state.cluster_state())?.map(|mut cluster| {
            cluster.set_wall_clock(now_s);
            cluster.recover(order)
        });
        let first = LogPosition { index: state.applied().index + 1, term: order.term };
        let members = encode_members(&Members { voters: vec![order.host], learners: Vec::new() });
        let drive_of = |pg, index: u8| order.map.group(pg)?.drives.get(usize::from(index)).copied();
        let mut batch = state.recovery_batch(first, members, cluster.unwrap_or_default(), drive_of)?;
        StoredLog::reset(&self.kv, shard, Some(first), &mut batch)?;
        tracing::warn!(%shard, index = first.index, "a recovery starts a new group from this replica");
        Ok(self.kv.write(batch, Durability::Flushed)?)
    }

    fn erase(&self, shard: ShardId) -> anyhow::Result<()> {
        let mut batch = Batch::default();
        forebay_meta::forget(shard, &mut batch);
        StoredLog::reset(&self.kv, shard, None, &mut batch)?;
        self.kv.write(batch, Durability::Flushed)?;
        Ok(forebay_meta::erase(&*self.kv, shard)?)
    }

    fn run(&self, step: &RecoveryStep, now_s: i64) -> anyhow::Result<Vec<StoredReplica>> {
        match step {
            RecoveryStep::Inspect | RecoveryStep::Suspend => {}
            RecoveryStep::Promote(order) => {
                order.shards.iter().try_for_each(|shard| self.promote(*shard, order, now_s))?
            }
            RecoveryStep::Resume(order) => {
                self.shards().filter(|shard| !order.shards.contains(shard)).try_for_each(|shard| self.erase(shard))?;
                crate::host::identity::store_map(&*self.kv, &order.map, Durability::Flushed)?;
            }
        }
        Ok(self.list())
    }
}

impl Inner {
    pub(crate) async fn recover(&self, step: RecoveryStep) -> Result<Vec<StoredReplica>, ClusterError> {
        let Some(member) = self.member() else { return Ok(Vec::new()) };
        let split_above = self.config.split_above;
        // In a task of its own, so that a step is not left half done if the caller gives up.
        let step = tokio::spawn(async move { member.recover(step, split_above).await });
        let failed = |reason: String| ClusterError::Invalid { reason: format!("host {}: {reason}", self.config.name) };
        step.await.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(format!("{error:#}")))
    }
}

impl Member {
    /// Whether the peer is a host that a recovery has left out. It could overwrite the recovered state, or erase chunks.
    pub(crate) fn is_lost(&self, peer: &PeerInfo) -> bool {
        peer.role == Role::Host && self.map.get().host_named(&peer.name).is_some_and(|host| host.is_lost())
    }

    pub(crate) fn lost_refusal(peer: &PeerInfo) -> String {
        format!("a recovery has left out host {}: stop it, and see 'forebay cluster recover --help'", peer.name)
    }

    async fn recover(&self, step: RecoveryStep, split_above: u64) -> anyhow::Result<Vec<StoredReplica>> {
        let (mut is_suspended, map) = (self.is_suspended.lock().await, self.map.get());
        if let Some(failure) = self.metadata.failure() {
            anyhow::bail!("its metadata store has failed ({failure}): restart it, or empty its directory");
        }
        match &step {
            RecoveryStep::Inspect => {}
            RecoveryStep::Suspend => {
                self.metadata.suspend(true).await;
                *is_suspended = true;
            }
            RecoveryStep::Promote(order) | RecoveryStep::Resume(order) => {
                anyhow::ensure!((order.map.cluster, order.host) == (map.cluster, self.id), "it is not {}", order.host);
                anyhow::ensure!(*is_suspended, "it has restarted during the recovery");
            }
        }
        let (shard_count, receipt_key) = (map.shards.len() as u16, self.receipt_key.clone());
        let config =
            ShardConfig { shard: ShardId(0), shard_count, receipt_key, split_above, split_window: SPLIT_WINDOW };
        let (replicas, now_s, running) =
            (Replicas { kv: self.kv.clone(), config }, self.clock.wall().secs, step.clone());
        let stored = tokio::task::spawn_blocking(move || replicas.run(&running, now_s)).await??;
        if let RecoveryStep::Resume(order) = step {
            self.map.learn(&order.map);
            self.client.learn(order.map);
            self.metadata.suspend(false).await;
            *is_suspended = false;
        }
        Ok(stored)
    }
}
