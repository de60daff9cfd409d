//! Runs an administrator's shell scripts on a node.

use std::time::Duration;

use crate::cluster::{Cluster, KEY, MOUNT};
use crate::error::LabError;
use crate::node::Node;
use crate::paths::{COLD, LOG, SHARED};

/// The start of every script. `$M` is the mount, `$COLD` the tier's directory, and `$T` is for reference files.
const PRELUDE: &str = r#"
fail() { echo "$*" >&2; exit 1; }
trap 'echo "failed: ${BASH_COMMAND:0:200}" >&2' ERR
fb() { forebay --hosts "$HOSTS" --key "$KEY" "$@"; }
# field PYTHON-EXPRESSION COMMAND...: evaluates the expression on the command's JSON, which is called j.
field() { fb --json "${@:2}" | python3 -c "import json, sys; j = json.load(sys.stdin); print($1)"; }
# refused TEXT COMMAND...: the command must fail and say TEXT.
refused() {
    local said
    if said=$("${@:2}" 2>&1 </dev/null); then fail "not refused: ${*:2}: $said"; fi
    grep -qE -- "$1" <<<"$said" || fail "${*:2}: no '$1' in: $said"
}
says() { local said; said=$("${@:2}" 2>&1) || true; grep -qE -- "$1" <<<"$said"; }
# within SECONDS COMMAND...
within() {
    local end=$((SECONDS + $1))
    until "${@:2}"; do ((SECONDS < end)) || fail "not within $1 s: ${*:2}"; sleep 0.5; done
}
# noise FILE SIZE
noise() { mkdir -p "$(dirname "$1")"; head -c "$2" /dev/urandom | dd of="$1" bs=1M iflag=fullblock conv=fsync status=none; }
# mount_fs FILESYSTEM DIRECTORY [OPTIONS]
mount_fs() {
    mkdir -p "$2"
    mount -t forebay "$HOSTS/$1" "$2" -o "key=$KEY,log=$LOG/more-forebay-client.log,node_socket=none,name=${2##*/}${3:+,$3}"
}
# is_lost DIRECTORY: its mount must be lost. A call that arrives while the last process is still exiting gets ECONNABORTED.
is_lost() { within 10 says 'not connected' stat -f "$1"; }
remount() { umount "$M"; mount_fs demo "$M"; }
attach() { fb fs tier attach "${1:-demo}" cold "file://$COLD" 2>/dev/null; }
# hurry JOB [FIELD...]: skips the minute for which Slurm delays a requeued job. If the job returns to its node, no other
# may start or end there meanwhile. slurmd 22.05 forgets old attempts at most every 2 s, and drains the node with "Prolog
# error" if it does so between a job's Prolog request and its launch.
hurry() {
    within 100 says PENDING squeue -h -t all -j "$1" -o %T; sleep 2; scontrol update "job=$1" starttime=now "${@:2}"
}
# in_clear 'WORD...' COMMAND...: prints those of the words that this node's packets hold while the command runs.
in_clear() {
    python3 -c '
import socket, subprocess, sys, threading
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
link.setsockopt(socket.SOL_SOCKET, 33, 1 << 26)  # SO_RCVBUFFORCE
words, seen, end = sys.argv[1].split(), set(), b"the command has ended"
def watch():
    while end not in (packet := link.recv(1 << 17)):
        seen.update(word for word in words if word.encode() in packet)
(watcher := threading.Thread(target=watch, daemon=True)).start()
subprocess.run(sys.argv[2:], check=True, stdout=sys.stderr)
while watcher.is_alive():
    socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(end, ("127.0.0.1", 9)), watcher.join(0.1)
print(*sorted(seen))' "$@"
}
as_user() { setpriv --reuid "$1" --regid "$1" --init-groups "${@:2}"; }
"#;

/// Runs a script as root on an equipped node, and returns its standard output, or else why it failed.
pub fn run(cluster: &Cluster, node: &Node, script: &str, deadline: Duration) -> Result<String, String> {
    let command = node.command("/bin/bash").args(["-Eeuo", "pipefail", "-c", &format!("{PRELUDE}{script}")]);
    let variables = [("M", MOUNT), ("COLD", COLD), ("T", SHARED), ("KEY", KEY), ("LOG", LOG)];
    let command = variables.into_iter().fold(command, |command, (name, value)| command.env(name, value));
    command.env("HOSTS", cluster.addresses().join(",")).deadline(deadline).run().map_err(|error| match error {
        // The command line would bury the error.
        LabError::CommandFailed { status, output, .. } => format!("{status}: {output}"),
        error => error.to_string(),
    })
}
