//! Runs an administrator's shell scripts on a mounted node.

use std::time::Duration;

use forebay_tests::{Cluster, ClusterSettings, Mounted, Node, script};

const DEADLINE: Duration = Duration::from_secs(300);

/// Runs a script as root on an equipped node, and returns its standard output.
#[track_caller]
pub fn run_on(cluster: &Cluster, node: &Node, text: &str) -> String {
    match script::run(cluster, node, text, DEADLINE) {
        Ok(said) => said,
        Err(error) => panic!("{error}"),
    }
}

/// Runs a script on the first client.
#[track_caller]
pub fn run(at: &Mounted, script: &str) -> String {
    run_on(&at.cluster, at.client(0), script)
}

/// Three hosts with a 2+1 code.
pub fn small() -> ClusterSettings {
    ClusterSettings { drive_mib: 256, ..ClusterSettings::small() }
}

/// Starts a [`small`] cluster with one client.
pub fn start() -> Mounted {
    Mounted::start(1, &small()).expect("a mounted cluster")
}
