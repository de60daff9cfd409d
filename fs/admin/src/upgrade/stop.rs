//! Decides whether the cluster can do without some hosts.
//!
//! A follower under load is always a little behind. It counts as caught up if, a moment later, it has applied all that
//! its leader had applied at first.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_client::{ClientError, Cluster};
use forebay_cluster::placement::geometry_for;
use forebay_net::call_cluster;
use forebay_types::HostId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::level::Level;
use forebay_wire::map::{ClusterMap, HostState};
use futures::future::join_all;

use super::{HOST_TIMEOUT, report};
use crate::status::margin::{is_up, leader, replicas, spare_slots, spare_voters, used_groups, weaknesses, without};
use crate::status::slots::repairable_and_lost;
use crate::status::{LOST_DATA_REMEDY, collect_hosts};

/// Time between the two reports. Every live host sends at least two heartbeats in it.
const BETWEEN_REPORTS: Duration = Duration::from_millis(1200);

/// Returns why `hosts` must not be stopped now; empty if they may be.
pub async fn reasons_not_to_stop(cluster: &Cluster, hosts: &BTreeSet<HostId>) -> Result<Vec<String>, ClientError> {
    cluster.require_level(Level::SERVING, "stopping a host without an outage").await?;
    let before = report(cluster).await?;
    // Before the pause, so that the second report has what a finished check of a drive has found.
    let status = collect_hosts(cluster).await;
    let mut silent = silent_hosts(cluster, &before.map).await;
    tokio::time::sleep(BETWEEN_REPORTS).await;
    let mut after = report(cluster).await?;
    silent.extend(silent_hosts(cluster, &after.map).await);
    // The cluster takes seconds to notice that a host has stopped.
    for entry in after.map.hosts.iter_mut().filter(|entry| silent.contains(&entry.id)) {
        entry.state = HostState::Down;
    }
    Ok([judge(&before, &after, status.lost_stripes(), hosts), weaknesses(&status, hosts)].concat())
}

/// Returns the hosts that count as up, but do not reply.
async fn silent_hosts(cluster: &Cluster, map: &ClusterMap) -> BTreeSet<HostId> {
    let mut calls = Vec::new();
    for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
        calls.push(async move {
            match call_cluster(&cluster.peer(&host.address), &ClusterRequest::Identify, HOST_TIMEOUT).await {
                Ok(ClusterReply::Identity(found)) if (found.cluster, found.host) == (map.cluster, host.id) => None,
                _ => Some(host.id),
            }
        });
    }
    join_all(calls).await.into_iter().flatten().collect()
}

pub(super) fn judge(
    before: &ClusterStatus,
    after: &ClusterStatus,
    lost_stripes: u64,
    hosts: &BTreeSet<HostId>,
) -> Vec<String> {
    let without = without(&after.map, hosts);
    let mut reasons = metadata(before, after, &without);
    reasons.extend(data(after, lost_stripes, &without));
    reasons
}

fn metadata(before: &ClusterStatus, after: &ClusterStatus, without: &ClusterMap) -> Vec<String> {
    let (mut leaderless, mut weak, mut lacking) = (0, 0, BTreeSet::new());
    for shard in after.map.shards.iter().map(|shard| shard.id) {
        let (Some((_, earlier)), Some((_, now))) = (leader(before, shard), leader(after, shard)) else {
            leaderless += 1;
            continue;
        };
        let caught_up = replicas(after, shard).filter(|(_, replica)| replica.applied >= earlier.applied);
        let caught_up: Vec<HostId> = caught_up.map(|(host, _)| host).collect();
        if spare_voters(after, shard, |host| caught_up.contains(&host) && is_up(without, host)).is_none() {
            weak += 1;
            lacking.extend(now.voters.iter().copied().filter(|voter| !caught_up.contains(voter)));
        }
    }
    let mut reasons = Vec::new();
    if leaderless > 0 {
        reasons.push(format!("{leaderless} metadata shards have no leader: wait for the election"));
    }
    if weak > 0 {
        let describe = |host: HostId| {
            let name = after.map.host(host).map_or_else(|| host.to_string(), |entry| entry.name.clone());
            format!("host {name} is {}", if is_up(&after.map, host) { "still catching up" } else { "down" })
        };
        let causes: Vec<String> = lacking.into_iter().map(describe).collect();
        let cause =
            if causes.is_empty() { "they have too few replicas elsewhere".into() } else { causes.join(" and ") };
        reasons.push(format!("{weak} metadata shards would lose their majority, because {cause}"));
    }
    reasons
}

fn data(report: &ClusterStatus, lost_stripes: u64, without: &ClusterMap) -> Vec<String> {
    let mut reasons = Vec::new();
    let unreadable = used_groups(report).filter(|group| spare_slots(without, group).is_none()).count();
    if unreadable > 0 {
        reasons.push(format!(
            "the data of {unreadable} placement groups would be unreadable: wait until the other hosts and drives are \
             up and rebuilt"
        ));
    }
    let (degraded, lost) = repairable_and_lost(report, lost_stripes);
    if lost > 0 {
        reasons.push(format!("{lost} stripes cannot be repaired; {LOST_DATA_REMEDY}"));
    }
    if degraded > 0 {
        reasons.push(format!("{degraded} stripes lack chunks, and could become unreadable: wait for their repair"));
    }
    if !report.rebuild.unheard.is_empty() {
        let shards = report.rebuild.unheard.len();
        reasons.push(format!("{shards} metadata shards have not reported their degraded stripes yet: try again"));
    }
    let writable =
        without.drives_of(forebay_wire::map::DriveClass::Hot).filter(|drive| without.drive_takes_new(drive.id));
    let hosts: BTreeSet<HostId> = writable.map(|drive| drive.host).collect();
    if geometry_for(without.geometry, hosts.len()).is_none() {
        reasons.push("too few hosts would be left to write new data".into());
    }
    reasons
}
