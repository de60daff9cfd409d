use forebay_env::{Durability, Kv, MemoryKv};
use forebay_types::{Geometry, LogPosition, SessionId};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest, Formation, FormingHost};
use forebay_wire::snapshot::SnapshotNote;

use super::*;

/// Three hosts with one drive each, and one shard.
fn map() -> ClusterMap {
    let host = |n: u8| FormingHost {
        name: format!("h{n}"),
        address: format!("10.0.0.{n}:7440"),
        drives: vec![(Uuid([n; 16]), 1 << 30)],
    };
    let (name, geometry) = ("test".to_owned(), Geometry { data: 2, parity: 1 });
    crate::form(&Formation { name, cluster: Uuid([9; 16]), geometry, shards: 1, hosts: (1..=3).map(host).collect() })
        .unwrap()
}

fn wiped(n: u8) -> RunningHost {
    let (name, drives) = (format!("h{n}"), vec![(Uuid([n; 16]), 1 << 30)]);
    let identity = Identity { name, version: String::new(), cluster: Uuid::NIL, host: HostId(0), drives };
    RunningHost { address: format!("10.0.1.{n}:7440"), identity, replicas: Vec::new() }
}

fn survivor(n: u8, term: u64, index: u64) -> RunningHost {
    let mut host = wiped(n);
    (host.identity.cluster, host.identity.host) = (map().cluster, HostId(n.into()));
    let voters = (1..=3).map(HostId).collect();
    host.replicas.push(StoredReplica { shard: ShardId(0), term, last: LogPosition { index, term }, voters });
    host
}

#[test]
fn a_majority_loses_nothing_and_the_latest_term_wins() {
    let plan = plan(&map(), &[survivor(1, 6, 90), survivor(2, 7, 80), wiped(3)]).unwrap();
    assert_eq!(plan.shards, [ShardPlan { shard: ShardId(0), source: HostId(2), survivors: 2, voters: 3 }]);
    assert!(!plan.is_lossy() && plan.missing_drives.is_empty());
    assert_eq!((plan.returned_drives.len(), plan.map.hosts[2].address.as_str()), (1, "10.0.1.3:7440"));
    assert!(plan.order_for(HostId(2)).term > 7 && plan.order_for(HostId(1)).shards.is_empty());
}

#[test]
fn absent_hosts_are_locked_out_and_can_only_return_empty() {
    let first = plan(&map(), &[survivor(1, 6, 90)]).unwrap();
    assert_eq!(first.hosts, [HostFate::Survives, HostFate::Lost, HostFate::Lost]);
    assert!(first.is_lossy() && first.map.hosts[1].is_lost());
    assert_eq!((first.missing_drives.len(), first.unreadable_groups), (2, map().groups.len()));
    assert_eq!(first.map.shards[0].replicas, [HostId(1)]);

    let outdated = plan(&first.map, &[survivor(1, 9, 91), survivor(2, 6, 99)]);
    assert_eq!(outdated, Err(PlanError::Outdated("h2".into())));
    let second = plan(&first.map, &[survivor(1, 9, 91), wiped(2)]).unwrap();
    assert_eq!((second.hosts[1], second.unreadable_groups), (HostFate::Rejoins, 0));
}

#[test]
fn strangers_duplicates_and_shards_without_a_replica_are_refused() {
    let refusal = |hosts: &[RunningHost]| plan(&map(), hosts).unwrap_err();
    assert!(matches!(refusal(&[survivor(1, 6, 9), wiped(4)]), PlanError::Stranger { .. }));
    assert!(matches!(refusal(&[survivor(1, 6, 9), wiped(1)]), PlanError::Duplicate(..)));
    assert!(matches!(refusal(&[wiped(1), wiped(2)]), PlanError::NoReplica { .. }));
}

#[test]
fn a_host_with_a_drive_of_another_is_refused_with_the_owner() {
    let mut renamed = wiped(2);
    renamed.identity.name = "new".into();
    let mut with_both = wiped(3);
    with_both.identity.drives.extend(wiped(2).identity.drives);
    let mut with_both_in_order = wiped(2);
    with_both_in_order.identity.drives.extend(wiped(3).identity.drives);
    for (host, expected) in [(renamed, "h2"), (with_both, "h2"), (with_both_in_order, "h3")] {
        let refusal = plan(&map(), &[survivor(1, 6, 9), host]).unwrap_err();
        assert!(matches!(&refusal, PlanError::ForeignDrive { owner, .. } if owner == expected), "{refusal}");
    }
}

#[test]
fn a_second_run_knows_of_an_interrupted_recovery_whose_loss_it_cannot_see() {
    let first = plan(&map(), &[survivor(1, 6, 90), wiped(2), wiped(3)]).unwrap();
    assert!(first.is_lossy() && !first.recovered_before);
    let mut promoted = survivor(1, first.term, 91);
    promoted.replicas[0].voters = vec![HostId(1)];
    let second = plan(&map(), &[promoted, wiped(2), wiped(3)]).unwrap();
    assert!(!second.is_lossy() && second.recovered_before);
}

#[test]
fn a_lossy_recovery_ends_all_sessions_and_skips_their_ids() {
    let kv = MemoryKv::new();
    kv.write(Cluster::first_batch(&map()), Durability::Flushed).unwrap();
    let load = || Cluster::load(0, &kv).unwrap().unwrap();
    let ask = |request| {
        let outcome = load().handle(0, request, false);
        kv.write(outcome.stores, Durability::Flushed).unwrap();
        outcome.reply
    };
    let request = AdminRequest::CreateFs { name: "fs".into(), compression: Default::default() };
    ask(ClusterRequest::Admin { id: Uuid([1; 16]), request });
    let open = || match ask(ClusterRequest::OpenSession { client: "node".into(), fs: "fs".into() }) {
        ClusterReply::Session { session, .. } => session,
        other => panic!("{other:?}"),
    };
    let old = open();

    let plan = plan(load().map(), &[survivor(1, 6, 90)]).unwrap();
    kv.write(load().recover(&plan.order_for(HostId(1))), Durability::Flushed).unwrap();
    // The filesystem opens again once its shards have caught up.
    let caught_up = SnapshotNote::Copied { id: load().snapshots.list(None).copies[0].id };
    kv.write(load().handle(0, ClusterRequest::SnapshotNote(caught_up), true).stores, Durability::Flushed).unwrap();
    assert_eq!(*load().map(), ClusterMap { epoch: plan.map.epoch.next().next(), ..plan.map });
    assert!(matches!(ask(ClusterRequest::RenewSession { session: old }), ClusterReply::Error(_)));
    assert!(open() > SessionId(old.0 + 1000));
}
