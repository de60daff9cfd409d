use forebay_types::{Epoch, Geometry, Uuid};
use forebay_wire::map::{HostEntry, HostState, Settings};

use super::*;

const HOST: HostId = HostId(1);

fn map_with(address: &str) -> ClusterMap {
    let (name, address) = ("s1".into(), address.into());
    ClusterMap {
        cluster: Uuid([1; 16]),
        name: "test".into(),
        epoch: Epoch(1),
        geometry: Geometry { data: 1, parity: 0 },
        hosts: vec![HostEntry { id: HOST, name, address, state: HostState::Up, draining: false, slow: false }],
        drives: Vec::new(),
        groups: Vec::new(),
        shards: Vec::new(),
        filesystems: Vec::new(),
        tiers: Vec::new(),
        settings: Settings::default(),
    }
}

#[test]
fn old_address_is_redirected_until_another_host_has_it() {
    let redirects = Redirects::default();
    redirects.set(&map_with("old:1"), &[(HOST, "new:1".into())], Instant::now());
    assert_eq!(redirects.get("old:1", || Some(HOST)).as_deref(), Some("new:1"));
    assert_eq!(redirects.get("old:1", || None).as_deref(), Some("new:1"));
    assert_eq!(redirects.get("old:1", || Some(HostId(2))), None);
    assert_eq!(redirects.get("other:1", || None), None);
}

#[test]
fn redirection_ends_when_it_expires_or_the_host_moves_back() {
    let redirects = Redirects::default();
    redirects.set(&map_with("old:1"), &[(HOST, "new:1".into())], Instant::now() - LIFETIME);
    assert_eq!(redirects.get("old:1", || Some(HOST)), None);
    for known in ["old:1", "new:1"] {
        redirects.set(&map_with("old:1"), &[(HOST, "new:1".into())], Instant::now());
        redirects.set(&map_with(known), &[(HOST, "old:1".into())], Instant::now());
        assert_eq!(redirects.get("old:1", || Some(HOST)), None);
    }
}
