//! What the cluster can still lose. `status`, the alerts and `ok-to-stop` all count from here.
//!
//! A replica counts only if its host has reported it, and the cluster group lists none that has stalled.

use std::collections::BTreeSet;

use forebay_cluster::UNREACHED_HOSTS;
use forebay_types::{HostId, ShardId};
use forebay_wire::cluster::{ClusterStatus, ReplicaStatus};
use forebay_wire::map::{ClusterMap, HostState, PlacementGroup};

use super::{Host, Status};

pub(crate) fn is_up(map: &ClusterMap, host: HostId) -> bool {
    map.host(host).is_some_and(|entry| entry.state == HostState::Up)
}

/// The working replicas of a shard.
pub(crate) fn replicas(report: &ClusterStatus, shard: ShardId) -> impl Iterator<Item = (HostId, &ReplicaStatus)> {
    let live = report.replicas.iter().filter(|(host, _)| is_up(&report.map, *host));
    live.filter_map(move |(host, all)| Some((*host, all.iter().find(|replica| replica.shard == shard)?)))
}

pub(crate) fn leader(report: &ClusterStatus, shard: ShardId) -> Option<&ReplicaStatus> {
    replicas(report, shard).map(|(_, replica)| replica).filter(|replica| replica.leads).max_by_key(|leader| leader.term)
}

/// The groups that have data, or may get some at any moment.
pub(crate) fn used_groups(report: &ClusterStatus) -> impl Iterator<Item = &PlacementGroup> {
    let with_data: BTreeSet<_> = report.drives.iter().flat_map(|stats| &stats.groups).map(|(id, _)| *id).collect();
    report.map.groups.iter().filter(move |group| group.writable || with_data.contains(&group.id))
}

/// The slots of a group beyond those that a read needs; `None` if it has too few. The chunks of a moving slot are spread
/// over its old and new drives.
pub(crate) fn spare_slots(map: &ClusterMap, group: &PlacementGroup) -> Option<usize> {
    let is_there = |index: &u8| group.holders(*index).all(|drive| map.drive_is_up(drive));
    (0..group.drives.len() as u8).filter(is_there).count().checked_sub(group.geometry.data.into())
}

/// The number of a shard's voters, and those without a working replica.
fn lacking_voters(report: &ClusterStatus, shard: ShardId) -> Option<(usize, Vec<HostId>)> {
    let (voters, working) =
        (&leader(report, shard)?.voters, BTreeSet::from_iter(replicas(report, shard).map(|it| it.0)));
    Some((voters.len(), voters.iter().copied().filter(|host| !working.contains(host)).collect()))
}

/// The hosts that send heartbeats, and lack a working replica of a shard in which they vote.
pub(crate) fn stalled_hosts(report: &ClusterStatus) -> Vec<String> {
    let lacking = report.map.shards.iter().filter_map(|shard| lacking_voters(report, shard.id)).flat_map(|it| it.1);
    let lacking: BTreeSet<HostId> = lacking.collect();
    let heard = report.replicas.iter().filter(|(host, _)| lacking.contains(host) && is_up(&report.map, *host));
    heard.filter_map(|(host, _)| Some(report.map.host(*host)?.name.clone())).collect()
}

/// How many more hosts can fail, whichever they are. That is not known of any while stripes await their repair, or a shard
/// has not reported its own.
#[must_use]
pub fn tolerated_failures(report: &ClusterStatus) -> usize {
    let spare_voters = |(all, lacking): (usize, Vec<HostId>)| (all - lacking.len()).saturating_sub(all / 2 + 1);
    let of_shards = report.map.shards.iter().map(|shard| lacking_voters(report, shard.id).map(spare_voters));
    let least = of_shards.chain(used_groups(report).map(|group| spare_slots(&report.map, group))).min().flatten();
    least.filter(|_| super::slots::lacking(report) == 0 && report.rebuild.unheard.is_empty()).unwrap_or(0)
}

/// Returns what hosts report about themselves that keeps them from standing in for `stopping`, or for any host.
#[must_use]
pub fn weaknesses(status: &Status, stopping: Option<HostId>) -> Vec<String> {
    let (own, others): (Vec<&Host>, Vec<&Host>) =
        status.hosts.iter().filter(|host| host.up).partition(|host| Some(HostId(host.id)) == stopping);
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
            "host-unreachable" => stopping.is_some(),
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
#[must_use]
pub fn silent_hosts(status: &Status) -> Vec<&str> {
    status.hosts.iter().filter(|host| host.up && host.error.is_some()).map(|host| host.name.as_str()).collect()
}

impl Status {
    /// Adds the verdict, once the hosts' own reports are in.
    pub(crate) fn judged(mut self) -> Self {
        let doubtful = if weaknesses(&self, None).is_empty() { silent_hosts(&self).len() } else { usize::MAX };
        if let Some(state) = &mut self.redundancy {
            state.tolerated_failures = state.tolerated_failures.saturating_sub(doubtful);
        }
        Self { health: crate::alerts::health(&crate::alerts::evaluate(&self)), ..self }
    }
}
