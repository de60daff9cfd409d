//! A rolling upgrade from the real programs of each release, with a rollback, under load.
//!
//! `tests/released/build` makes those programs. A node "installs" them by mounting them over this build's, so that the
//! harness, `mount` and the daemon's recipe all run them under their usual paths.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use forebay_tests::cluster::{DIR, KEY, PORT};
use forebay_tests::node::Output;
use forebay_tests::wait::{self, Seen};
use forebay_tests::{Cluster, ClusterSettings, Lab, LabError, Mounted, Node, Slurm, SlurmSettings, User, paths};
use serde_json::{Value, json};

use crate::load::Load;

const SOON: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
/// Where the nodes see the old programs, below `/run/lab`.
const RELEASE: &str = "release";
/// The cluster level and protocol version of this build.
const NEWEST_LEVEL: u32 = 4;
const NEWEST_PROTOCOL: u16 = 21;
/// With 3+1 and three metadata replicas, these can spare one host and not two.
const HOSTS: [&str; 4] = ["s1", "s2", "s3", "s4"];

#[derive(Clone, Copy, Debug)]
struct Release {
    name: &'static str,
    /// The version that its programs report.
    reports: &'static str,
    /// The highest cluster level that it supports, at which it creates a cluster.
    level: u32,
    protocol: u16,
    /// Whether the cluster runs under `enforce`, with credentials on its nodes.
    enforces: bool,
}

/// The folder with the programs and the bypass library of a release.
pub fn built_release(name: &str) -> PathBuf {
    paths::build_dir().join(format!("release-{name}")).canonicalize().expect("run tests/released/build first")
}

#[derive(Clone, Copy, Debug)]
enum Build {
    Old(Release),
    New,
}

/// Replaces a node's programs with those of the other build.
fn install(node: &Node, build: Build) -> Result<(), LabError> {
    let change = match build {
        Build::Old(_) => format!("mount --bind /run/lab/{RELEASE}/$name"),
        Build::New => "umount --lazy".to_owned(),
    };
    let script = format!("for name in forebayd forebay forebay-client; do {change} {}/$name; done", paths::BIN);
    node.shell(&User::root(), &script).map(drop)
}

/// Prints the end of each daemon's log if the test fails.
struct LogEnds(PathBuf);

impl Drop for LogEnds {
    fn drop(&mut self) {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        for entry in entries.filter(|_| std::thread::panicking()) {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.contains("forebay") {
                let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(25)..].join("\n"));
            }
        }
    }
}

/// Runs this build's `forebay` on the controller.
fn forebay(at: &Mounted, line: &str) -> Output {
    at.cluster.forebay(&at.lab.node("ctl")).unwrap().args(line.split(' ')).output().unwrap()
}

