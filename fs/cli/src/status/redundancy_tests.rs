use forebay_types::{Epoch, Geometry, ShardId, Uuid};
use forebay_wire::cluster::{Formation, FormingHost, RebuildStatus, ReplicaStatus, SlotProgress, Waiting};
use forebay_wire::map::{HostState, SlotMove};

use super::*;

fn status() -> ClusterStatus {
    let host =
        |n: u8| FormingHost { name: format!("s{n}"), address: format!("a{n}"), drives: vec![(Uuid([n; 16]), 1 << 30)] };
    let (name, cluster, geometry) = ("t".into(), Uuid([1; 16]), Geometry { data: 4, parity: 2 });
    let hosts = (1..=8).map(host).collect();
    let map = forebay_cluster::form(&Formation { name, cluster, geometry, shards: 2, hosts }).unwrap();
    let (drives, sessions, replicas) = (Vec::new(), Vec::new(), Vec::new());
    ClusterStatus { map, drives, sessions, replicas, rebuild: RebuildStatus::default() }
}

#[test]
fn healthy_cluster_prints_nothing() {
    let status = status();
    assert!(lines(&status, 0).is_empty());
    assert_eq!(as_json(&status)["whole"], true);
}

#[test]
fn shows_progress_rate_and_stall_reasons() {
    let mut status = status();
    let (pg, since) = (status.map.groups[0].id, Epoch(5));
    let removed = DriveId(99);
    status.map.groups[0].moves.push(SlotMove { index: 2, since, from: vec![removed] });
    let told = |shard, done_bytes, reason: &str| SlotProgress {
        shard: ShardId(shard),
        pg,
        index: 2,
        since,
        done_bytes,
        total_bytes: 1 << 20,
        whole: shard == 0,
        reason: reason.into(),
    };
    status.rebuild.slots = vec![told(0, 1 << 20, ""), told(1, 1 << 19, "drive-7 is full")];
    status.rebuild.bytes_per_sec = 1 << 18;
    let said = lines(&status, 0).join("\n");
    assert!(
        said.contains("1.50 MiB of 2.00 MiB") && said.contains("(75 %)") && said.contains("about 2 s left"),
        "{said}"
    );
    assert!(said.contains("drive-7 is full"), "{said}");
    let value = as_json(&status);
    assert_eq!(
        (&value["whole"], &value["eta_s"], &value["slots"][0]["whole_in_shards"]),
        (&json!(false), &json!(2), &json!(1))
    );
}

#[test]
fn shows_why_a_rebuild_is_waiting() {
    let mut status = status();
    let back = WaitsFor::Return { left_ms: 599_001 };
    status.rebuild.waiting = vec![
        Waiting { drive: DriveId(3), slots: 24, what: back },
        Waiting { drive: DriveId(4), slots: 9, what: WaitsFor::Spare },
        Waiting { drive: DriveId(99), slots: 1, what: WaitsFor::Spare },
    ];
    status.rebuild.lacking = vec![(ShardId(0), 4), (ShardId(1), 3)];
    let said = lines(&status, 0).join("\n");
    assert!(said.contains("drive-3 of s3 is down: its 24 slots") && said.contains("10 min"), "{said}");
    assert!(said.contains("drive-4 of s4 has 9 slots") && said.contains("Add a host"), "{said}");
    assert!(said.contains("drive-99 (removed)") && said.contains("LACKING 7 stripes"), "{said}");
    assert_eq!(as_json(&status)["whole"], false);

    status.map.hosts.iter_mut().for_each(|host| host.state = HostState::Down);
    let said = lines(&status, 0).join("\n");
    assert!(said.contains("drive-3 of s3 is down, and too few") && !said.contains("will be rebuilt"), "{said}");
}

#[test]
fn warns_of_too_few_hosts_for_metadata() {
    let mut status = status();
    status.map.hosts.iter_mut().take(3).for_each(|host| host.state = HostState::Down);
    assert_eq!(as_json(&status)["metadata_hosts_missing"], 0);
    status.map.hosts[3].draining = true;
    let said = lines(&status, 0).join("\n");
    assert!(said.contains("metadata has 4 of 5 replicas") && said.contains("Add a host"), "{said}");
    assert_eq!(as_json(&status)["metadata_hosts_missing"], 1);
}

#[test]
fn metadata_with_too_few_replicas_is_not_whole() {
    let mut status = status();
    let settle = |status: &mut ClusterStatus| {
        let led = |shard: &forebay_wire::map::ShardEntry| {
            let (voters, learners) = (shard.replicas.clone(), Vec::new());
            (
                voters[0],
                vec![ReplicaStatus { shard: shard.id, leads: true, term: 1, applied: 1, last: 1, voters, learners }],
            )
        };
        status.replicas = status.map.shards.iter().map(led).collect();
    };
    settle(&mut status);
    assert_eq!(as_json(&status)["metadata_whole"], true);
    status.map.shards[0].replicas.truncate(3);
    settle(&mut status);
    assert_eq!(as_json(&status)["metadata_whole"], false);
}

#[test]
fn balancing_moves_are_fully_redundant() {
    let mut status = status();
    let group = &mut status.map.groups[0];
    let spare = (1..=8).map(DriveId).find(|drive| !group.drives.contains(drive)).unwrap();
    let from = std::mem::replace(&mut group.drives[2], spare);
    group.moves.push(SlotMove { index: 2, since: Epoch(5), from: vec![from] });
    let said = lines(&status, 0).join("\n");
    assert!(said.starts_with("BALANCE 1 slots") && !said.contains("REBUILD"), "{said}");
    assert_eq!(as_json(&status)["whole"], true);
    // The source's host now holds another slot of the group too, so its failure would lose two chunks.
    status.map.groups[0].drives[3] = from;
    assert_eq!(as_json(&status)["whole"], false);
    assert!(lines(&status, 0).join("\n").starts_with("REBUILD 1 slots"));
}
