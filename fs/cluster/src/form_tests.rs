use std::collections::{BTreeMap, BTreeSet};

use forebay_types::Uuid;
use proptest::prelude::*;

use super::*;

fn formation(hosts: usize, geometry: Geometry, shards: u16) -> Formation {
    let host = |n: usize| FormingHost {
        name: format!("h{n}"),
        address: format!("10.0.0.{n}:7440"),
        drives: vec![(Uuid([n as u8; 16]), 1 << 30)],
    };
    Formation { name: "t".into(), cluster: Uuid([1; 16]), geometry, shards, hosts: (0..hosts).map(host).collect() }
}

/// Counts how often each host is at position `place` in the replica lists of the shards that `of` selects.
fn at_place(map: &ClusterMap, place: usize, of: impl Fn(&ShardEntry) -> bool) -> BTreeMap<HostId, usize> {
    let mut count: BTreeMap<HostId, usize> = map.hosts.iter().map(|host| (host.id, 0)).collect();
    for shard in map.shards.iter().filter(|shard| of(shard)) {
        shard.replicas.get(place).into_iter().for_each(|host| *count.get_mut(host).unwrap() += 1);
    }
    count
}

fn is_even(counts: impl Iterator<Item = usize> + Clone) -> bool {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0) <= 1
}

#[test]
fn code_4_2_gets_five_replicas() {
    let code = |data, parity| Geometry { data, parity };
    assert_eq!(replica_count(code(4, 2)), 5);
    assert_eq!(replica_count(code(1, 1)), 3);
    assert_eq!(replica_count(code(1, 0)), 1);
    let map = form(&formation(6, code(4, 2), 3)).unwrap();
    let ids = |all: &[u32]| all.iter().copied().map(HostId).collect::<Vec<_>>();
    assert_eq!(map.shards[0].replicas, ids(&[1, 2, 3, 4, 5]));
    assert_eq!(map.shards[1].replicas, ids(&[2, 3, 4, 5, 6]));
}

/// With 1+1 on two hosts, data is mirrored but metadata is not safe: one disk failure could lose all of it.
#[test]
fn too_few_hosts_for_metadata_are_rejected() {
    let refused = |hosts, data, parity| form(&formation(hosts, Geometry { data, parity }, 8)).unwrap_err().to_string();
    let pair = refused(2, 1, 1);
    assert!(pair.contains("1+1 needs 3 hosts, there are 2") && pair.contains("Name 1 more"), "{pair}");
    assert!(pair.contains("--ec 1+0"), "{pair}");
    let four = refused(4, 2, 2);
    assert!(four.contains("2+2 needs 5 hosts, there are 4") && four.contains("--ec 3+1"), "{four}");
    for (hosts, data, parity) in
        [(1, 1, 0), (2, 1, 0), (2, 2, 0), (3, 1, 1), (3, 2, 1), (4, 3, 1), (5, 2, 2), (20, 16, 4)]
    {
        form(&formation(hosts, Geometry { data, parity }, 8)).unwrap();
    }
}

#[test]
fn invalid_shard_counts_are_rejected() {
    let code = Geometry { data: 2, parity: 1 };
    for shards in [0, limits::MAX_SHARDS + 1] {
        let refused = form(&formation(3, code, shards)).unwrap_err().to_string();
        assert!(refused.contains(&format!("{shards} metadata shards")), "{refused}");
    }
    assert_eq!(form(&formation(3, code, limits::MAX_SHARDS)).unwrap().shards.len(), usize::from(limits::MAX_SHARDS));
}

proptest! {
    #[test]
    fn replicas_tolerate_as_many_failures_as_stripes(
        hosts in 1_usize..14, data in 1_u8..6, parity in 0_u8..4, shards in 1_u16..200
    ) {
        let geometry = Geometry { data, parity };
        let wanted = 2 * usize::from(parity) + 1;
        prop_assume!(hosts >= geometry.width().max(wanted));
        let map = form(&formation(hosts, geometry, shards)).unwrap();
        for (n, shard) in (0..).zip(&map.shards) {
            prop_assert_eq!(shard.id, ShardId(n));
            let distinct: BTreeSet<HostId> = shard.replicas.iter().copied().collect();
            prop_assert_eq!(distinct.len(), shard.replicas.len(), "two replicas on one host: {:?}", shard);
            prop_assert!(distinct.iter().all(|host| map.host(*host).is_some()), "no such host: {:?}", shard);
            prop_assert!(distinct.len() == wanted, "{} for {geometry}", distinct.len());
        }
    }

    #[test]
    fn leaders_and_their_successors_are_spread_evenly(
        hosts in 1_usize..14, data in 1_u8..4, parity in 1_u8..3, shards in 1_u16..400
    ) {
        let geometry = Geometry { data, parity };
        prop_assume!(hosts >= geometry.width().max(replica_count(geometry)));
        let map = form(&formation(hosts, geometry, shards)).unwrap();
        let leaders = at_place(&map, 0, |_| true);
        prop_assert!(is_even(leaders.values().copied()), "{leaders:?}");
        for dead in map.hosts.iter().map(|host| host.id) {
            let next = at_place(&map, 1, |shard| shard.replicas[0] == dead);
            let others = next.iter().filter(|(host, _)| **host != dead).map(|(_, count)| *count);
            prop_assert!(is_even(others), "{dead} leaves its shards to {next:?}");
        }
    }
}
