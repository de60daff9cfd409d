//! Mounts with a credential: users, root squash, paths, read-only rules, revocation and a rotation of the cluster key.

use std::time::Duration;

use forebay_tests::cluster::{KEY, MOUNT};
use forebay_tests::logs::provoked;
use forebay_tests::{Cluster, ClusterSettings, Daemon, Mounted, User, wait};

/// A mount learns of a new rule within 10 s.
const SOON: Duration = Duration::from_secs(60);

/// Two clients under `enforce`: the first mounted with the cluster key, the second not mounted, with the credential `c`.
fn start() -> Mounted {
    let settings = ClusterSettings { drive_mib: 512, ..ClusterSettings::small() };
    let at = Mounted::start(2, &settings).unwrap();
    at.cluster.unmount(at.client(1)).unwrap();
    at.cluster.equip_with_credential(at.client(1), "c", &[]).unwrap();
    at.cluster.ask(&["cluster", "auth", "enforce"]).unwrap();
    at
}

/// Adds a rule for `c`, and returns its number.
fn allow(at: &Mounted, flags: &[&str]) -> String {
    let added = at.cluster.ask(&[&["fs", "access", "add", "demo", "--credential", "c"], flags].concat()).unwrap();
    assert_eq!(added["unconfirmed_hosts"], serde_json::json!([]));
    added["rule"].to_string()
}

/// Runs a script on the second client, and returns its output and errors.
fn said(at: &Mounted, user: &User, script: &str) -> String {
    at.client(1).shell(user, &format!("({script}) 2>&1 || true")).unwrap().trim().to_owned()
}

#[track_caller]
fn refused(at: &Mounted, user: &User, script: &str, error: &str) {
    let said = said(at, user, script);
    assert!(said.contains(error), "{script}: {said}");
}

#[test]
fn squashed_root_and_unlisted_users_are_refused_what_the_owner_has_cached() {
    let (at, root, alice, bob) = (start(), User::root(), User::alice(), User::bob());
    at.run(0, "echo private >secret; chmod 600 secret; echo open >public; mkdir -m 700 own; mkdir -m 777 all").unwrap();
    at.run(0, "echo granted >by-acl; chmod 600 by-acl; setfacl -m u:65534:r by-acl; sync -f .").unwrap();
    at.run(0, "mkdir -m 744 listed; echo inner >listed/file; sync -f .").unwrap();
    at.cluster.ask(&["fs", "snapshot", "create", "demo", "first"]).unwrap();
    let squashing = allow(&at, &["--root-squash"]);
    at.cluster.mount_command(at.client(1), "").run().unwrap();
    for dir in [format!("{MOUNT}/alice"), format!("{MOUNT}/.snapshots/first/alice")] {
        assert_eq!(said(&at, &alice, &format!("cat {dir}/secret; ls {dir}/own")), "private");
        refused(&at, &root, &format!("cat {dir}/secret"), "Permission denied");
        refused(&at, &root, &format!("ls {dir}/own"), "Permission denied");
        assert_eq!(said(&at, &root, &format!("cat {dir}/public {dir}/by-acl")), "open\ngranted");
    }
    let in_dir = |script: &str| format!("cd {MOUNT}/alice; {script}");
    refused(&at, &root, &in_dir("ls listed; cat listed/file"), "Permission denied");
    for script in ["echo more >>public", "truncate -s 0 public", "rm -f public", "touch new", "mv public all/"] {
        refused(&at, &root, &in_dir(script), "Permission denied");
    }
    for script in ["chmod 644 secret", "chown 0 secret"] {
        refused(&at, &root, &in_dir(script), "Operation not permitted");
    }
    assert_eq!(said(&at, &root, &in_dir("echo x >all/new; stat -c %u:%g all/new")), "65534:65534");

    let listing = allow(&at, &["--users", &alice.uid.to_string(), "--before", &squashing]);
    let public = format!("cat {MOUNT}/alice/public");
    wait::until_true("bob is refused", SOON, || said(&at, &bob, &public).contains("Permission denied")).unwrap();
    refused(&at, &bob, &format!("ls {MOUNT}"), "Permission denied");
    refused(&at, &root, &public, "Permission denied");
    refused(&at, &root, &format!("ls {MOUNT}"), "Permission denied");
    assert_eq!(said(&at, &alice, &public), "open");

    at.cluster.ask(&["fs", "access", "remove", "demo", &listing]).unwrap();
    at.cluster.ask(&["credential", "revoke", "c"]).unwrap();
    wait::until_true("cached files are refused", SOON, || said(&at, &alice, &public).contains("Permission denied"))
        .unwrap();
    at.lab.expect_logged(provoked::REVOKED_ACCESS);
}

