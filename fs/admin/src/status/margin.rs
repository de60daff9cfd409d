//! What the cluster can still lose. `status`, the alerts and `ok-to-stop` all count from here.
//!
//! A replica counts only if its host has reported it, and the cluster group lists none that has stalled.

use std::collections::{BTreeMap, BTreeSet};

use forebay_cluster::UNREACHED_HOSTS;
use forebay_types::{DriveId, HostId, ShardId};
use forebay_wire::cluster::{ClusterStatus, ReplicaStatus};
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, HostState, PlacementGroup, ShardEntry};

use super::{Host, Rack, Status};

pub(crate) fn is_up(map: &ClusterMap, host: HostId) -> bool {
    map.host(host).is_some_and(|entry| entry.state == HostState::Up)
}

/// The working replicas of a shard.
pub(crate) fn replicas(report: &ClusterStatus, shard: ShardId) -> impl Iterator<Item = (HostId, &ReplicaStatus)> {
    let live = report.replicas.iter().filter(|(host, _)| is_up(&report.map, *host));
    live.filter_map(move |(host, all)| Some((*host, all.iter().find(|replica| replica.shard == shard)?)))
}

/// A shard's leader and its replica. The last report of a host that is down does not count. If several hosts claim to
/// lead, the highest term wins.
pub fn leader(report: &ClusterStatus, shard: ShardId) -> Option<(HostId, &ReplicaStatus)> {
    replicas(report, shard).filter(|(_, replica)| replica.leads).max_by_key(|(_, leader)| leader.term)
}

/// How many shards each host leads.
pub fn leads(report: &ClusterStatus) -> BTreeMap<HostId, usize> {
    let mut leads = BTreeMap::new();
    for (host, _) in report.map.shards.iter().filter_map(|shard| leader(report, shard.id)) {
        *leads.entry(host).or_default() += 1;
    }
    leads
}

/// The groups that have data, or that too few drives report on to rule that out.
pub(crate) fn groups_with_data(report: &ClusterStatus) -> impl Iterator<Item = &PlacementGroup> {
    let reported: BTreeSet<_> = report.drives.iter().flat_map(|stats| &stats.groups).map(|(id, _)| *id).collect();
    let working = report.drives.iter().filter(|stats| stats.failure.is_empty() && report.map.drive_is_up(stats.drive));
    let working: BTreeSet<DriveId> = working.map(|stats| stats.drive).collect();
    report.map.groups.iter().filter(move |group| {
        let is_unknown = |index: &u8| {
            let mut holders = group.holders(*index).filter(|drive| report.map.drive(*drive).is_some()).peekable();
            // A moving slot whose previous drives were removed knows nothing of what they had.
            let is_new = group.moving(*index).is_some_and(|slot| slot.from.is_empty());
            holders.peek().is_some() && (is_new || !holders.all(|drive| working.contains(&drive)))
        };
        let unknown = (0..group.drives.len() as u8).filter(is_unknown).count();
        reported.contains(&group.id) || unknown >= group.geometry.write_quorum()
    })
}

/// The groups that have data, or may get some at any moment.
pub(crate) fn used_groups(report: &ClusterStatus) -> impl Iterator<Item = &PlacementGroup> {
    let with_data: BTreeSet<_> = groups_with_data(report).map(|group| group.id).collect();
    report.map.groups.iter().filter(move |group| group.writable || with_data.contains(&group.id))
}

/// The slots of a group beyond those that a read needs; `None` if it has too few. The chunks of a moving slot are spread
/// over its old and new drives.
pub(crate) fn spare_slots(map: &ClusterMap, group: &PlacementGroup) -> Option<usize> {
    let is_there = |index: &u8| group.holders(*index).all(|drive| map.drive_is_up(drive));
    (0..group.drives.len() as u8).filter(is_there).count().checked_sub(group.geometry.data.into())
}

/// The working voters of a shard beyond its majority, of those that `counts`; `None` if it has too few, or no leader.
pub(crate) fn spare_voters(report: &ClusterStatus, shard: ShardId, counts: impl Fn(HostId) -> bool) -> Option<usize> {
    let voters = &leader(report, shard)?.1.voters;
    let working = replicas(report, shard).filter(|(host, _)| voters.contains(host) && counts(*host));
    working.count().checked_sub(voters.len() / 2 + 1)
}

/// The hosts that send heartbeats, and lack a working replica of a shard in which they vote.
pub(crate) fn stalled_hosts(report: &ClusterStatus) -> Vec<String> {
    let mut lacking = BTreeSet::<HostId>::new();
    for (_, leader) in report.map.shards.iter().filter_map(|shard| leader(report, shard.id)) {
        lacking.extend(leader.voters.iter().filter(|voter| replicas(report, leader.shard).all(|it| it.0 != **voter)));
    }
    let heard = report.replicas.iter().filter(|(host, _)| lacking.contains(host) && is_up(&report.map, *host));
    heard.filter_map(|(host, _)| Some(report.map.host(*host)?.name.clone())).collect()
}

/// The number of shards with fewer voters than the map gives them, as after a recovery. A move adds a voter first.
pub(crate) fn copying_shards(report: &ClusterStatus) -> usize {
    let is_short = |shard: &&ShardEntry| {
        leader(report, shard.id).is_some_and(|(_, leader)| leader.voters.len() < shard.replicas.len())
    };
    report.map.shards.iter().filter(is_short).count()
}

