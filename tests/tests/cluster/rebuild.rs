//! Rebuild with real processes: hosts are killed, their data is rebuilt elsewhere, more hosts are killed, and all data
//! is intact.

use std::time::Duration;

use forebay_tests::churn::Churn;
use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

/// Timeout for rebuilding the test's small amount of data on a busy machine.
const SOON: Duration = Duration::from_secs(240);

fn whole(status: &Value) -> bool {
    status["redundancy"]["whole"] == true && status["redundancy"]["metadata_whole"] == true
}

fn wait_redundant(at: &Mounted, what: &str) -> Value {
    wait::until(what, SOON, || {
        let status = at.cluster.ask(&["status"])?;
        Ok(if whole(&status) { wait::Seen::Yes(status) } else { wait::Seen::NotYet(status["redundancy"].to_string()) })
    })
    .unwrap()
}

/// Verifies every test file through a client with empty caches.
fn verify(at: &Mounted) {
    let again = at.cluster.mount_again(at.client(1)).unwrap();
    let check = format!("cd {again}/alice && sha256sum --quiet -c /run/lab/shared/sums; cd /; umount {again}");
    at.client(1).shell(&User::root(), &check).unwrap();
}

#[test]
fn long_data_survives_more_host_losses_after_rebuild() {
    let settings = ClusterSettings { hosts: 8, shards: 8, drive_mib: 1024, ..ClusterSettings::default() };
    let mut at = Mounted::start(2, &settings).unwrap();
    let set = at.cluster.ask(&["cluster", "set", "--rebuild-delay", "2s", "--rebuild-rate", "64MiB"]).unwrap();
    assert_eq!((&set["rebuild_delay_ms"], &set["rebuild_bytes_per_sec"]), (&Value::from(2000), &Value::from(64 << 20)));
    let write = "for n in 1 2 3 4 5 6 7 8; do head -c $((n * 3000000 + n)) /dev/urandom >big$n; done; \
                 for n in $(seq 40); do head -c $((n * 900)) /dev/urandom >small$n; done; \
                 sync -f .; sha256sum big* small* >/run/lab/shared/sums";
    at.run(0, write).unwrap();
    let work = Churn::start(&at).unwrap();
    work.wait_progress().unwrap();
    at.cluster.kill(&["s7", "s8"]).unwrap();
    at.cluster.wait_down(&["s7", "s8"], SOON).unwrap();
    at.wait_status("slots are given to other drives, or were", |status| {
        let slots = status["redundancy"]["slots"].as_array().map_or(0, Vec::len);
        slots > 0 || whole(status)
    })
    .unwrap();
    let status = wait_redundant(&at, "the chunks of two hosts are rebuilt");
    assert_eq!(status["redundancy"]["lacking_stripes"], 0);
    at.cluster.kill(&["s1", "s2"]).unwrap();
    at.cluster.wait_down(&["s1", "s2", "s7", "s8"], SOON).unwrap();
    work.wait_progress().unwrap();
    verify(&at);
    // Four hosts are too few for 4+2. The status must report that, and returning hosts must restore full redundancy.
    at.wait_status("status reports no spare host", |status| {
        let waiting = status["redundancy"]["waiting"].as_array().cloned().unwrap_or_default();
        waiting.iter().any(|waiting| waiting["spare"] == false)
    })
    .unwrap();
    // Just after a leader change, the cluster group's status is briefly incomplete.
    wait::until("the status text reports it", SOON, || {
        let text = at.cluster.forebay(&at.cluster.hosts()[2])?.arg("status").run()?;
        let said = text.contains("DEGRADED") && text.contains("Add a host");
        Ok(if said { wait::Seen::Yes(()) } else { wait::Seen::NotYet(text) })
    })
    .unwrap();
    at.cluster.restart(&["s1", "s2", "s7", "s8"]).unwrap();
    wait_redundant(&at, "all are back");
    at.cluster.kill(&["s3", "s4"]).unwrap();
    at.cluster.wait_down(&["s3", "s4"], SOON).unwrap();
    work.wait_progress().unwrap();
    verify(&at);
    work.end().unwrap();
    at.cluster.restart(&["s3", "s4"]).unwrap();
    at.check_sound().unwrap();
}