fn ask(at: &Mounted, line: &str) -> Value {
    let output = forebay(at, &format!("--json {line}"));
    assert!(output.status.success(), "forebay {line}: {output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

/// Waits until `cluster upgrade status` satisfies `wanted`.
fn wait_upgrade(at: &Mounted, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let look = || {
        let status = ask(at, "cluster upgrade status");
        Ok(if wanted(&status) { Seen::Yes(status) } else { Seen::NotYet(status.to_string()) })
    };
    wait::until_every(POLL, what, SOON, look).unwrap()
}

/// Waits until the first `upgraded` hosts report this build and the others the release, whose level the cluster keeps.
fn wait_hosts(at: &Mounted, release: Release, upgraded: usize) {
    let new = json!([env!("CARGO_PKG_VERSION"), NEWEST_LEVEL, NEWEST_PROTOCOL]);
    let old = json!([release.reports, release.level, release.protocol]);
    let reports = |status: &Value| {
        let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
        HOSTS.iter().enumerate().all(|(place, name)| {
            let wanted = if place < upgraded { &new } else { &old };
            hosts.iter().any(|h| h["name"] == *name && json!([h["version"], h["level"], h["protocol"]]) == *wanted)
        })
    };
    let status = wait_upgrade(at, &format!("{upgraded} hosts report {new} and the others {old}"), reports);
    assert_eq!(status["level"], release.level);
    if release.enforces {
        assert_eq!(ask(at, "cluster auth status")["mode"], "enforce");
    }
}

/// Stops a host as soon as `ok-to-stop` allows it.
fn stop(at: &mut Mounted, host: &str) {
    let look = || {
        let said = forebay(at, &format!("cluster host ok-to-stop {host}"));
        Ok(if said.status.success() { Seen::Yes(()) } else { Seen::NotYet(said.stdout + &said.stderr) })
    };
    wait::until_every(POLL, &format!("{host} may be stopped"), SOON, look).unwrap();
    let status = at.cluster.daemon(host).stop(SOON).unwrap();
    assert!(status.success(), "{host} stopped with {status}");
}

/// Starts a stopped host, and checks which build it runs.
fn start(at: &mut Mounted, host: &str, build: Build) {
    at.cluster.restart(&[host]).unwrap();
    let running = std::fs::metadata(format!("/proc/{}/exe", at.cluster.daemon(host).pid())).unwrap();
    let program = match build {
        Build::Old(release) => built_release(release.name).join("forebayd"),
        Build::New => paths::built("forebayd").unwrap(),
    };
    let wanted = std::fs::metadata(program).unwrap();
    assert_eq!((running.dev(), running.ino()), (wanted.dev(), wanted.ino()), "the program of {host}");
}

/// Restarts hosts into a build, one at a time. The workloads must make progress without each, and with it again.
fn roll(at: &mut Mounted, load: &Load, hosts: &[&str], build: Build) {
    for &host in hosts {
        println!("{host} changes to the build {build:?}");
        stop(at, host);
        let second = if host == HOSTS[0] { HOSTS[1] } else { HOSTS[0] };
        let said = forebay(at, &format!("--json cluster host ok-to-stop {second}"));
        let verdict: Value = serde_json::from_str(&said.stdout).unwrap_or_default();
        assert_eq!((said.status.code(), &verdict["ok"]), (Some(1), &json!(false)), "{second} beside {host}: {said:?}");
        load.wait_progress().unwrap();
        install(&at.lab.node(host), build).unwrap();
        start(at, host, build);
        load.wait_progress().unwrap();
    }
}

/// Checks that `finish` converts no store. If there is a level to rise to, it must be refused because of `older`.
fn assert_finish_changes_nothing(at: &Mounted, release: Release, older: &str) {
    if release.level < NEWEST_LEVEL {
        let said = forebay(at, "cluster upgrade finish");
        assert!(
            !said.status.success() && said.stderr.contains(older) && said.stderr.contains("older release"),
            "{said:?}"
        );
    } else {
        assert_eq!(ask(at, "cluster upgrade finish")["changed"], false);
    }
    let status = ask(at, "cluster upgrade status");
    assert!(status["level"] == release.level && status["can_finish"] == false, "{status}");
    assert!(status["hosts"].as_array().unwrap().iter().all(|host| host["store_level"] == release.level), "{status}");
}

/// Checks that the old `forebayd` does not start on the store of a stopped host.
fn assert_store_refused(node: &Node, release: Release) {
    let old = node.command(format!("/run/lab/{RELEASE}/forebayd")).args(["--dir", DIR, "--key", KEY]);
    let old = old.args(["--name", node.name(), "--listen", &format!("{}:{PORT}", node.address())]);
    let said = old.args(["--drive", &format!("{}/drive0:2048MiB", paths::DISK)]).output().unwrap();
    let reason = if release.level == 1 { "key-value store".to_owned() } else { format!("has format {NEWEST_LEVEL}") };
    assert!(said.status.code() == Some(1) && said.stderr.contains(&reason), "{said:?}");
    assert!(!said.stderr.contains("listening"), "{said:?}");
}

/// Takes a snapshot while an open file has buffered data, and then overwrites that. Closing any copy of the descriptor
/// would flush, so the process that takes the snapshot starts first.
const WRITE_AROUND_SNAPSHOT: &str = r#"
import os, subprocess, sys
command = ["bash", "-c", 'read -r; exec "$@"', "bash", *sys.argv[1:]]
taking = subprocess.Popen(command, stdin=subprocess.PIPE)
os.mkdir("/mnt/forebay/alice/unsynced")
fd = os.open("/mnt/forebay/alice/unsynced/f", os.O_CREAT | os.O_WRONLY, 0o644)
os.write(fd, b"before")
taking.communicate(b"\n")
assert taking.returncode == 0
os.pwrite(fd, b"later.", 0)
"#;

/// Checks that a snapshot has the buffered writes of an old client. That of 0.1.0 knows nothing of snapshots.
fn assert_snapshot_flushes_old_client(at: &Mounted) {
    let (old, hosts) = (at.client(0), at.cluster.addresses().join(","));
    std::fs::copy(paths::built("forebay").unwrap(), old.disk().join("forebay")).unwrap();
    // The node's own key may be a credential, which cannot take snapshots.
    std::fs::copy(at.cluster.hosts()[0].disk().join("cluster.key"), old.disk().join("cluster.key")).unwrap();
    let key = format!("{}/cluster.key", paths::DISK);
    let script = old.command("python3").args(["-c", WRITE_AROUND_SNAPSHOT, &format!("{}/forebay", paths::DISK)]);
    let create = ["--hosts", &hosts, "--key", &key, "fs", "snapshot", "create", at.cluster.filesystem(), "mixed"];
    script.args(create).run().unwrap();
    assert_eq!(at.run(1, "cat ../.snapshots/mixed/alice/unsynced/f unsynced/f").unwrap(), "beforelater.");
}

/// Recalls a part of a file that has a hash, and then the rest. The log entry that new hosts use for that needs level 4.
fn assert_new_hosts_recall_a_range(at: &Mounted) {
    let (name, cold, data) = (at.cluster.filesystem(), paths::COLD, format!("{}/exported", paths::SHARED));
    ask(at, &format!("fs tier attach {name} cold file://{cold}"));
    at.run(1, &format!("mkdir exported; head -c 40M /dev/urandom | tee {data} >exported/f; sync exported/f")).unwrap();
    ask(at, &format!("fs export {name} /alice/exported file://{cold}/out/"));
    ask(at, &format!("fs import {name} file://{cold}/out/ /imported"));
    let cold_bytes = || ask(at, &format!("fs show {name}"))["cold_bytes"].as_u64().unwrap();
    let root = |script: String| at.client(1).shell(&User::root(), &script).unwrap();
    root(format!("cmp -n 4096 /mnt/forebay/imported/f {data}"));
    let is_partly_hot = || Ok(if cold_bytes() < 40 << 20 { Seen::Yes(()) } else { Seen::NotYet("all cold".into()) });
    wait::until_every(POLL, "the read has recalled a range", SOON, is_partly_hot).unwrap();
    assert!(cold_bytes() > 0);
    ask(at, &format!("fs recall {name} /imported"));
    assert_eq!(cold_bytes(), 0);
    root(format!("cmp /mnt/forebay/imported/f {data}"));
}

/// Creates a cluster and mounts it on two compute nodes, all with the old programs.
fn old_cluster(release: Release) -> (Mounted, Slurm) {
    let programs = built_release(release.name);
    let lab = Lab::builder().slurm_nodes(2).storage_hosts(4).node("c1").bind(RELEASE, programs).start().unwrap();
    if release.protocol < NEWEST_PROTOCOL {
        // An old host logs each first attempt of a new program, which then dials again in the old protocol.
        lab.expect_logged(&["connection refused*protocol version"]);
    }
    lab.expect_logged(&["this host stalled"]);
    for name in HOSTS.into_iter().chain(["n1", "n2"]) {
        install(&lab.node(name), Build::Old(release)).unwrap();
    }
    let settings = ClusterSettings { code: "3+1".to_owned(), hosts: 4, shards: 4, ..ClusterSettings::default() };
    let mut cluster = Cluster::start(&lab, &settings).unwrap();
    // The controller is the administrator's machine, so it gets the cluster key before there are credentials.
    cluster.equip(&lab.node("ctl")).unwrap();
    if release.enforces {
        cluster.secure().unwrap();
    }
    cluster.mount(&lab.node("n1")).unwrap();
    cluster.mount(&lab.node("n2")).unwrap();
    let slurm = Slurm::start(&lab, &SlurmSettings::default()).unwrap();
    (Mounted { cluster, clients: vec![lab.node("n1")], lab }, slurm)
}

/// The old programs must be able to read all that the new ones stored, also in the cluster's map.
fn roll_back(at: &mut Mounted, load: &Load, release: Release) {
    let has_snapshots = release.level >= 2;
    ask(at, "fs create second");
    let early = forebay(at, "fs snapshot create second early");
    assert_eq!(early.status.success(), has_snapshots, "{early:?}");
    assert!(has_snapshots || early.stderr.contains("cluster upgrade finish"), "{early:?}");
    load.wait_progress().unwrap();
    roll(at, load, &HOSTS, Build::Old(release));
    wait_hosts(at, release, 0);
    let status = at.cluster.ask(&["status"]).unwrap();
    assert!(status["filesystems"].as_array().unwrap().iter().any(|fs| fs["name"] == "second"), "{status}");
    if has_snapshots {
        assert_eq!(at.cluster.ask(&["fs", "snapshot", "list", "second"]).unwrap()[0]["name"], "early");
    }
}

fn upgrade_from(release: Release) {
    let (mut at, slurm) = old_cluster(release);
    let _logs = LogEnds(at.lab.logs());
    let mut load = Load::start(&at, slurm).unwrap();
    load.wait_progress().unwrap();
    wait_hosts(&at, release, 0);
    assert_finish_changes_nothing(&at, release, "s1");

    // A new client joins the mixed cluster, and works until the end.
    roll(&mut at, &load, &HOSTS[..2], Build::New);
    let new_client = at.lab.node("c1");
    at.cluster.mount(&new_client).unwrap();
    at.clients.push(new_client);
    load.add(&at, 1).unwrap();
    roll(&mut at, &load, &HOSTS[2..3], Build::New);
    wait_hosts(&at, release, 3);
    assert_finish_changes_nothing(&at, release, "s4");
    roll(&mut at, &load, &HOSTS[3..], Build::New);
    wait_hosts(&at, release, 4);
    assert_new_hosts_recall_a_range(&at);

    roll_back(&mut at, &load, release);
    roll(&mut at, &load, &HOSTS, Build::New);
    wait_hosts(&at, release, 4);
    let (level_rises, protocol_rises) = (release.level < NEWEST_LEVEL, release.protocol < NEWEST_PROTOCOL);
    wait_upgrade(&at, &format!("can_finish is {level_rises}"), |status| status["can_finish"] == level_rises);
    assert_eq!(ask(&at, "cluster upgrade finish")["level"], NEWEST_LEVEL);
    wait_upgrade(&at, "the upgrade is finished, with the old mounts still there", |status| {
        let older = status["older_sessions"].as_array().cloned().unwrap_or_default();
        let listed = |name: &str| older.iter().any(|session| session["client"] == name);
        status["finished"] == true && ["n1", "n2", "c1"].map(listed) == [protocol_rises, protocol_rises, false]
    });
    assert_snapshot_flushes_old_client(&at);
    load.wait_progress().unwrap();

    // Only a new level ends the chance to roll back.
    if level_rises {
        stop(&mut at, "s1");
        assert_store_refused(&at.lab.node("s1"), release);
        start(&mut at, "s1", Build::New);
        load.wait_progress().unwrap();
    } else {
        roll(&mut at, &load, &HOSTS[..1], Build::Old(release));
    }

    // After a remount, the old and the new client read everything from the hosts.
    let verify = load.end().unwrap();
    for place in 0..at.clients.len() {
        at.remount(place).unwrap();
        at.run(place, &verify).unwrap();
    }
    assert_old_client_reads_shared_blocks(&at);
    at.check_sound().unwrap();
}

/// The old client mounts a filesystem that deduplicates, and reads a copy whose original is gone.
fn assert_old_client_reads_shared_blocks(at: &Mounted) {
    let name = at.cluster.filesystem();
    ask(at, &format!("fs update {name} --dedup user"));
    (0..2).for_each(|place| at.remount(place).unwrap());
    at.run(1, &format!("head -c 5000K /dev/urandom | tee {}/data >original", paths::SHARED)).unwrap();
    at.remount(1).unwrap();
    at.run(1, &format!("mkdir copies; cat {}/data | cat >copies/f; rm original", paths::SHARED)).unwrap();
    at.remount(1).unwrap();
    assert_eq!(ask(at, &format!("fs show {name}"))["deduplicated_bytes"], 5000 << 10);
    at.run(0, &format!("cmp copies/f {}/data", paths::SHARED)).unwrap();
}

#[test]
fn long_rolling_upgrade_from_0_1_0_and_rollback_fail_no_io() {
    upgrade_from(Release { name: "0.1.0", reports: "0.1.0", level: 1, protocol: 18, enforces: false });
}

#[test]
fn long_rolling_upgrade_from_0_2_0_and_rollback_fail_no_io() {
    upgrade_from(Release { name: "0.2.0", reports: "0.1.0", level: 2, protocol: 19, enforces: false });
}

#[test]
fn long_rolling_upgrade_from_0_3_0_under_enforce_and_rollback_fail_no_io() {
    upgrade_from(Release { name: "0.3.0", reports: "0.3.0", level: 3, protocol: 20, enforces: true });
}
