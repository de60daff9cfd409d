//! Runs the conformance cases on one mount, on two alternating mounts, and on a local filesystem, which validates the
//! cases themselves. Also runs the third-party pjdfstest on a mount and on the local filesystem.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::node::own_program;
use forebay_tests::posix::preload;
use forebay_tests::{ClusterSettings, Mounted, User, paths};

const LONG: Duration = Duration::from_secs(300);

fn play(at: &Mounted, folders: &[&str]) -> String {
    let program = own_program(at.client(0), "forebay-posix").unwrap();
    let said = program.args(folders).deadline(LONG).output().unwrap();
    assert!(said.status.success(), "on {folders:?}:\n{}{}", said.stdout, said.stderr);
    said.stdout
}

#[test]
fn every_rule_holds_on_one_mount_on_two_in_turn_and_on_a_local_filesystem() {
    let at = preload::start(1, &ClusterSettings::small()).expect("a cluster, mounted");
    println!("local: {}", play(&at, &["--local", paths::DISK]));
    println!("one mount: {}", play(&at, &[MOUNT]));
    let second = at.cluster.mount_again(at.client(0)).unwrap();
    println!("two mounts: {}", play(&at, &[MOUNT, &second]));
}

#[test]
fn every_rule_holds_on_two_mounts_of_an_encrypted_filesystem() {
    let settings = ClusterSettings { encrypt: true, ..ClusterSettings::small() };
    let at = preload::start(1, &settings).expect("a cluster, mounted");
    let second = at.cluster.mount_again(at.client(0)).unwrap();
    println!("{}", play(&at, &[MOUNT, &second]));
}

/// The pjdfstest configuration: all features that Linux has, and two users besides root.
const SYSTEM: &str = "[features]
posix_fallocate = {}
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.01
allow_remount = false
[dummy_auth]
entries = [[\"nobody\", \"nogroup\"], [\"daemon\", \"daemon\"]]
";

/// Runs pjdfstest. Returns the tests that passed, and the output lines of those that neither passed nor were skipped.
fn pjdfstest(at: &Mounted, folder: &str, other: &str) -> (BTreeSet<String>, Vec<String>) {
    at.client(0).shell(&User::root(), &format!("mkdir -m 755 {folder}")).unwrap();
    let program = own_program(at.client(0), "pjdfstest/bin/pjdfstest").expect("tests/run installs pjdfstest");
    let system = format!("{}/pjdfstest.toml", paths::SHARED);
    let said = program.args(["-c", &system, "-p", folder, "-s", other]).deadline(LONG).output().unwrap();
    let (mut passed, mut others) = (BTreeSet::new(), Vec::new());
    for line in said.stdout.lines().filter(|line| line.contains("::")) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [name, "ok"] => drop(passed.insert(name.to_owned())),
            [_, "skipped"] => {}
            _ => others.push(line.to_owned()),
        }
    }
    assert!(passed.len() > 300, "{}{}", said.stdout, said.stderr);
    (passed, others)
}

#[test]
fn pjdfstest_passes_on_a_mount_what_it_passes_on_a_local_filesystem() {
    let at = preload::start(1, &ClusterSettings::small()).expect("a cluster, mounted");
    std::fs::write(at.lab.shared().join("pjdfstest.toml"), SYSTEM).unwrap();
    let (mount, disk) = (format!("{MOUNT}/pjdfstest"), format!("{}/pjdfstest", paths::DISK));
    let (local, _) = pjdfstest(&at, &disk, paths::SHARED);
    let (here, others) = pjdfstest(&at, &mount, paths::SHARED);
    assert!(others.is_empty(), "{others:#?}");
    // A FUSE filesystem cannot report its maximum link count, so pjdfstest skips that test.
    let lacks: Vec<&String> = local.difference(&here).filter(|name| *name != "link::link_count_max").collect();
    assert!(lacks.is_empty(), "{lacks:?}");
}

forebay_tests::preloaded_tests! {
    long_rules = every_rule_holds_on_one_mount_on_two_in_turn_and_on_a_local_filesystem,
    long_pjdfstest = pjdfstest_passes_on_a_mount_what_it_passes_on_a_local_filesystem,
}
