//! Runs an administrator's shell scripts on a mounted node.

use std::time::Duration;

use forebay_tests::{Cluster, ClusterSettings, Mounted, Node, script};

const DEADLINE: Duration = Duration::from_secs(300);

/// Shell functions for faults.
const FAULTS: &str = r#"
# cut_off [HOSTS]: this node's packets to those hosts, or to all, go to a MAC address that no node has.
cut_off() {
    local hosts=${1:-$HOSTS} host
    for host in ${hosts//,/ }; do ip neigh replace ${host%:*} lladdr 02:00:00:00:00:01 dev eth0 nud permanent; done
}
mend() { ip neigh flush dev eth0 nud permanent; }
# own_sessions: prints the sessions of this node's main mount.
own_sessions() { field "*(it['id'] for it in j['sessions'] if it['client'] == '$(hostname)')" status | grep .; }
# fill DIRECTORY: writes files until the drives are full.
fill() {
    local size n=0
    for size in 4M 128K; do
        while noise $1/$((++n)) $size 2>$T/full; do :; done
        grep -q 'No space' $T/full || fail "$(<$T/full)"
    done
}
"#;

/// Runs a script as root on an equipped node, and returns its standard output.
#[track_caller]
pub fn run_on(cluster: &Cluster, node: &Node, text: &str) -> String {
    match script::run(cluster, node, &format!("{FAULTS}{text}"), DEADLINE) {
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
