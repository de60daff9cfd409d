//! The dashboard of `forebay dev` in headless Chromium. `tests/dashboard/check.py` has the steps.

use std::time::Duration;

use forebay_tests::{Lab, paths};

/// Far longer than the check takes; each of its waits has its own shorter timeout.
const DEADLINE: Duration = Duration::from_secs(240);

#[test]
fn the_dashboard_shows_a_live_cluster_and_keeps_names_as_text() {
    paths::require("chromium", "chromium").unwrap();
    let lab = Lab::builder().node("a").start().unwrap();
    let node = lab.node("a");
    // Copy the files in, because the node may not see the checkout's directory.
    for file in ["check.py", "browser.py"] {
        let bytes = std::fs::read(paths::workspace().join("tests/dashboard").join(file)).unwrap();
        node.command("cp").args(["/dev/stdin", file]).current_dir(paths::DISK).input(bytes).run().unwrap();
    }
    let forebay = paths::inside("forebay").unwrap();
    let script = node.command("python3").args(["-B", "check.py"]).arg(forebay).arg(paths::DISK);
    let output = script.current_dir(paths::DISK).deadline(DEADLINE).output().unwrap();
    assert!(output.status.success(), "{}\n{}", output.stdout, output.stderr);
    assert!(output.stdout.ends_with("the dashboard works\n"));
}
