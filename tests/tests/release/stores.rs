//! The current programs open the stored state of each release, and find everything in it.
//!
//! A script in `tests/released` does the work, on a node of its own because the state names fixed addresses and paths.

use std::time::Duration;

use forebay_tests::{Lab, paths};

/// Far longer than the check takes; each of its waits has its own shorter timeout.
const DEADLINE: Duration = Duration::from_secs(330);

fn check(script: &str, archives: &[&str]) {
    paths::require("zstd", "zstd").unwrap();
    let lab = Lab::builder().node("a").start().unwrap();
    let node = lab.node("a");
    // Copy the files in, because the node may not see the checkout's directory.
    for file in ["check.py", "clock.c", "cluster.py", "s3.py", script].iter().chain(archives).copied() {
        let bytes = std::fs::read(paths::workspace().join("tests/released").join(file)).unwrap();
        node.command("cp").args(["/dev/stdin", file]).current_dir(paths::DISK).input(bytes).run().unwrap();
    }
    let script = node.command("python3").args(["-B", script]).args(archives.iter().copied());
    let output = script.current_dir(paths::DISK).deadline(DEADLINE).output().unwrap();
    println!("{}", output.stdout);
    assert!(output.status.success(), "{}", output.stderr);
    assert!(output.stdout.ends_with("the state is complete\n"));
}

#[test]
fn the_state_of_release_0_1_0_is_complete() {
    check("check_0_1_0.py", &["0.1.0.tar.zst"]);
}

#[test]
fn the_state_of_release_0_2_0_is_complete() {
    check("check_0_2_0.py", &["0.2.0.tar.zst"]);
}

#[test]
fn the_sst_files_of_release_0_2_0_are_readable() {
    check("check_0_2_0.py", &["0.2.0.tar.zst", "0.2.0-tables.tar.zst"]);
}

#[test]
fn a_dead_host_of_an_old_cluster_is_replaced_before_its_upgrade_finishes() {
    check("check_dead_host.py", &["0.2.0.tar.zst"]);
}

#[test]
fn the_state_of_release_0_3_0_is_complete() {
    paths::require("openssl", "openssl").unwrap();
    if !std::path::Path::new("/dev/loop-control").exists() {
        forebay_skip::skipped("loop-device", "this kernel has no loop devices, so the image is only read as a file");
    }
    check("check_0_3_0.py", &["0.3.0.tar.zst"]);
}

#[test]
fn the_state_of_release_0_4_0_is_complete() {
    check("check_0_4_0.py", &["0.4.0.tar.zst"]);
}
