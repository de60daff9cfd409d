//! The tiering policy end to end, with real daemons and mounts: by age, by watermark, packing and collection.

use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_tests::wait::{self, Seen};
use forebay_tests::{ClusterSettings, LabError, Mounted};
use serde_json::Value;

/// Covers a shard's 45 s of keeping removed files after an election, and a node's minute of deferred closes.
const SOON: Duration = Duration::from_secs(180);
const MIB: u64 = 1 << 20;

fn start(hosts: u32, code: &str) -> Mounted {
    let settings =
        ClusterSettings { hosts, code: code.into(), shards: 4, drive_mib: 256, ..ClusterSettings::default() };
    let at = Mounted::start(1, &settings).unwrap();
    at.cold_folder("empty").unwrap();
    at.attach_cold().unwrap();
    at
}

/// Runs `forebay --json` with the words of `line` on the client, which outlives the hosts that a test kills.
fn ask(at: &Mounted, line: &str) -> Result<Value, LabError> {
    let said = at.cluster.forebay(at.client(0))?.arg("--json").args(line.split(' ')).run()?;
    Ok(serde_json::from_str(&said).unwrap())
}

/// Fills a new directory of alice's with random files of these sizes. Takes their checksums without reading them back.
fn write(at: &Mounted, dir: &str, sizes: &[u64]) {
    let sizes: Vec<String> = sizes.iter().map(u64::to_string).collect();
    let script = format!(
        "mkdir {dir}; n=0; for size in {}; do n=$((n + 1))
           head -c $size /dev/urandom | tee {dir}/$n | sha256sum | sed \"s|-|{dir}/$n|\" >>/run/lab/shared/{dir}.sums
         done; sync -f {dir}",
        sizes.join(" ")
    );
    at.run(0, &script).unwrap();
}

/// Reads every byte of the directories through a fresh mount.
fn verify(at: &Mounted, dirs: &[&str]) {
    at.remount(0).unwrap();
    for dir in dirs {
        at.run(0, &format!("sha256sum -c --quiet /run/lab/shared/{dir}.sums")).unwrap();
    }
}

/// The location of one of her paths, as alice sees it without the cluster key.
fn location(at: &Mounted, path: &str) -> Value {
    let said = at.run(0, &format!("forebay --json fs tier location {path}")).unwrap();
    serde_json::from_str::<Value>(&said).unwrap()[0].take()
}

fn wait_for(what: &str, mut look: impl FnMut() -> (bool, String)) {
    let seen = || {
        let (holds, state) = look();
        Ok(if holds { Seen::Yes(()) } else { Seen::NotYet(state) })
    };
    wait::until_every(Duration::from_millis(250), what, SOON, seen).unwrap();
}

