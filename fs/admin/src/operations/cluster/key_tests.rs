use super::*;

/// A host with these keys, the current one first, each with the peers that use it.
fn host(name: &str, keys: &[(&str, &[&str])]) -> HostKeys {
    let key = |(fingerprint, peers): &(&str, &[&str])| KeyUse {
        fingerprint: (*fingerprint).to_owned(),
        connections: peers.len() as u32,
        peers: peers.iter().map(|peer| (*peer).to_owned()).collect(),
    };
    HostKeys { name: name.into(), status: Ok(KeyStatus { keys: keys.iter().map(key).collect(), problem: None }) }
}

fn silent(name: &str) -> HostKeys {
    HostKeys { name: name.into(), status: Err("no answer".into()) }
}

#[test]
fn promotion_waits_until_every_host_has_the_key() {
    let ready = || host("s1", &[("old", &["n1"]), ("new", &[])]);
    assert_eq!(promotion_obstacle(&[ready()], "new"), None);
    assert!(promotion_obstacle(&[ready(), host("s2", &[("old", &[])])], "new").unwrap().contains("s2 does not have"));
    assert!(promotion_obstacle(&[ready(), silent("s2")], "new").unwrap().contains("s2 are unknown"));
}

#[test]
fn retirement_waits_until_nothing_uses_the_key() {
    let with = |second| retirement_obstacle(&[host("s1", &[("new", &["n1"]), ("old", &[])]), second], "new", "old");
    assert_eq!(with(host("s2", &[("new", &["n1"])])), None);
    assert!(with(host("s2", &[("old", &[]), ("new", &[])])).unwrap().contains("current key of host s2"));
    assert!(with(host("s2", &[("new", &[]), ("old", &["n2", "n3"])])).unwrap().contains("used by n2, n3;"));
    assert!(with(silent("s2")).unwrap().contains("s2 are unknown"));
}

#[test]
fn status_gives_a_verdict_for_each_step() {
    let keys = ["new".to_owned(), "old".to_owned()];
    let hosts = [host("s1", &[("new", &[]), ("old", &["n\n1"])])];
    let value = serde_json::json!(reply(&keys, &hosts, String::new()));
    assert_eq!(
        value["keys"][1],
        serde_json::json!({ "fingerprint": "old", "current": false, "can_promote": true, "can_retire": false })
    );
    assert_eq!(value["hosts"][0]["keys"][1]["connections"], 1);
}