/// How many more hosts can fail, whichever they are. That is not known of any while stripes await their repair, or a shard
/// has not reported its own.
pub fn tolerated_failures(report: &ClusterStatus) -> usize {
    let of_shards = report.map.shards.iter().map(|shard| spare_voters(report, shard.id, |_| true));
    let least = of_shards.chain(used_groups(report).map(|group| spare_slots(&report.map, group))).min().flatten();
    least.filter(|_| super::slots::lacking(report) == 0 && report.rebuild.unheard.is_empty()).unwrap_or(0)
}

/// Returns the map as it would be if these hosts were down.
pub(crate) fn without(map: &ClusterMap, hosts: &BTreeSet<HostId>) -> ClusterMap {
    let mut map = map.clone();
    map.hosts.iter_mut().filter(|host| hosts.contains(&host.id)).for_each(|host| host.state = HostState::Down);
    map
}

/// Judges each rack.
pub(crate) fn racks(report: &ClusterStatus, racks: &Racks) -> Vec<Rack> {
    let (map, used) = (&report.map, Vec::from_iter(used_groups(report)));
    let is_known = super::slots::lacking(report) == 0 && report.rebuild.unheard.is_empty();
    let judge = |name: &String| {
        let hosts: BTreeSet<HostId> = racks.iter().filter(|(_, its)| *its == name).map(|(host, _)| *host).collect();
        let left = without(map, &hosts);
        let keeps_majority = |shard: &ShardEntry| spare_voters(report, shard.id, |it| !hosts.contains(&it)).is_some();
        let is_in_rack = |drive: &&DriveId| map.drive(**drive).is_some_and(|drive| hosts.contains(&drive.host));
        let has_too_many_chunks =
            |group: &&PlacementGroup| group.drives.iter().filter(is_in_rack).count() > group.geometry.parity.into();
        let has_too_many_replicas = |shard: &ShardEntry| {
            2 * shard.replicas.iter().filter(|host| hosts.contains(host)).count() >= shard.replicas.len()
        };
        Rack {
            name: name.clone(),
            hosts: hosts.iter().filter_map(|host| Some(map.host(*host)?.name.clone())).collect(),
            may_fail: is_known
                && used.iter().all(|group| spare_slots(&left, group).is_some())
                && map.shards.iter().all(keeps_majority),
            holds_too_much: used.iter().any(has_too_many_chunks) || map.shards.iter().any(has_too_many_replicas),
        }
    };
    BTreeSet::from_iter(racks.values()).into_iter().map(judge).collect()
}

/// Returns what hosts report about themselves that keeps them from standing in for `stopping`. Without any, it is for any
/// host.
pub fn weaknesses(status: &Status, stopping: &BTreeSet<HostId>) -> Vec<String> {
    let (own, others): (Vec<&Host>, Vec<&Host>) =
        status.hosts.iter().filter(|host| host.up).partition(|host| stopping.contains(&HostId(host.id)));
    let sum =
        |hosts: &[&Host], name| hosts.iter().flat_map(|host| &host.counters).map(|all| all.get(name)).sum::<u64>();
    let mut reasons = Vec::new();
    if [&own, &others].iter().any(|hosts| sum(hosts, forebay_cluster::NEW_DEGRADED_STRIPES) > 0) {
        reasons.push("stripes that lack chunks have just been written: wait for their repair".to_owned());
    }

    let is_locked = |host: &&Host| host.report.as_ref().is_some_and(|report| report.key_problem.is_some());
    for alert in crate::alerts::evaluate(status) {
        let matters = match alert.code {
            "drives-unchecked" | "metadata-disk-full" | "metadata-failed" => true,
            // It may have any of the others. A status counts it as failed instead.
            "host-unreachable" => !stopping.is_empty(),
            // A broken link counts at both its ends, and those of the stopping host do no harm.
            "host-partitioned" => sum(&others, UNREACHED_HOSTS) > sum(&own, UNREACHED_HOSTS),
            "key-unavailable" => others.iter().all(is_locked),
            _ => false,
        };
        if matters && others.iter().any(|host| host.name == alert.subject) {
            reasons.push(format!("{}: {}", alert.cause, alert.remedy));
        }
    }
    reasons
}

/// The hosts that count as up and have not answered. They may have failed a moment ago.
pub fn silent_hosts(status: &Status) -> Vec<&str> {
    status.hosts.iter().filter(|host| host.up && host.error.is_some()).map(|host| host.name.as_str()).collect()
}

impl Status {
    /// Adds the verdict, once the hosts' own reports are in.
    pub(crate) fn judged(mut self) -> Self {
        let is_weak = !weaknesses(&self, &BTreeSet::new()).is_empty();
        let silent: Vec<String> = silent_hosts(&self).into_iter().map(str::to_owned).collect();
        let doubtful = if is_weak { usize::MAX } else { silent.len() };
        for rack in &mut self.racks {
            rack.may_fail &= !is_weak && silent.iter().all(|host| rack.hosts.contains(host));
        }
        self.background.add_hosts(&self.hosts);
        if let Some(state) = &mut self.redundancy {
            state.tolerated_failures = state.tolerated_failures.saturating_sub(doubtful);
        }
        Self { health: crate::alerts::health(&crate::alerts::evaluate(&self)), ..self }
    }
}
