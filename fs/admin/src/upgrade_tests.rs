use forebay_types::{Geometry, HostId, SessionId, ShardId, Uuid};
use forebay_wire::cluster::{Formation, FormingHost, RebuildStatus, ReplicaStatus};
use forebay_wire::compat::OLDEST_VERSION;

use super::*;

/// A healthy cluster whose shard has been applied up to entry 100 everywhere.
fn healthy(hosts: u8, data: u8, parity: u8) -> ClusterStatus {
    let host = |n: u8| FormingHost {
        name: format!("h{n}"),
        address: format!("10.0.0.{n}:7"),
        drives: vec![(Uuid([n; 16]), 1 << 30)],
    };
    let (hosts, geometry) = ((1..=hosts).map(host).collect(), Geometry { data, parity });
    let map =
        forebay_cluster::form(&Formation { name: "t".into(), cluster: Uuid([9; 16]), geometry, shards: 1, hosts });
    let map = map.unwrap();
    let voters = map.shards[0].replicas.clone();
    let replica = |host: &HostId| {
        let (leads, voters) = (*host == voters[0], voters.clone());
        let status =
            ReplicaStatus { shard: ShardId(0), leads, term: 2, applied: 100, last: 100, voters, learners: vec![] };
        (*host, vec![status])
    };
    let replicas = voters.iter().map(replica).collect();
    ClusterStatus { map, drives: vec![], sessions: vec![], replicas, rebuild: RebuildStatus::default() }
}

fn reasons(before: &ClusterStatus, after: &ClusterStatus, host: u32) -> String {
    stop::judge(before, after, 0, &[HostId(host)].into()).join("; ")
}

#[test]
fn any_host_of_a_healthy_cluster_may_stop_even_while_followers_trail() {
    let (before, mut after) = (healthy(3, 2, 1), healthy(3, 2, 1));
    after.replicas[0].1[0].applied = 900;
    (1..=3).for_each(|host| assert_eq!(reasons(&before, &after, host), ""));
}

#[test]
fn a_second_host_may_not_stop() {
    let (before, mut after) = (healthy(3, 2, 1), healthy(3, 2, 1));
    let (leader, down) = (after.replicas[0].0, after.replicas[1].0);
    after.map.hosts.iter_mut().filter(|host| host.id == down).for_each(|host| host.state = HostState::Down);
    let found = reasons(&before, &after, leader.0);
    for expected in [&format!("majority, because host h{} is down", down.0), "would be unreadable", "to write"] {
        assert!(found.contains(expected), "{found}");
    }
    assert_eq!(reasons(&before, &after, down.0), "", "it is stopped already");
}

#[test]
fn lost_stripes_do_not_count_as_awaiting_repair() {
    let mut status = healthy(3, 2, 1);
    status.rebuild.lacking.push((ShardId(0), 7));
    let reasons = |lost| stop::judge(&status, &status, lost, &[HostId(1)].into());
    let lost = |stripes| format!("{stripes} stripes cannot be repaired; {}", crate::status::LOST_DATA_REMEDY);
    assert_eq!(reasons(5), [&lost(5), "2 stripes lack chunks, and could become unreadable: wait for their repair"]);
    assert_eq!(reasons(9), [lost(7)]);
}

#[test]
fn a_restarted_host_must_catch_up_and_be_repaired_first() {
    let (before, mut after) = (healthy(3, 2, 1), healthy(3, 2, 1));
    let leader = after.replicas[0].0;
    after.replicas[1].1[0].applied = 99;
    assert!(reasons(&before, &after, leader.0).ends_with("is still catching up"));
    after = before.clone();
    after.rebuild.lacking.push((ShardId(0), 7));
    assert!(reasons(&before, &after, leader.0).starts_with("7 stripes lack chunks"));
    after = before.clone();
    after.replicas[0].1[0].leads = false;
    assert!(reasons(&before, &after, leader.0).contains("no leader"));
}

#[test]
fn the_only_host_may_not_stop() {
    let report = healthy(1, 1, 0);
    assert!(reasons(&report, &report, 1).contains("too few replicas"));
}

