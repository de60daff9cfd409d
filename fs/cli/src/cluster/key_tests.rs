use forebay_admin::replies::cluster::{HeldKey, HostKeys, Key};

use super::*;

#[test]
fn status_gives_a_verdict_for_each_step_and_escapes_peer_names() {
    let key = |name: &str| Key {
        fingerprint: name.into(),
        current: false,
        can_promote: true,
        can_retire: false,
        promotion_obstacle: None,
        retirement_obstacle: Some("used by n\n1".into()),
    };
    let held = HeldKey { fingerprint: "old".into(), current: false, connections: 1, peers: vec!["n\n1".into()] };
    let hosts = vec![HostKeys { name: "s1".into(), keys: Some(vec![held]), error: None }];
    let text = as_text(&Keys { keys: vec![key("new"), key("old")], hosts, host_line: String::new() });
    assert!(text.contains("promote old: safe") && text.contains("retire old: not yet"), "{text}");
    assert!(!text.contains("n\n1"), "{text}");
}