fn wait_cold(at: &Mounted, path: &str) {
    wait_for(&format!("{path} is cold"), || {
        let found = location(at, path);
        (found["location"] == "cold", found.to_string())
    });
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The evicted objects, without the tier's identity and the temporary files of uploads.
fn objects(at: &Mounted) -> Vec<PathBuf> {
    let mut all = files_below(&at.lab.cold().join(".forebay-evicted"));
    all.retain(|path| path.extension().is_none_or(|extension| extension != "id"));
    all.retain(|path| !path.file_name().unwrap().to_string_lossy().starts_with('.'));
    all
}

fn wait_collected(at: &Mounted) {
    wait_for("the collector has deleted every object", || (objects(at).is_empty(), format!("{:?}", objects(at))));
}

#[test]
fn policy_evicts_by_age_and_by_watermark_and_objects_are_collected() {
    let at = start(3, "2+1");
    let small: Vec<u64> = (0..30).map(|n| 100 + n * 3000).collect();
    write(&at, "old", &[&small[..], &[5 * MIB]].concat());
    write(&at, "other", &[5 * MIB; 3]);
    assert_eq!(ask(&at, "fs tier policy show demo").unwrap(), Value::Null);
    for refused in ["--high 80% --low 90%", "--path /mnt/forebay/alice", "--move-after 7", "--tier none"] {
        let command = at.cluster.forebay(at.client(0)).unwrap().args(["fs", "tier", "policy", "set", "demo"]);
        let said = command.args(refused.split(' ')).output().unwrap();
        assert_eq!(said.status.code(), Some(2), "{refused}: {}", said.stderr);
    }

    let policy = ask(&at, "fs tier policy set demo --move-after 1s --min-size 1KiB --path alice/old/").unwrap();
    assert_eq!((&policy["paths"][0], &policy["high_percent"]), (&"/alice/old".into(), &90.into()));
    let evicted = small[1..].iter().sum::<u64>() + 5 * MIB;
    wait_for("the old files are cold", || {
        let found = location(&at, "old");
        (found["cold_bytes"] == evicted, found.to_string())
    });
    assert!(objects(&at).len() < 10, "small files are not packed: {:?}", objects(&at));
    let listed = &ask(&at, "fs list").unwrap()[0];
    assert_eq!((&listed["hot_bytes"], &listed["cold_bytes"]), (&(15 * MIB + 100).into(), &evicted.into()));
    let places = ["old/1", "old/2", "old", "other"].map(|path| location(&at, path)["location"].take());
    assert_eq!(places, ["hot", "cold", "partial", "hot"]);

    ask(&at, "fs tier policy set demo --high 1% --low 0%").unwrap();
    wait_cold(&at, "other");
    assert_eq!(ask(&at, "fs tier policy clear demo").unwrap(), Value::Null);
    assert_eq!(ask(&at, "fs tier collect demo").unwrap()["deleted_objects"], 0);
    assert_eq!(ask(&at, "fs tier fetch demo /alice/other").unwrap()["moved_bytes"], 15 * MIB);
    assert_eq!(ask(&at, "fs tier release demo /alice/other/1").unwrap()["moved_bytes"], 5 * MIB);
    verify(&at, &["old", "other"]);

    // Everything is hot again. A policy that covers no file only makes the background collector run sooner.
    at.run(0, "mkdir none").unwrap();
    ask(&at, "fs tier policy set demo --move-after 1s --path /alice/none").unwrap();
    wait_collected(&at);
    verify(&at, &["old", "other"]);
}

fn cluster_leader(at: &Mounted) -> String {
    let status = ask(at, "status").unwrap();
    let leads = |host: &&Value| host["id"] == status["shards"][0]["leader"];
    status["hosts"].as_array().unwrap().iter().find(leads).unwrap()["name"].as_str().unwrap().to_owned()
}

#[test]
fn long_policy_survives_killed_hosts_with_every_byte() {
    let mut at = start(4, "2+1");
    let sizes: Vec<u64> = (0..400).map(|n| if n % 40 == 0 { 9 * MIB + n } else { 1 + n * 701 }).collect();
    write(&at, "aged", &sizes);
    write(&at, "busy", &[MIB]);
    ask(&at, "fs tier policy set demo --move-after 8s").unwrap();

    // Kill the host that runs the policy and the collector, once it has begun to upload. One file is read throughout.
    let leader = cluster_leader(&at);
    let read_busy = |at: &Mounted| {
        assert_eq!(location(at, "busy")["location"], "hot");
        at.run(0, "cat busy/1 >/dev/null").unwrap();
    };
    wait_for("the first upload", || {
        read_busy(&at);
        (files_below(&at.lab.cold().join(".forebay-evicted")).len() > 1, String::new())
    });
    at.cluster.kill(&[&leader]).unwrap();
    wait_for("the next leader has evicted the rest", || {
        read_busy(&at);
        ask(&at, "fs tier collect demo").unwrap();
        let found = location(&at, "aged");
        (found["location"] == "cold", found.to_string())
    });
    assert!(objects(&at).len() < 60, "small files are not packed: {} objects", objects(&at).len());

    // The policy outlasts a restart of every host, and then takes the coldest files down to the low watermark.
    ask(&at, "fs tier policy set demo --move-after 7d --high 25% --low 15%").unwrap();
    at.cluster.unmount(at.client(0)).unwrap();
    let names = at.cluster.names();
    at.cluster.restart(&names.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    at.cluster.mount(at.client(0)).unwrap();
    assert_eq!(ask(&at, "fs tier policy show demo").unwrap()["high_percent"], 25);
    write(&at, "first", &[8 * MIB; 4]);
    write(&at, "middle", &[8 * MIB; 14]);
    // Idle times are whole seconds, and a close is recorded up to a second late.
    std::thread::sleep(Duration::from_secs(3));
    write(&at, "last", &[8 * MIB; 4]);
    wait_cold(&at, "first");
    wait_for("the pass has ended", || {
        let shown = ask(&at, "fs tier policy show demo").unwrap();
        (shown["last_pass"]["files"].as_u64() >= Some(4) && shown["last_pass"]["error"].is_null(), shown.to_string())
    });
    assert_eq!(location(&at, "last")["location"], "hot");

    ask(&at, "fs tier policy clear demo").unwrap();
    at.run(0, "rm -r middle").unwrap();
    ask(&at, "fs tier collect demo").unwrap();
    verify(&at, &["aged", "busy", "first", "last"]);
    at.run(0, "mkdir none").unwrap();
    ask(&at, "fs tier policy set demo --move-after 1s --high never --path /alice/none").unwrap();
    wait_collected(&at);
    verify(&at, &["aged", "busy", "first", "last"]);
    at.check_sound().unwrap();
}
