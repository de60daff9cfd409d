//! The current programs open the stored state of each release, and find everything in it.
//!
//! `tests/released/check.py` does the work, on a node of its own because the state names fixed addresses and paths.

#[path = "released/load.rs"]
mod load;
#[path = "released/rolling.rs"]
mod rolling;

use std::time::Duration;

use forebay_tests::{Lab, paths};

/// Far longer than the check takes; each of its waits has its own shorter timeout.
const DEADLINE: Duration = Duration::from_secs(330);

fn check(release: &str) {
    paths::require("zstd", "zstd").unwrap();
    let lab = Lab::builder().node("a").start().unwrap();
    let node = lab.node("a");
    // Copy the files in, because the node may not see the checkout's directory.
    for file in ["check.py", "cluster.py", &format!("{release}.tar.zst")] {
        let bytes = std::fs::read(paths::workspace().join("tests/released").join(file)).unwrap();
        node.command("cp").args(["/dev/stdin", file]).current_dir(paths::DISK).input(bytes).run().unwrap();
    }
    let script = node.command("python3").args(["-B", "check.py", &format!("{release}.tar.zst")]);
    let output = script.current_dir(paths::DISK).deadline(DEADLINE).output().unwrap();
    println!("{}", output.stdout);
    assert!(output.status.success(), "{}", output.stderr);
    assert!(output.stdout.ends_with("the state is complete\n"));
}

#[test]
fn the_state_of_release_0_1_0_is_complete() {
    check("0.1.0");
}
