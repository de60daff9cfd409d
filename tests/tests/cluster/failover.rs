//! Metadata survives the loss of shard leaders.

use std::time::Duration;

use forebay_tests::churn::Churn;
use forebay_tests::{ClusterSettings, Daemon, Mounted, Node, User, wait};

const SOON: Duration = Duration::from_secs(120);

/// The two hosts that lead the most shards.
fn leaders(at: &Mounted) -> [String; 2] {
    let led = at.wait_status("every shard is led", |status| {
        status["shards"].as_array().is_some_and(|all| all.iter().all(|shard| shard["leader"].is_u64()))
    });
    let mut hosts: Vec<(u64, String)> = led.unwrap()["hosts"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|host| host["up"] == true)
        .map(|host| (host["leads"].as_u64().unwrap(), host["name"].as_str().unwrap().to_owned()))
        .collect();
    hosts.sort();
    [hosts.pop().unwrap().1, hosts.pop().unwrap().1]
}

#[test]
fn operations_apply_exactly_once_across_failovers() {
    let mut at = Mounted::start(2, &ClusterSettings { drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    let workers = Churn::start(&at).unwrap();
    for round in 0..3 {
        workers.wait_progress().unwrap();
        let two = leaders(&at);
        // Kill one host. In later rounds, kill a second one while the first one's shards are still failing over.
        let down: Vec<&str> = two.iter().map(String::as_str).collect();
        at.cluster.kill(&down[..1]).unwrap();
        if round > 0 {
            at.cluster.kill(&down[1..]).unwrap();
        }
        workers.wait_progress().unwrap();
        // `fsck` must find nothing, even with hosts down and the workload running.
        assert_clean(&at);
        at.cluster.restart(&down).unwrap();
        at.cluster.wait_down(&[], SOON).unwrap();
    }
    workers.wait_progress().unwrap();
    workers.end().unwrap();
    assert_clean(&at);
    at.check_sound().unwrap();
}

/// Asserts that `forebay fsck` succeeds and checked at least one item.
fn assert_clean(at: &Mounted) {
    let fsck = at.cluster.forebay(at.client(0)).unwrap().args(["fsck", at.cluster.filesystem()]);
    let said = fsck.deadline(SOON).run().unwrap();
    assert!(said.contains(" in 8 shards checked, 0 findings, 0 repaired") && !said.starts_with('0'), "{said}");
}

#[test]
fn unlinked_open_file_survives_failover() {
    let mut at = Mounted::start(2, &ClusterSettings { drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    at.run(0, "head -c 300000 /dev/urandom >held && sha256sum <held >/run/lab/shared/sum").unwrap();
    let hold = "exec 3<held; rm held; touch /run/lab/shared/held
        until [ -e /run/lab/shared/killed ]; do sleep 0.05; done
        # Nothing of it is cached: it is read through a new leader.
        sha256sum <&3 | diff - /run/lab/shared/sum && echo all well";
    at.remount(0).unwrap();
    let recipe = move |node: &Node| {
        let script = format!("cd /mnt/forebay/alice && {{ {hold}\n}}");
        Ok(node.command("/bin/bash").args(["-euo", "pipefail", "-c", &script]).user(&User::alice()))
    };
    let holder = Daemon::start(at.client(0), "holder", recipe).unwrap();
    let shared = at.lab.shared();
    holder.wait_ready(SOON, || shared.join("held").exists()).unwrap();
    // Restart the first three hosts in turn, assuming that one of them leads the file's shard.
    for host in ["s1", "s2", "s3"] {
        at.cluster.kill(&[host]).unwrap();
        at.run(1, "mkdir probe && rmdir probe").unwrap();
        at.cluster.restart(&[host]).unwrap();
        at.cluster.wait_down(&[], SOON).unwrap();
    }
    std::fs::write(shared.join("killed"), "").unwrap();
    let ended = wait::until("it has ended", SOON, || {
        Ok(if holder.runs()? { wait::Seen::NotYet(holder.log_end()) } else { wait::Seen::Yes(()) })
    });
    ended.unwrap();
    assert!(holder.log_text().ends_with("all well\n"), "{}", holder.log_text());
    at.check_sound().unwrap();
}
