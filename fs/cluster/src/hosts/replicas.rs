//! Placement of metadata replicas.
//!
//! Every shard should have [`replica_count`] replicas, spread evenly over hosts that are not draining, and all hosts
//! should lead about equally many shards. The map lists each shard's desired replicas, and its Raft group follows one
//! member at a time. To limit concurrent state transfers, [`next_move`] changes one shard's entry, and the caller
//! requests another move only while few groups are changing.
//!
//! A move never reduces redundancy: a replica that should leave a host stays until another host can take it. A group
//! does not shrink when hosts are missing, because a smaller majority would make metadata less safe than data.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{HostId, ShardId};
use forebay_wire::cluster::{ClusterStatus, ReplicaStatus};
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, HostEntry, HostState, ShardEntry};

use crate::form::replica_count;
use crate::racks::RackLimit;

/// Whether a shard's Raft group matches the map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MembershipState {
    /// The group's members match the map.
    Settled,
    /// The group is changing membership, or its leader has not reported.
    Moving {
        /// The voters in the leader's last report; empty if there is no report.
        members: Vec<HostId>,
    },
}

/// A new replica list for one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Move {
    pub shard: ShardId,
    pub replicas: Vec<HostId>,
}

impl Move {
    /// Writes the new replica list into the map.
    pub fn apply(self, map: &mut ClusterMap) {
        if let Some(entry) = map.shards.get_mut(usize::from(self.shard.0)) {
            entry.replicas = self.replicas;
        }
    }
}

/// Whether every shard has all its replicas on live hosts, and all of them are voters of its Raft group.
pub fn metadata_is_fully_replicated(status: &ClusterStatus) -> bool {
    let map = &status.map;
    let count = replica_count(map.geometry);
    map.shards.iter().all(|shard| {
        let wanted: BTreeSet<&HostId> = shard.replicas.iter().collect();
        let led = status.replicas.iter().flat_map(|(_, all)| all).filter(|r| r.shard == shard.id && r.leads);
        let settled =
            |said: &ReplicaStatus| said.learners.is_empty() && said.voters.iter().collect::<BTreeSet<_>>() == wanted;
        shard.replicas.len() >= count
            && shard.replicas.iter().all(|host| map.host(*host).is_some_and(|host| host.state == HostState::Up))
            && led.max_by_key(|replica| replica.term).is_some_and(settled)
    })
}

/// Returns how many more live, non-draining hosts are needed to place all replicas of a shard. While this is above 0,
/// replicas stay where they are, even on hosts that should have none.
pub fn missing_hosts(map: &ClusterMap) -> usize {
    replica_count(map.geometry).saturating_sub(map.hosts.iter().filter(|host| takes(map, host.id)).count())
}

/// Number of replicas and of preferred leaderships on each eligible host.
struct Loads {
    replicas: BTreeMap<HostId, usize>,
    leads: BTreeMap<HostId, usize>,
}

impl Loads {
    fn of(map: &ClusterMap) -> Self {
        let serving = map.hosts.iter().filter(|host| serves(map, host));
        let none: BTreeMap<HostId, usize> = serving.map(|host| (host.id, 0)).collect();
        let count = |hosts: &mut dyn Iterator<Item = &HostId>| {
            let mut counts = none.clone();
            for host in hosts {
                if let Some(count) = counts.get_mut(host) {
                    *count += 1;
                }
            }
            counts
        };
        Self {
            replicas: count(&mut map.shards.iter().flat_map(|shard| &shard.replicas)),
            leads: count(&mut map.shards.iter().filter_map(|shard| shard.replicas.first())),
        }
    }

    fn replicas(&self, host: HostId) -> usize {
        self.replicas.get(&host).copied().unwrap_or(0)
    }
}

/// Whether a host counts for placement: it is not draining, and is up or already holds a replica.
fn serves(map: &ClusterMap, host: &HostEntry) -> bool {
    let holds = || map.shards.iter().any(|shard| shard.replicas.contains(&host.id));
    !host.draining && (host.state == HostState::Up || holds())
}

/// Whether a host may be given a replica now.
fn takes(map: &ClusterMap, host: HostId) -> bool {
    map.host(host).is_some_and(|host| host.state == HostState::Up && !host.draining)
}

/// Returns the next change of the map, or `None` if no move is needed or currently possible.
pub(crate) fn next_move(
    map: &ClusterMap,
    racks: &Racks,
    standing: &dyn Fn(ShardId) -> MembershipState,
) -> Option<Move> {
    let (loads, limit) = (Loads::of(map), RackLimit::for_replicas(racks, map, map.geometry));
    let mut settled = map.shards.iter().filter(|shard| standing(shard.id) == MembershipState::Settled);
    let repair_step =
        map.shards.iter().find_map(|shard| repair_move(map, (&loads, &limit), shard, &standing(shard.id)));
    repair_step
        .or_else(|| settled.find_map(|shard| rack_move(map, (&loads, &limit), shard)))
        .or_else(|| balance(map, (&loads, &limit), standing))
        .or_else(|| balance_leaders(map, &loads))
}

