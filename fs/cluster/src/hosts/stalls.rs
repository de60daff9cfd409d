//! Finds the replicas that have stopped applying entries while their hosts still send heartbeats.

use std::collections::BTreeMap;

use forebay_types::{HostId, ShardId};
use forebay_wire::cluster::ReplicaStatus;

/// A replica that is behind counts as stalled after this long without progress.
const STALL_MS: u64 = 10_000;

#[derive(Default, Debug)]
pub(crate) struct Stalls {
    /// The highest index that any replica of each shard has applied.
    newest: BTreeMap<ShardId, u64>,
    /// For each replica that is behind, its applied index, and the first and the last report of that.
    behind: BTreeMap<(HostId, ShardId), (u64, u64, u64)>,
}

impl Stalls {
    pub fn note(&mut self, now_ms: u64, host: HostId, replicas: &[ReplicaStatus]) {
        for &ReplicaStatus { shard, applied, .. } in replicas {
            let newest = self.newest.entry(shard).or_default();
            *newest = applied.max(*newest);
            let before = self
                .behind
                .remove(&(host, shard))
                .filter(|(index, _, last_ms)| *index == applied && now_ms < last_ms + STALL_MS);
            if applied < *newest {
                self.behind
                    .insert((host, shard), (applied, before.map_or(now_ms, |(_, since_ms, _)| since_ms), now_ms));
            }
        }
    }

    /// A host's replicas, without the stalled voters.
    pub fn working(&self, host: HostId, replicas: &[ReplicaStatus]) -> Vec<ReplicaStatus> {
        let works = |replica: &&ReplicaStatus| {
            let behind = self.behind.get(&(host, replica.shard)).filter(|_| replica.voters.contains(&host));
            behind.is_none_or(|(_, since_ms, last_ms)| *last_ms < since_ms + STALL_MS)
        };
        replicas.iter().filter(works).cloned().collect()
    }
}

#[cfg(test)]
#[path = "stalls_tests.rs"]
mod tests;