#[test]
fn a_read_that_the_hosts_refuse_does_not_wait_for_the_timeout() {
    let at = start();
    at.lab.expect_logged(&[provoked::REVOKED_ACCESS, &["error=*no export rule gives credential 'c'"]].concat());
    at.run(0, "head -c 64M /dev/urandom >large; sync large").unwrap();
    // Without the writer, the reader keeps the file's extents under a lease, and asks only the drives.
    at.cluster.unmount(at.client(0)).unwrap();
    let rule = allow(&at, &[]);
    at.cluster.mount_command(at.client(1), ",timeo=600").run().unwrap();
    let read = format!("while dd if={MOUNT}/alice/large of=/dev/null bs=4M iflag=direct; do :; done");
    let script = format!("for _ in 1 2 3 4; do {read} & done; wait");
    let readers = Daemon::start(at.client(1), "readers", move |node| Ok(node.command("bash").args(["-c", &script])));
    let readers = readers.unwrap();
    readers.wait_log("copied", SOON).unwrap();
    at.cluster.ask(&["fs", "access", "remove", "demo", &rule]).unwrap();
    wait::until_true("the readers have failed", SOON, || !readers.runs().unwrap()).unwrap();
    assert_eq!(readers.log_text().matches("Permission denied").count(), 4, "{}", readers.log_end());
}

#[test]
fn a_rule_limits_the_source_and_makes_the_mount_read_only() {
    let (at, root) = (start(), User::root());
    at.run(0, "mkdir -p project/deep; echo data >project/deep/file; sync -f .").unwrap();
    let mount = |below: &str| {
        let source = format!("{}/demo{below}", at.cluster.addresses().join(","));
        said(&at, &root, &format!("mount -t forebay {source} {MOUNT} -o key={KEY},log=/dev/null"))
    };
    assert!(mount("").contains("no export rule gives credential 'c'"), "{}", mount(""));
    allow(&at, &["--ro", "--address", "192.0.2.0/24"]);
    assert!(mount("").contains("no export rule"));
    allow(&at, &["--ro", "--path", "/alice/project", "--address", &at.client(1).address().to_string()]);
    for below in ["", "/alice", "/alice/projects"] {
        assert!(mount(below).contains("allows only /alice/project"), "{below}: {}", mount(below));
    }
    assert_eq!(mount("/alice/project/deep"), "");
    assert_eq!(said(&at, &User::alice(), &format!("cat {MOUNT}/file")), "data");
    refused(&at, &User::alice(), &format!("touch {MOUNT}/new"), "Read-only file system");
    assert_eq!(said(&at, &root, &format!("mount -o remount,noexec {MOUNT}")), "");
    refused(&at, &root, &format!("mount -i -o remount,rw {MOUNT}; touch {MOUNT}/new"), "Read-only file system");
    at.cluster.unmount(at.client(1)).unwrap();
}

#[test]
fn a_rotation_of_the_cluster_key_fails_no_io_of_a_credential() {
    let (at, root) = (start(), User::root());
    allow(&at, &[]);
    at.cluster.unmount(at.client(0)).unwrap();
    at.cluster.mount_command(at.client(1), "").run().unwrap();
    let is_shared = || {
        at.cluster
            .forebay(&at.cluster.hosts()[0])
            .unwrap()
            .arg("alerts")
            .output()
            .unwrap()
            .stdout
            .contains("cluster-key-shared")
    };
    assert!(is_shared());
    let old =
        at.cluster.ask(&["cluster", "key", "status"]).unwrap()["keys"][0]["fingerprint"].as_str().unwrap().to_owned();
    let spread = || {
        let text = at.cluster.hosts()[0].shell(&root, &format!("cat {KEY}")).unwrap();
        at.cluster.hosts()[1..].iter().for_each(|host| Cluster::install_key(host, &text).unwrap());
    };
    let step = |verb: &str, key: &str| {
        wait::until_true(verb, SOON * 2, || at.cluster.ask(&["cluster", "key", verb, key]).is_ok()).unwrap();
        spread();
    };
    let load = "head -c 3M /dev/urandom >/tmp/data; until test -e /run/lab/shared/stop; do
        dd if=/tmp/data of=copy bs=1M conv=fsync status=none; dd if=copy iflag=direct bs=1M status=none | cmp - /tmp/data; done";
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| at.run(1, load));
        let new = at.cluster.ask(&["cluster", "key", "add"]).unwrap()["key"].as_str().unwrap().to_owned();
        spread();
        step("promote", &new);
        step("retire", &old);
        wait::until_true("the alert ends", SOON, || !is_shared()).unwrap();
        std::fs::write(at.lab.shared().join("stop"), "").unwrap();
        writer.join().unwrap().unwrap();
    });
    // The mount has saved the hosts' new key.
    at.cluster.unmount(at.client(1)).unwrap();
    at.cluster.mount_command(at.client(1), "").run().unwrap();
    at.run(1, "cmp copy /tmp/data").unwrap();
}