/// Returns a move for a shard that has too many replicas in one rack.
fn rack_move(map: &ClusterMap, (loads, limit): (&Loads, &RackLimit), shard: &ShardEntry) -> Option<Move> {
    let crowded = shard.replicas.iter().copied().filter(|host| limit.is_exceeded_at(&shard.replicas, *host));
    let from = crowded.max_by_key(|host| loads.replicas(*host))?;
    let is_free = |host: &HostId| !shard.replicas.contains(host) && limit.admits(&shard.replicas, *host);
    let free = loads.replicas.keys().copied().filter(|host| takes(map, *host)).filter(is_free);
    let to = free.min_by_key(|host| loads.replicas(*host))?;
    let replicas = shard.replicas.iter().map(|host| if *host == from { to } else { *host }).collect();
    Some(Move { shard: shard.id, replicas })
}

/// Returns a move for a shard that has too few replicas, or has one on a host that should have none.
fn repair_move(
    map: &ClusterMap,
    (loads, limit): (&Loads, &RackLimit),
    shard: &ShardEntry,
    standing: &MembershipState,
) -> Option<Move> {
    let stays = |host: &HostId| {
        let entry = map.host(*host);
        match standing {
            MembershipState::Settled => entry.is_some_and(|entry| !entry.draining),
            // Leave a change in progress alone, unless a new host failed or began draining before it became a voter.
            MembershipState::Moving { members } => {
                members.is_empty()
                    || members.contains(host)
                    || entry.is_some_and(|entry| entry.state == HostState::Up && !entry.draining)
            }
        }
    };
    let mut replicas: Vec<HostId> = shard.replicas.iter().copied().filter(stays).collect();
    let missing = replica_count(map.geometry).saturating_sub(replicas.len());
    if missing == 0 || *standing != MembershipState::Settled && replicas.len() == shard.replicas.len() {
        return None;
    }
    let mut free: Vec<HostId> = loads.replicas.keys().copied().collect();
    free.retain(|host| takes(map, *host) && !replicas.contains(host));
    free.sort_by_key(|host| (loads.replicas(*host), *host));
    // If there are too few replacements, keep the outgoing hosts, preferring those that are up.
    let mut left: Vec<HostId> = shard.replicas.iter().copied().filter(|host| !replicas.contains(host)).collect();
    left.sort_by_key(|host| map.host(*host).is_none_or(|entry| entry.state != HostState::Up));
    let count = replicas.len() + missing;
    while replicas.len() < count && !free.is_empty() {
        let best = free.iter().position(|host| limit.admits(&replicas, *host)).unwrap_or(0);
        replicas.push(free.remove(best));
    }
    left.truncate(count - replicas.len());
    replicas.extend(left);
    (replicas != shard.replicas).then_some(Move { shard: shard.id, replicas })
}

/// Moves one replica from the host with the most replicas to the host with the fewest.
fn balance(
    map: &ClusterMap,
    (loads, limit): (&Loads, &RackLimit),
    standing: &dyn Fn(ShardId) -> MembershipState,
) -> Option<Move> {
    let (least, few) = loads
        .replicas
        .iter()
        .filter(|(host, _)| takes(map, **host))
        .map(|(host, count)| (*host, *count))
        .min_by_key(|(host, count)| (*count, *host))?;
    let mut crowded: Vec<(HostId, usize)> = loads.replicas.iter().map(|(host, count)| (*host, *count)).collect();
    crowded.retain(|(_, count)| *count >= few + 2);
    crowded.sort_by_key(|(host, count)| (std::cmp::Reverse(*count), *host));
    for (most, _) in crowded {
        let there = map.shards.iter().filter(|s| s.replicas.contains(&most) && !s.replicas.contains(&least));
        let allowed = there.filter(|shard| limit.admits_move(&shard.replicas, most, least));
        let movable = allowed.filter(|shard| standing(shard.id) == MembershipState::Settled);
        // Callers look for the leader in list order, so replacing a late entry is least disruptive.
        let place = |shard: &ShardEntry| shard.replicas.iter().position(|host| *host == most);
        if let Some(shard) = movable.min_by_key(|shard| (std::cmp::Reverse(place(shard)), shard.id)) {
            let replicas = shard.replicas.iter().map(|host| if *host == most { least } else { *host }).collect();
            return Some(Move { shard: shard.id, replicas });
        }
    }
    None
}

/// Changes one shard's preferred leader to even out leadership. No state is transferred.
fn balance_leaders(map: &ClusterMap, loads: &Loads) -> Option<Move> {
    let few = |host: HostId| loads.leads.get(&host).copied();
    let better = |shard: &ShardEntry| {
        let now = few(*shard.replicas.first()?)?;
        let others = shard.replicas.iter().skip(1).copied();
        let (leads, host) = others.filter_map(|host| Some((few(host)?, host))).min()?;
        (now >= leads + 2).then_some((leads, shard.id, host))
    };
    let (_, shard, host) = map.shards.iter().filter_map(better).min()?;
    let mut replicas = map.shards[usize::from(shard.0)].replicas.clone();
    let at = replicas.iter().position(|other| *other == host)?;
    replicas.swap(0, at);
    Some(Move { shard, replicas })
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
mod tests;
