//! A rolling upgrade from the real programs of the previous release, with a rollback, under load.
//!
//! `tests/released/build` makes those programs. A node "installs" them by mounting them over this build's, so that the
//! harness, `mount` and the daemon's recipe all run them under their usual paths.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use forebay_tests::cluster::{DIR, KEY, PORT};
use forebay_tests::mounted::resends_requests;
use forebay_tests::node::Output;
use forebay_tests::wait::{self, Seen};
use forebay_tests::{
    Cluster, ClusterSettings, Lab, LabError, Mounted, Node, Slurm, SlurmSettings, User, paths, script,
};
use serde_json::{Value, json};

use crate::load::Load;

const SOON: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
/// Where the nodes see the programs of each build, below `/run/lab`.
const OLD_PROGRAMS: &str = "old";
const NEW_PROGRAMS: &str = "new";
/// With 3+1 and three metadata replicas, these can spare one host and not two.
const HOSTS: [&str; 4] = ["s1", "s2", "s3", "s4"];

#[derive(Clone, Copy, PartialEq, Debug)]
struct Build {
    version: &'static str,
    /// The highest cluster level that it supports, at which it creates a cluster.
    level: u32,
    protocol: u16,
}

const OLD: Build = Build { version: "0.4.0", level: 4, protocol: 21 };
const NEW: Build = Build { version: env!("CARGO_PKG_VERSION"), level: 5, protocol: 22 };

/// The folder with the programs and the bypass library of the previous release.
pub fn built_release() -> PathBuf {
    paths::build_dir().join(format!("release-{}", OLD.version)).canonicalize().expect("run tests/released/build first")
}

