//! What protects jobs from the death of their node's client.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted, script};

fn run(at: &Mounted, script: &str) -> String {
    script::run(&at.cluster, at.client(0), script, Duration::from_secs(120)).unwrap_or_else(|error| panic!("{error}"))
}

/// Closes 200 files of up to 200 kB, renames the last, and kills the client at once.
const WRITER: &str = r#"
import os, signal, sys
for top in sys.argv[2:]:
    os.makedirs(f"{top}/tree/below")
    for number in range(200):
        with open(f"{top}/tree/below/{number}", "wb") as file:
            file.write(bytes([number]) * (number * 1000 if number % 10 == 0 else number))
    os.rename(f"{top}/tree/below/199", f"{top}/tree/last")
os.kill(int(sys.argv[1]), signal.SIGKILL)
"#;

#[test]
fn closed_files_survive_a_kill_without_delegation() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    std::fs::write(at.lab.shared().join("writer.py"), WRITER).unwrap();
    run(
        &at,
        "mount_fs demo /mnt/b delegate=off
        python3 $T/writer.py $(pgrep -nx forebay-client) $T /mnt/b
        within 10 says 'not connected' stat -f /mnt/b
        diff -r $T/tree $M/tree",
    );
}

#[test]
fn a_client_in_the_foreground_or_background_lowers_its_oom_score() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    let scores = run(
        &at,
        "choom -n -900 -- cat /proc/self/oom_score_adj 2>/dev/null || echo 0
        echo 500 >/proc/self/oom_score_adj
        mount_fs demo /mnt/b
        cat /proc/$(pgrep -nx forebay-client)/oom_score_adj
        mkdir /mnt/c
        forebay-client --foreground $HOSTS/demo /mnt/c -o key=$KEY,node_socket=none &>>$LOG/more-forebay-client.log &
        within 30 mountpoint -q /mnt/c
        cat /proc/$!/oom_score_adj
        umount /mnt/c; wait $!",
    );
    // The first is the lowest score that this machine allows.
    let scores: Vec<&str> = scores.lines().collect();
    assert_eq!(scores, [scores[0]; 3]);
}