/// A removed file's space is freed after 30 s. The control file, which no snapshot holds, shows when that has happened.
#[test]
fn long_data_that_only_a_snapshot_or_a_clone_holds_is_rebuilt_and_then_freed() {
    const FILE: i64 = 48 << 20;
    let settings = ClusterSettings { code: "2+1".into(), hosts: 5, drive_mib: 1024, ..ClusterSettings::default() };
    let mut at = Mounted::start(1, &settings).unwrap();
    let ask = |at: &Mounted, words: &str| at.cluster.ask(&words.split(' ').collect::<Vec<_>>()).unwrap();
    let wait_files = |at: &Mounted, files: i64| {
        let wanted = files * FILE - FILE / 4..files * FILE + FILE / 2;
        wait::until(&format!("the drives hold {files} files"), SOON, || {
            let used: i64 = at.run(0, "df -B1 --output=used . | tail -1")?.trim().parse().unwrap();
            Ok(if wanted.contains(&used) { wait::Seen::Yes(()) } else { wait::Seen::NotYet(used.to_string()) })
        })
        .unwrap();
    };
    let write = |name: &str| format!("head -c {FILE} /dev/urandom >{name}; sha256sum {name} >/run/lab/shared/{name}");
    at.run(0, &write("cloned")).unwrap();
    ask(&at, "fs snapshot create demo first");
    ask(&at, "fs clone demo@first copy");
    ask(&at, "fs snapshot delete demo first");
    at.run(0, &format!("rm cloned; {}", write("kept"))).unwrap();
    ask(&at, "fs snapshot create demo second");
    at.run(0, &format!("{}; sync control", write("control"))).unwrap();
    wait_files(&at, 3);
    at.run(0, "rm kept control").unwrap();
    wait_files(&at, 2);
    let exclusive = ask(&at, "fs snapshot list demo")[0]["exclusive_bytes"].as_i64().unwrap();
    assert!((FILE..FILE + FILE / 8).contains(&exclusive), "{exclusive}");

    ask(&at, "cluster set --rebuild-delay 1s");
    at.cluster.kill(&["s5"]).unwrap();
    at.cluster.wait_down(&["s5"], SOON).unwrap();
    at.wait_status("the rebuild starts", |status| {
        status["redundancy"]["total_bytes"].as_u64() > Some(0) || whole(status)
    })
    .unwrap();
    wait_redundant(&at, "the chunks of one host are rebuilt");
    at.cluster.kill(&["s4"]).unwrap();
    at.remount(0).unwrap();
    at.run(0, "cd ../.snapshots/second/alice; sha256sum -c /run/lab/shared/kept").unwrap();
    let (source, key) = (at.cluster.addresses().join(","), forebay_tests::cluster::KEY);
    let in_clone = format!(
        "mkdir /mnt/copy; mount -t forebay {source}/copy /mnt/copy -o key={key},node_socket=none,name=copy
        (cd /mnt/copy/alice; sha256sum -c /run/lab/shared/cloned); umount /mnt/copy"
    );
    at.client(0).shell(&User::root(), &in_clone).unwrap();
    at.cluster.restart(&["s4", "s5"]).unwrap();
    at.check_sound().unwrap();

    at.cluster.unmount(at.client(0)).unwrap();
    ask(&at, "fs snapshot restore demo second --yes");
    at.cluster.mount(at.client(0)).unwrap();
    at.run(0, "sha256sum -c /run/lab/shared/kept; rm kept").unwrap();
    ask(&at, "fs snapshot delete demo second");
    wait_files(&at, 1);
    ask(&at, "fs delete copy --yes");
    wait_files(&at, 0);
    at.check_sound().unwrap();
}
