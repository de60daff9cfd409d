//! Tracks the presumed leader of each metadata shard.
//!
//! A wrong guess costs a round trip: a host that is not the leader names the one that is, and after a timeout the next
//! replica is tried. The leader need not be a replica in the map, because while a shard moves, a host that is losing it
//! may still lead it.

use forebay_types::{HostId, ShardId};
use forebay_wire::map::{ClusterMap, HostEntry, HostState};

use crate::Cluster;

impl Cluster {
    /// The host to send a shard's requests to. `None` if the map has no such shard.
    pub fn leader(&self, map: &ClusterMap, shard: ShardId) -> Option<HostEntry> {
        let known = self.leaders().get(&shard).copied();
        let replicas = || map.replicas(shard);
        let shard_exists = replicas().next().is_some();
        let known = known.filter(|_| shard_exists).and_then(|host| map.host(host));
        let up = || replicas().find(|replica| replica.state == HostState::Up);
        known.or_else(up).or_else(|| replicas().next()).cloned()
    }

    /// Records that `asked` is not the shard's leader or does not reply. `hint` is the leader that it named.
    pub fn not_leader(&self, map: &ClusterMap, shard: ShardId, asked: HostId, hint: Option<HostId>) {
        if hint.is_none() {
            self.suspect_host(asked);
        }
        let replicas: Vec<&HostEntry> = map.replicas(shard).collect();
        let next = hint.filter(|hint| *hint != asked && map.host(*hint).is_some()).or_else(|| {
            // If `asked` is not a replica, start with the first one.
            let at = replicas.iter().position(|replica| replica.id == asked);
            let count = if at.is_some() { replicas.len().saturating_sub(1) } else { replicas.len() };
            let others = replicas.iter().cycle().skip(at.map_or(0, |at| at + 1)).take(count);
            let up = others.clone().find(|replica| replica.state == HostState::Up);
            up.or(others.clone().next()).map(|replica| replica.id)
        });
        let mut leaders = self.leaders();
        // Another task may have found the leader in the meantime.
        if leaders.get(&shard).is_none_or(|known| *known == asked)
            && let Some(next) = next
        {
            leaders.insert(shard, next);
        }
    }
}

#[cfg(test)]
#[path = "route_tests.rs"]
mod tests;