/// Replaces a node's programs with those of the other build. The old ones are separate files where this build has
/// links, so they need a folder of their own.
fn install(node: &Node, build: Build) -> Result<(), LabError> {
    let bin = paths::BIN;
    let script = if build == OLD {
        format!(
            "mount -t tmpfs -o mode=755 tmpfs {bin}; cd {bin}; ln -s /run/lab/{NEW_PROGRAMS}/* .
            for name in forebayd forebay forebay-client; do
                rm $name; touch $name; mount --bind /run/lab/{OLD_PROGRAMS}/$name $name
            done"
        )
    } else {
        format!("umount --lazy {bin}")
    };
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

/// Runs the `forebay` of a build on the controller.
fn forebay_of(at: &Mounted, build: Build, line: &str) -> Output {
    let folder = if build == OLD { OLD_PROGRAMS } else { NEW_PROGRAMS };
    let command = at.lab.node("ctl").command(format!("/run/lab/{folder}/forebay")).deadline(SOON);
    command.args(["--hosts", &at.cluster.addresses().join(","), "--key", KEY]).args(line.split(' ')).output().unwrap()
}

fn ask_with(at: &Mounted, build: Build, line: &str) -> Value {
    let output = forebay_of(at, build, &format!("--json {line}"));
    assert!(output.status.success(), "forebay {line}, of {}: {output:?}", build.version);
    serde_json::from_str(&output.stdout).unwrap()
}

fn forebay(at: &Mounted, line: &str) -> Output {
    forebay_of(at, NEW, line)
}

fn ask(at: &Mounted, line: &str) -> Value {
    ask_with(at, NEW, line)
}

/// Checks that the `forebay` of a build administers the cluster, with a filesystem `name` that it deletes again.
fn assert_commands_work(at: &Mounted, build: Build, name: &str) {
    let ask = |line: &str| ask_with(at, build, line);
    ask(&format!("fs create {name} --capacity 64MiB"));
    ask(&format!("fs snapshot create {name} empty"));
    assert_eq!(ask(&format!("fs snapshot list {name}"))[0]["name"], "empty");
    assert_eq!(ask(&format!("fs show {name}"))["capacity_bytes"], 64 << 20);
    assert_eq!(ask("status")["hosts"].as_array().unwrap().len(), HOSTS.len());
    assert!(ask("events --limit 1000").to_string().contains(name));
    for line in ["stats", "cluster drive list", "cluster upgrade status", "credential list", &format!("fsck {name}")] {
        ask(line);
    }
    ask(&format!("fs snapshot delete {name} empty"));
    ask(&format!("fs delete {name} --yes"));
}

/// Waits until `cluster upgrade status` satisfies `wanted`.
fn wait_upgrade(at: &Mounted, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let look = || {
        let status = ask(at, "cluster upgrade status");
        Ok(if wanted(&status) { Seen::Yes(status) } else { Seen::NotYet(status.to_string()) })
    };
    wait::until_every(POLL, what, SOON, look).unwrap()
}

/// Waits until the first `upgraded` hosts report this build and the others the old one, whose level the cluster keeps.
fn wait_hosts(at: &Mounted, upgraded: usize) {
    let [new, old] = [NEW, OLD].map(|build| json!([build.version, build.level, build.protocol]));
    let reports = |status: &Value| {
        let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
        HOSTS.iter().enumerate().all(|(place, name)| {
            let wanted = if place < upgraded { &new } else { &old };
            hosts.iter().any(|h| h["name"] == *name && json!([h["version"], h["level"], h["protocol"]]) == *wanted)
        })
    };
    let status = wait_upgrade(at, &format!("{upgraded} hosts report {new} and the others {old}"), reports);
    assert_eq!(status["level"], OLD.level);
    assert_eq!(ask(at, "cluster auth status")["mode"], "enforce");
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
    let program = if build == OLD { built_release().join("forebayd") } else { paths::built("forebay").unwrap() };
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

/// Checks that `finish` is refused because of the host `older`, and converts no store.
fn assert_finish_changes_nothing(at: &Mounted, older: &str) {
    let said = forebay(at, "cluster upgrade finish");
    assert!(!said.status.success() && said.stderr.contains(older) && said.stderr.contains("older release"), "{said:?}");
    let status = ask(at, "cluster upgrade status");
    assert!(status["level"] == OLD.level && status["can_finish"] == false, "{status}");
    assert!(status["hosts"].as_array().unwrap().iter().all(|host| host["store_level"] == OLD.level), "{status}");
}

/// Checks that the old `forebayd` does not start on the store of a stopped host.
fn assert_store_refused(node: &Node) {
    let old = node.command(format!("/run/lab/{OLD_PROGRAMS}/forebayd")).args(["--dir", DIR, "--key", KEY]);
    let old = old.args(["--name", node.name(), "--listen", &format!("{}:{PORT}", node.address())]);
    let said = old.args(["--drive", &format!("{}/drive0:2048MiB", paths::DISK)]).output().unwrap();
    assert!(said.status.code() == Some(1) && said.stderr.contains(&format!("has format {}", NEW.level)), "{said:?}");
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

/// Checks that a snapshot has the buffered writes of an old client.
fn assert_snapshot_flushes_old_client(at: &Mounted) {
    let (old, hosts) = (at.client(0), at.cluster.addresses().join(","));
    // The node's own key is a credential, which cannot take snapshots.
    std::fs::copy(at.cluster.hosts()[0].disk().join("cluster.key"), old.disk().join("cluster.key")).unwrap();
    let key = format!("{}/cluster.key", paths::DISK);
    let script =
        old.command("python3").args(["-c", WRITE_AROUND_SNAPSHOT, &format!("/run/lab/{NEW_PROGRAMS}/forebay")]);
    let create = ["--hosts", &hosts, "--key", &key, "fs", "snapshot", "create", at.cluster.filesystem(), "mixed"];
    script.args(create).run().unwrap();
    assert_eq!(at.run(1, "cat ../.snapshots/mixed/alice/unsynced/f unsynced/f").unwrap(), "beforelater.");
}

/// Recalls a part of a file that has a hash, and then the rest. The old hosts must later read what that has stored.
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
fn old_cluster() -> (Mounted, Slurm) {
    let builder = Lab::builder().bind(OLD_PROGRAMS, built_release()).bind(NEW_PROGRAMS, paths::build_dir());
    let lab = builder.slurm_nodes(2).storage_hosts(4).node("c1").start().unwrap();
    // An old host logs each first attempt of a new program, which then dials again in the old protocol.
    lab.expect_logged(&["connection refused*protocol version"]);
    lab.expect_logged(&["this host stalled"]);
    for name in HOSTS.into_iter().chain(["n1", "n2"]) {
        install(&lab.node(name), OLD).unwrap();
    }
    let settings = ClusterSettings { code: "3+1".to_owned(), hosts: 4, shards: 4, ..ClusterSettings::default() };
    let mut cluster = Cluster::start(&lab, &settings).unwrap();
    // The controller is the administrator's machine, so it gets the cluster key before there are credentials.
    cluster.equip(&lab.node("ctl")).unwrap();
    cluster.secure().unwrap();
    cluster.mount(&lab.node("n1")).unwrap();
    cluster.mount(&lab.node("n2")).unwrap();
    let slurm = Slurm::start(&lab, &SlurmSettings::default()).unwrap();
    (Mounted { cluster, clients: vec![lab.node("n1")], lab }, slurm)
}

/// The old programs must be able to read all that the new ones stored, also in the cluster's map.
fn roll_back(at: &mut Mounted, load: &Load) {
    ask(at, "fs create second");
    ask(at, "fs snapshot create second early");
    load.wait_progress().unwrap();
    roll(at, load, &HOSTS, OLD);
    wait_hosts(at, 0);
    assert_eq!(ask_with(at, OLD, "fs snapshot list second")[0]["name"], "early");
}

/// Waits until the upgrade is finished, and exactly these of the three nodes are listed with an older client.
fn wait_older_clients(at: &Mounted, wanted: &[&str]) {
    wait_upgrade(at, &format!("the upgrade is finished, and the older clients are {wanted:?}"), |status| {
        let older = status["older_sessions"].as_array().cloned().unwrap_or_default();
        let is_listed = |name: &&str| older.iter().any(|session| session["client"] == *name);
        status["finished"] == true && ["n1", "n2", "c1"].into_iter().filter(is_listed).eq(wanted.iter().copied())
    });
}

/// Replaces the old client's file with a link, as a package does, and restarts it. Scripts find a client by its name.
const RESTART: &str = r#"
cd $bin; umount --lazy forebay forebay-client; mount --bind $new/forebay forebay; ln -sf forebay forebay-client; cd /
client=$(field "j['pid']" local status)
restarted() { forebay local restart 2>/tmp/refusal || { grep 'try again when' /tmp/refusal || fail "$(</tmp/refusal)"; false; }; }
has_one_guard() { test $(pgrep -cx -r R,S,D forebay-guard) = 1; }
for from in old new; do
    within 60 restarted; within 10 has_one_guard
    test /proc/$client/exe -ef $new/forebay; test $(</proc/$client/comm) = forebay-client
done"#;

/// Hands the busiest mount from the old client to this build's, which must then also outlive a kill.
fn restart_old_client(at: &Mounted, load: &Load) {
    let run = |script: &str| {
        script::run(&at.cluster, at.client(0), script, SOON).unwrap_or_else(|error| panic!("{error}"));
        load.wait_progress().unwrap();
    };
    run(&format!("bin={} new=/run/lab/{NEW_PROGRAMS}{RESTART}", paths::BIN));
    wait_older_clients(at, &["n2"]);
    if resends_requests() {
        at.lab.expect_logged(&["took over the mount"]);
        let pid = &at.local_status(0).unwrap()["pid"];
        run(&format!("kill -KILL {pid}; within 10 test ! -e /proc/{pid}/exe; stat -f $M"));
    }
}

#[test]
fn long_rolling_upgrade_from_the_previous_release_and_rollback_fail_no_io() {
    let (mut at, slurm) = old_cluster();
    let _logs = LogEnds(at.lab.logs());
    let mut load = Load::start(&at, slurm).unwrap();
    load.wait_progress().unwrap();
    wait_hosts(&at, 0);
    assert_commands_work(&at, NEW, "on-old-hosts");
    assert_finish_changes_nothing(&at, "s1");

    // A new client joins the mixed cluster, and works until the end.
    roll(&mut at, &load, &HOSTS[..2], NEW);
    let new_client = at.lab.node("c1");
    at.cluster.mount(&new_client).unwrap();
    at.clients.push(new_client);
    load.add(&at, 1).unwrap();
    roll(&mut at, &load, &HOSTS[2..3], NEW);
    wait_hosts(&at, 3);
    assert_finish_changes_nothing(&at, "s4");
    roll(&mut at, &load, &HOSTS[3..], NEW);
    wait_hosts(&at, 4);
    assert_commands_work(&at, OLD, "on-new-hosts");
    assert_new_hosts_recall_a_range(&at);

    roll_back(&mut at, &load);
    roll(&mut at, &load, &HOSTS, NEW);
    wait_hosts(&at, 4);
    wait_upgrade(&at, "the upgrade can be finished", |status| status["can_finish"] == true);
    assert_eq!(ask(&at, "cluster upgrade finish")["level"], NEW.level);
    wait_older_clients(&at, &["n1", "n2"]);
    assert_commands_work(&at, OLD, "after-finish");
    assert_snapshot_flushes_old_client(&at);
    restart_old_client(&at, &load);

    // The new level ends the chance to roll back.
    stop(&mut at, "s1");
    assert_store_refused(&at.lab.node("s1"));
    start(&mut at, "s1", NEW);
    load.wait_progress().unwrap();

    // After a remount, the old and the new client read everything from the hosts.
    let verify = load.end().unwrap();
    install(at.client(0), OLD).unwrap();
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