#[test]
fn a_stalled_replica_and_a_degraded_stripe_count_everywhere() {
    use crate::status::margin::{stalled_hosts, tolerated_failures};
    let (mut stalled, mut degraded) = (healthy(3, 2, 1), healthy(3, 2, 1));
    assert_eq!((tolerated_failures(&stalled), tolerated_failures(&healthy(6, 4, 2))), (1, 2));
    stalled.replicas[2].1.clear();
    assert_eq!(stalled_hosts(&stalled), [format!("h{}", stalled.replicas[2].0.0)]);
    degraded.rebuild.lacking.push((ShardId(0), 1));
    let mut unreported = healthy(3, 2, 1);
    unreported.rebuild.unheard.push(ShardId(0));
    for report in [stalled, degraded, unreported] {
        assert_eq!(tolerated_failures(&report), 0);
        assert_ne!(reasons(&report, &report, report.replicas[1].0.0), "");
    }
}

#[test]
fn the_next_step_follows_the_hosts_and_sessions() {
    let mut report = healthy(3, 2, 1);
    report.sessions = (1..=3).map(|id| (SessionId(id), format!("n{id}"), "scratch".into(), 0)).collect();
    let state = |level, hosts: [Option<u32>; 2]| {
        let host = |(n, level)| HostVersion { name: format!("h{n}"), level, ..HostVersion::default() };
        let status = LevelStatus {
            level,
            sessions: vec![(SessionId(1), OLDEST_VERSION), (SessionId(2), forebay_wire::VERSION)],
        };
        judge(&report, &status, (1..).zip(hosts).map(host).collect())
    };
    let (old, new) = (Some(Level::SERVING.0), Some(Level::NEWEST.0));
    for (level, hosts, can_finish, step) in [
        (Level::SERVING, [new, old], false, "ok-to-stop h2"),
        (Level::SERVING, [None, new], false, "start host h1"),
        (Level::SERVING, [new, new], true, "upgrade finish'; after that"),
        (Level(3), [new, old], false, "stop the cluster and start host h2"),
        (Level(2), [None, new], false, "host drain h1', then 'forebay cluster host remove h1 --force"),
        (Level::ONE, [new, new], true, "upgrade finish'; until then the cluster serves nothing"),
    ] {
        let found = state(level, hosts);
        assert!(found.can_finish == can_finish && found.next_step.contains(step), "{found:?}");
    }
    let finished = state(Level::NEWEST, [new, new]);
    assert!(finished.finished && !finished.can_finish && finished.next_step.contains("older clients"));
    let older: Vec<_> = finished.older_sessions.iter().map(|session| session.client.as_str()).collect();
    assert_eq!((older, finished.unknown_sessions), (vec!["n1"], 1));
}

#[test]
fn a_host_that_is_down_leads_no_shard() {
    let mut report = healthy(6, 4, 2);
    let before = crate::status::Status::of_cluster(&report);
    let place = before.hosts.iter().position(|host| host.leads > Some(0)).unwrap();
    assert_eq!(before.redundancy.unwrap().leaderless_shards, 0);
    report.map.hosts[place].state = HostState::Down;
    let after = crate::status::Status::of_cluster(&report);
    assert_eq!(
        (after.hosts[place].leads, Some(after.redundancy.unwrap().leaderless_shards)),
        (Some(0), before.hosts[place].leads)
    );
}

#[test]
fn replicas_that_are_still_being_copied_raise_an_alert() {
    let cause = |report: &ClusterStatus| {
        let alerts = crate::alerts::evaluate(&crate::status::Status::of_cluster(report));
        alerts.into_iter().find(|alert| alert.code == "metadata-degraded").map(|alert| alert.cause)
    };
    let mut report = healthy(3, 2, 1);
    assert_eq!(cause(&report), None);
    let leader = &mut report.replicas[0].1[0];
    leader.learners = leader.voters.split_off(1);
    assert_eq!(cause(&report).unwrap(), "the replicas of 1 metadata shard are still being copied");
}

#[test]
fn data_is_unavailable_unless_enough_drives_report_that_there_is_none() {
    for (failed, is_unavailable) in [(4, false), (5, true), (6, true)] {
        let mut report = healthy(6, 4, 2);
        for (index, drive) in report.map.drives.iter_mut().enumerate() {
            report.drives.push(forebay_wire::chunk::DriveStats::empty(drive.id, 1 << 30));
            if index < failed {
                drive.state = forebay_wire::map::DriveState::Failed;
            }
        }
        let alerts = crate::alerts::evaluate(&crate::status::Status::of_cluster(&report));
        assert_eq!(alerts.iter().any(|alert| alert.code == "data-unavailable"), is_unavailable, "{failed}");
    }
}
