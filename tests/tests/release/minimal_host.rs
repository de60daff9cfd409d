//! A storage host as systemd starts it on a minimal system.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use forebay_tests::demo::cold::{self, ColdTier};
use forebay_tests::node::own_program;
use forebay_tests::{Cluster, ClusterSettings, Daemon, Lab, Node, User, paths};

#[test]
fn a_cluster_can_be_created_as_soon_as_the_host_reports_ready() {
    let lab = Lab::builder().node("a").start().unwrap();
    let node = lab.node("a");
    let forebay = |line: &str| own_program(&node, "forebay")?.current_dir(paths::DISK).args(line.split(' ')).run();
    forebay("cluster keygen key").unwrap();
    let systemd = UnixDatagram::bind(node.disk().join("notify")).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(90))).unwrap();
    let recipe = |node: &Node| {
        let host = own_program(node, "forebayd")?.current_dir(paths::DISK).env("NOTIFY_SOCKET", "/run/lab/disk/notify");
        Ok(host.args(["--dir", "host", "--key", "key", "--drive", "/run/lab/disk/drive:256MiB"]))
    };
    let host = Daemon::start(&node, "forebayd", recipe).unwrap();
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1");
    assert!(host.log_text().contains("listening"));
    forebay(&format!("--key key cluster create --name c --ec 1+0 --shards 1 {}:7440", node.address())).unwrap();
}

#[test]
fn a_plain_http_tier_needs_no_system_certificates() {
    let lab = Lab::builder().storage_hosts(1).node(cold::NODE).start().unwrap();
    for name in lab.names() {
        lab.node(&name).shell(&User::root(), "mount -t tmpfs none /etc/ssl; test -z \"${SSL_CERT_FILE:-}\"").unwrap();
    }
    let cluster = Cluster::start(&lab, &ClusterSettings { code: "1+0".into(), ..ClusterSettings::default() }).unwrap();
    let tier = ColdTier::start(&lab, true).unwrap();
    tier.attach(&cluster).unwrap();
    let report = cluster.ask(&["fs", "tier", "check", "demo", "cold"]).unwrap();
    assert_eq!(report["supports"]["write"]["ok"], true, "{report}");
}
