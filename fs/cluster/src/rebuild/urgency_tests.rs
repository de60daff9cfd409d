use std::collections::BTreeSet;

use forebay_types::{DriveId, Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};
use forebay_wire::map::HostState;

use super::*;
use crate::rebuild::reassign;

/// A map in which two of nine hosts have failed permanently and their slots have been reassigned.
fn after_two_have_failed() -> ClusterMap {
    let host =
        |h: u8| FormingHost { name: format!("h{h}"), address: format!("a{h}"), drives: vec![(Uuid([h; 16]), 1 << 30)] };
    let (geometry, hosts) = (Geometry { data: 4, parity: 2 }, (0..9).map(host).collect());
    let formation = Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards: 4, hosts };
    let mut map = crate::form(&formation).unwrap();
    let lost = BTreeSet::from([DriveId(1), DriveId(2)]);
    for host in [0, 1] {
        map.hosts[host].state = HostState::Down;
    }
    reassign(&mut map, &|drive| lost.contains(&drive), &Default::default());
    map
}

#[test]
fn groups_that_have_lost_most_come_first() {
    let mut map = after_two_have_failed();
    let order = |map: &ClusterMap| {
        groups_by_urgency(map).iter().map(|urgency| (urgency.spare, urgency.group.moves.len())).collect::<Vec<_>>()
    };
    let moving = order(&map);
    assert!(moving.contains(&(0, 2)) && moving.contains(&(1, 1)) && moving.is_sorted(), "{moving:?}");
    // Draining hosts that are up still have their chunks.
    for host in [0, 1] {
        (map.hosts[host].state, map.hosts[host].draining) = (HostState::Up, true);
    }
    assert!(order(&map).iter().all(|(spare, _)| *spare == 2));
}

#[test]
fn degraded_stripes_come_after_less_redundant_groups() {
    let map = after_two_have_failed();
    let order: Vec<(i32, bool)> = work_by_urgency(&map, HostId(1))
        .iter()
        .map(|work| match work {
            Work::Lacking { spare } => (*spare, false),
            Work::Group(urgency) => (urgency.spare, true),
        })
        .collect();
    assert!(order.is_sorted(), "{order:?}");
    assert_eq!(order.iter().filter(|(_, is_group)| *is_group).count(), groups_by_urgency(&map).len());
    assert!(order.contains(&(0, true)) && order.contains(&(1, true)), "{order:?}");
    let lacking: Vec<i32> = order.iter().filter(|(_, is_group)| !is_group).map(|(spare, _)| *spare).collect();
    assert_eq!(lacking, [0, 1, 2]);
}

#[test]
fn missing_chunk_of_a_moving_slot_counts_once() {
    let map = after_two_have_failed();
    for group in &map.groups {
        let of_group = spare(&map, group, 0);
        for index in 0..6 {
            let is_there = group.moving(index).is_none();
            assert_eq!(spare(&map, group, 1 << index), of_group - i32::from(is_there), "{index} of {group:?}");
        }
        assert_eq!(spare(&map, group, u64::MAX), -4);
    }
}
