use forebay_env::{Durability, Kv, MemoryKv};
use forebay_types::{Geometry, Uuid};
use forebay_wire::cluster::{Formation, FormingHost};

use super::*;

fn address(n: u32) -> String {
    format!("10.0.0.{n}:7")
}

fn three_hosts() -> (MemoryKv, Cluster) {
    let host = |n: u32| FormingHost {
        name: format!("s{n}"),
        address: address(n),
        drives: vec![(Uuid([n as u8; 16]), 1 << 30)],
    };
    let (geometry, hosts) = (Geometry { data: 1, parity: 1 }, (1..=3).map(host).collect());
    let map = crate::form(&Formation { name: "t".into(), cluster: Uuid([9; 16]), geometry, shards: 2, hosts }).unwrap();
    let kv = MemoryKv::new();
    kv.write(Cluster::first_batch(&map), Durability::Flushed).unwrap();
    let cluster = Cluster::load(0, &kv).unwrap().unwrap();
    (kv, cluster)
}

#[test]
fn only_the_addresses_change_and_a_new_leader_has_them() {
    let (kv, mut cluster) = three_hosts();
    let hosts = [(HostId(1), address(11)), (HostId(2), address(2)), (HostId(3), address(13))];
    assert_eq!(
        describe(cluster.map(), &hosts),
        "changed the address of host s1 from 10.0.0.1:7 to 10.0.0.11:7, of host s3 from 10.0.0.3:7 to 10.0.0.13:7"
    );
    let mut expected = cluster.map().clone();
    (expected.hosts[0].address, expected.hosts[2].address) = (address(11), address(13));
    expected.epoch = expected.epoch.next();
    let mut stores = Batch::default();
    cluster.set_addresses(&hosts, &mut stores).unwrap();
    kv.write(stores, Durability::Flushed).unwrap();
    assert_eq!(Cluster::load_map(&kv).unwrap(), Some(expected));

    let mut again = Batch::default();
    cluster.set_addresses(&hosts, &mut again).unwrap();
    assert!(again.is_empty());
}

#[test]
fn taken_or_repeated_addresses_and_unknown_hosts_change_nothing() {
    let (_, mut cluster) = three_hosts();
    let before = cluster.map().clone();
    for (second, expected) in [
        ((HostId(2), address(3)), "address of host s3"),
        ((HostId(2), address(1)), "address of host s1"),
        ((HostId(2), address(11)), "twice"),
        ((HostId(1), address(12)), "twice"),
        ((HostId(4), address(14)), "removed"),
    ] {
        let mut stores = Batch::default();
        let error = cluster.set_addresses(&[(HostId(1), address(11)), second], &mut stores).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(stores.is_empty() && *cluster.map() == before);
    }
}
