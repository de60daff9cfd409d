use super::*;

#[test]
fn networks_contain_their_addresses() {
    for (network, shown, inside, outside) in [
        ("10.1.0.0/16", "10.1.0.0/16", "::ffff:10.1.255.3", "10.2.0.0"),
        (" 10.0.0.7", "10.0.0.7/32", "10.0.0.7", "10.0.0.6"),
        ("0.0.0.0/0", "0.0.0.0/0", "192.0.2.1", "fd00::1"),
        ("FD00::/8", "fd00::/8", "fdff::1", "10.0.0.1"),
    ] {
        let network: Network = network.parse().unwrap();
        assert_eq!(network.to_string(), shown);
        assert!(network.contains(inside.parse().unwrap()) && !network.contains(outside.parse().unwrap()), "{shown}");
    }
}

#[test]
fn a_mistyped_network_is_refused() {
    for text in ["", "node1", "10.0.0.0/33", "10.0.0.0/200", "10.0.0.0/", "fd00::/129", "10.0.0/8"] {
        assert!(text.parse::<Network>().unwrap_err().contains("is not an IP address"), "{text}");
    }
    assert!("10.1.2.3/16".parse::<Network>().unwrap_err().contains("write 10.1.0.0/16"));
}

#[test]
fn a_source_must_be_at_or_below_the_rules_path() {
    let rule = ExportRule { path: Some("/p/q".into()), ..ExportRule::default() };
    for source in ["/p/q", "p//q/", "/p/./q/r"] {
        assert!(rule.allows_source(Some(source)), "{source}");
    }
    for source in [None, Some("/p"), Some("/p/qr"), Some("/p/q/../r")] {
        assert!(!rule.allows_source(source), "{source:?}");
    }
    assert!(ExportRule::default().allows_source(None));
}
