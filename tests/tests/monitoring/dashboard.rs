//! The dashboard in headless Chromium. The scripts in `tests/dashboard` have the steps.

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::{Cluster, ClusterSettings, Daemon, Lab, Node, Site, SiteSettings, paths, script};
use nix::sys::signal::Signal;

use super::api::{ADMIN, printed};

/// Far longer than a script takes; each of its waits has its own shorter timeout.
const DEADLINE: Duration = Duration::from_secs(240);

/// Runs one of the scripts on a node, and returns what it prints.
#[track_caller]
pub fn browse(node: &Node, arguments: &[&str]) -> String {
    paths::require("chromium", "chromium").unwrap();
    // Copy the files in, because the node may not see the checkout's directory.
    for file in ["check.py", "scenes.py", "browser.py"] {
        let bytes = std::fs::read(paths::workspace().join("tests/dashboard").join(file)).unwrap();
        node.command("cp").args(["/dev/stdin", file]).current_dir(paths::DISK).input(bytes).run().unwrap();
    }
    let script = node.command("python3").arg("-B").args(arguments);
    let output = script.current_dir(paths::DISK).deadline(DEADLINE).output().unwrap();
    assert!(output.status.success(), "{}\n{}", output.stdout, output.stderr);
    output.stdout
}

#[test]
fn the_dashboard_shows_a_live_cluster_and_keeps_names_as_text() {
    let lab = Lab::builder().node("a").start().unwrap();
    let forebay = paths::inside("forebay").unwrap();
    let said = browse(&lab.node("a"), &["check.py", forebay.to_str().unwrap(), paths::DISK]);
    assert!(said.ends_with("the dashboard works\n"));
}

/// Ends with the reason for which the second job waits, as `forebay job status` gives it.
const A_JOB_WAITS_FOR_SPACE: &str = r#"
for n in 1 2 3; do fb cluster host set s$n --rack r$n; done
fb cluster drive add s1 /run/lab/warm-s1:512MiB --class warm
fb cluster drive drain $(field '[it["id"] for it in j["drives"] if it["class"] == "warm"][0]' status)
fb fs update demo --capacity 100MiB; within 60 says 'of 100.00 MiB' forebay dataset list
noise $COLD/set/f 30M; cd $T
submit() { printf '#!/bin/bash\n#FOREBAY %s\nsleep 600\n' "$1" | as_user alice sbatch --parsable -o /dev/null; }
first=$(submit 'scratch capacity=80MiB'); within 100 says RUNNING squeue -j $first -o %T
second=$(submit "in file://$COLD/set/"); within 100 says 'free space' forebay job status $second
forebay job status $second | sed -n 2p
"#;

#[test]
fn the_dashboard_gives_the_reasons_of_jobs_and_shows_nothing_old_in_an_outage() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let mut cluster = Cluster::start(&lab, &ClusterSettings { shards: 2, ..ClusterSettings::small() }).unwrap();
    let node = lab.node("ctl");
    cluster.equip(&node).unwrap();
    let run = |text: &str| script::run(&cluster, &node, text, DEADLINE).unwrap_or_else(|error| panic!("{error}"));
    run(&format!(
        "attach; mkdir -p {ADMIN}; cd {ADMIN}
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout key -out crt -subj /CN=lab"
    ));
    let site_toml = format!(
        "[admin]\nlisten = '127.0.0.1:0'\ncertificate = '{ADMIN}/crt'\nkey = '{ADMIN}/key'\n\
         tokens = '{ADMIN}/tokens.json'\nstate = '{ADMIN}/state'\n"
    );
    let _site = Site::start_with(&lab, &cluster, &SiteSettings { site_toml, ..SiteSettings::default() }).unwrap();
    let token = run("forebay admin token create wall");
    let serve = |node: &Node| Ok(own_program(node, "forebay")?.args(["admin", "serve"]));
    let daemon = Daemon::start(&node, "forebay-admin", serve).unwrap();
    let url = printed(&daemon, "serving ");
    let look = |scene, expected: &str| browse(&node, &["scenes.py", scene, &url, token.trim(), expected]);

    look("queue", run(A_JOB_WAITS_FOR_SPACE).lines().last().unwrap());
    // Paused hosts leave each request to its timeout, which dead ones do not.
    for (hosts, expected) in [(&["s1", "s2"][..], "1 of 3 reply"), (&["s3"], "0 of 3 reply")] {
        for host in hosts {
            cluster.daemon(host).signal(Signal::SIGSTOP).unwrap();
        }
        look("outage", expected);
    }
}
