//! What protects jobs from the death of their node's client.

use std::time::Duration;

use forebay_tests::logs::provoked;
use forebay_tests::{ClusterSettings, Mounted, script};
use nix::sys::signal::Signal;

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
        "mount_fs demo /mnt/b delegate=off,journal=off
        python3 $T/writer.py $(pgrep -nx forebay-client) $T /mnt/b
        is_lost /mnt/b
        diff -r $T/tree $M/tree",
    );
}

/// Leaves a large file and a file with a time of its own open, and continues with [`WRITER`].
const OPEN_FILES: &str = r#"
import os, random, sys
for top in sys.argv[2:]:
    os.makedirs(f"{top}/tree")
    large, dated = (os.open(f"{top}/tree/{name}", os.O_CREAT | os.O_WRONLY) for name in ("large", "dated"))
    os.write(large, random.Random(1).randbytes(21_000_000))
    os.pwrite(large, b"again", 20_000_000)
    os.write(dated, b"old")
    os.utime(dated, (1000, 1000))
"#;

#[test]
fn the_guard_stores_what_a_killed_client_has_acknowledged() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    std::fs::write(at.lab.shared().join("writer.py"), [OPEN_FILES, WRITER].concat()).unwrap();
    run(
        &at,
        "guards() { test $(pgrep -cx -r R,S,D forebay-guard) = $1; }
        for first in true 'forebay local restart /mnt/b'; do
            mount_fs demo /mnt/b restart=off; $first; within 10 guards 2
            python3 $T/writer.py $(pgrep -nx forebay-client) $T /mnt/b
            within 60 guards 1; is_lost /mnt/b
            diff -r $T/tree $M/tree; test $(stat -c %Y $M/tree/dated) = 1000
            says abandoned getfattr -d $M/tree/large; test -z \"$(getfattr -d $M/tree/below/1)\"
            umount -l /mnt/b; rm -r $T/tree $M/tree
        done
        test $(grep -c 'stored the killed' $LOG/more-forebay-client.log) = 2",
    );
}

/// Leaves a dirty write and a new name, and forces an unmount through the node socket.
const FORCE: &str = r#"
import os, select, socket, sys
client = os.pidfd_open(int(sys.argv[1]))
os.write(os.open("/mnt/b/open", os.O_CREAT | os.O_WRONLY), b"acknowledged")
os.rename("/mnt/b/open", "/mnt/b/renamed")
node = socket.socket(socket.AF_UNIX)
node.connect("/run/b.sock")
node.sendall(b'{"version":1,"request":{"unmount":{"force":true}}}\n')
assert b"unmounting" in node.recv(1000)
select.select([client], [], [])
"#;

#[test]
fn a_forced_unmount_of_a_live_client_leaves_its_work_to_the_guard() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    std::fs::write(at.lab.shared().join("force.py"), FORCE).unwrap();
    run(
        &at,
        "mount_fs demo /mnt/b node_socket=/run/b.sock
        python3 $T/force.py $(pgrep -nx forebay-client)
        within 60 says acknowledged cat $M/renamed",
    );
}

/// Stops the client with a dirty write, overwrites that through another mount, and kills the client.
const OVERWRITE: &str = r#"
import os, signal, sys
os.write(os.open("/mnt/b/file", os.O_WRONLY), b"early")
os.kill(int(sys.argv[1]), signal.SIGSTOP)
os.write(os.open(sys.argv[2], os.O_WRONLY | os.O_SYNC), b"later")
os.kill(int(sys.argv[1]), signal.SIGKILL)
"#;

#[test]
fn a_guard_that_drops_conflicting_work_does_not_log_a_success() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    at.lab.expect_logged(&["dropped a part of the killed client's work", "no client takes the mount over"]);
    std::fs::write(at.lab.shared().join("overwrite.py"), OVERWRITE).unwrap();
    run(
        &at,
        "mount_fs demo /mnt/b; echo first >/mnt/b/file; sync /mnt/b/file
        python3 $T/overwrite.py $(pgrep -nx forebay-client) $M/file
        within 60 grep -q 'dropped a part of the killed' $LOG/more-forebay-client.log
        refused 'not connected|connection abort' stat -f /mnt/b
        test $(cat $M/file) = later; test $(grep -c 'stored the killed' $LOG/more-forebay-client.log) = 0",
    );
}

/// Stops the client with a dirty write, changes that in its journal, and kills it.
const DAMAGE: &str = r#"
import os, signal, sys
client, journal = int(sys.argv[1]), os.open(f"/proc/{sys.argv[2]}/fd/0", os.O_RDWR)
file, at = os.open("/mnt/b/file", os.O_CREAT | os.O_WRONLY), 0
os.fsync(file)
os.write(file, b"acknowledged")
os.kill(client, signal.SIGSTOP)
while (found := os.pread(journal, 16384, at).find(b"acknowledged")) < 0:
    at = os.lseek(journal, at + 16384, os.SEEK_DATA)
os.pwrite(journal, b"A", at + found)
os.kill(client, signal.SIGKILL)
"#;

#[test]
fn a_damaged_journal_is_reported_and_not_stored() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&["the journal is damaged", "no client takes the mount over"]);
    std::fs::write(at.lab.shared().join("damage.py"), DAMAGE).unwrap();
    run(
        &at,
        "mount_fs demo /mnt/b; client=$(pgrep -nx forebay-client)
        python3 $T/damage.py $client $(pgrep -P $client)
        within 60 says 'killed client: the journal is damaged' fb events
        test $(stat -c %s $M/file) = 0; refused 'not connected|connection abort' stat -f /mnt/b",
    );
}

/// `kill_client MOUNTPOINT` returns once a successor serves the mount, and fails if none does.
const KILL: &str = r#"
client_of() { pgrep -r R,S,D -f "^[^ ]*forebay-client .*$1 " | xargs -r ps -o pid=,comm= -p | awk '/forebay-client/ { print $1 }'; }
kill_client() {
    local client=$(client_of $1); kill -KILL $client; within 10 test ! -e /proc/$client/exe
    timeout 70 stat -f $1 >/dev/null
}
"#;

fn start_with_takeovers() -> Option<Mounted> {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&["took over the mount", "no client takes the mount over"]);
    forebay_tests::mounted::resends_requests().then_some(at)
}

#[test]
fn a_crash_loop_ends_the_mount_and_loses_nothing() {
    let Some(at) = start_with_takeovers() else { return };
    let script = r#"
        mkdir -p $M/below/deep; mount_fs demo/below /mnt/b; cd /mnt/b/deep; exec 3>>file
        for round in 1 2; do echo $round >&3; kill_client /mnt/b; done
        echo 3 >&3; refused 'not connected|connection abort' kill_client /mnt/b
        cd /; within 60 says 3 cat $M/below/deep/file; seq 3 | cmp - $M/below/deep/file
        grep -q 'has died 3 times within a minute' $LOG/more-forebay-client.log"#;
    run(&at, &[KILL, script].concat());
}

#[test]
fn a_client_replaces_its_killed_guard() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&["guard has died"]);
    run(
        &at,
        "mount_fs demo /mnt/b restart=off; client=$(pgrep -nx forebay-client); first=$(pgrep -P $client); kill -KILL $first
        within 30 test ! -e /proc/$first; within 10 pgrep -xP $client forebay-guard
        exec 3>/mnt/b/file; echo kept >&3; kill -KILL $client; within 60 says kept cat $M/file",
    );
    run(
        &at,
        r#"lacks_guard() { says 'NO GUARD' forebay local status; }; has_guard() { ! lacks_guard; }
        has_guard; kill -KILL $(pgrep -xP $(field "j['pid']" local status) forebay-guard)
        within 4 lacks_guard; within 30 has_guard"#,
    );
}

#[test]
fn a_takeover_without_the_cluster_ends_at_timeo() {
    let Some(mut at) = start_with_takeovers() else { return };
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    run(&at, "umount $M; mount_fs demo /mnt/b timeo=3");
    let hosts = at.cluster.names();
    hosts.iter().for_each(|host| at.cluster.daemon(host).signal(Signal::SIGSTOP).unwrap());
    let script = "refused 'not connected|connection abort' kill_client /mnt/b
        grep -q 'not been served again within timeo' $LOG/more-forebay-client.log";
    run(&at, &[KILL, script].concat());
    hosts.iter().for_each(|host| at.cluster.daemon(host).signal(Signal::SIGCONT).unwrap());
}

/// One program waits in `fsync` when the client dies, and holds a lock through a descriptor that another has too.
const KILLED_IN_OUTAGE: &str = r#"
mount_fs demo /mnt/b; exec 3>/mnt/b/file; echo kept >/mnt/b/other
python3 -c 'import fcntl, os, sys
fcntl.lockf(3, fcntl.LOCK_EX); open(sys.argv[1], "w")
while True: os.pwrite(3, b"x" * 100000, 0), os.fsync(3)' $T/locked & writer=$!
sleep 100 &>/dev/null & other=$!; exec 3>&-
within 30 test -e $T/locked; touch $T/stop; within 30 test -e $T/stopped
kill -KILL $(client_of /mnt/b); within 10 says 'storing its unsynced work' cat $LOG/more-forebay-client.log
cat /mnt/b/other >$T/read & reader=$!
has_ended() { [[ $(ps -o stat= -p $writer) =~ ^Z?$ ]]; }
kill -KILL $writer; within 15 has_ended
touch $T/continue; wait $reader; test $(<$T/read) = kept
python3 -c 'import fcntl, sys; fcntl.lockf(open(sys.argv[1], "w"), fcntl.LOCK_EX | fcntl.LOCK_NB)' $M/file; kill $other
"#;

#[test]
fn a_killed_program_ends_while_its_client_is_replaced_in_an_outage() {
    let Some(mut at) = start_with_takeovers() else { return };
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    at.lab.expect_logged(&["this host stalled"]);
    let hosts = Vec::from_iter(at.cluster.names().iter().map(|host| at.cluster.daemon(host).pid()));
    let (shared, deadline) = (at.lab.shared(), std::time::Duration::from_secs(90));
    let signal_after = |name: &str, signal| {
        let waited = forebay_tests::wait::until_true(name, deadline, || shared.join(name).exists());
        hosts.iter().for_each(|pid| nix::sys::signal::kill(nix::unistd::Pid::from_raw(*pid as i32), signal).unwrap());
        waited.unwrap();
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            signal_after("stop", Signal::SIGSTOP);
            std::fs::write(shared.join("stopped"), "").unwrap();
            signal_after("continue", Signal::SIGCONT);
        });
        run(&at, &[KILL, KILLED_IN_OUTAGE].concat());
    });
}

/// Each supervisor has a mount namespace of its own, as a pod has.
#[test]
fn a_supervisor_outlives_its_client_and_passes_the_mount_to_the_next() {
    let Some(at) = start_with_takeovers() else { return };
    at.lab.expect_logged(&["not restarted", "the mount is lost"]);
    let script = r#"
        mkdir /mnt/pods; mount -t tmpfs pods /mnt/pods; mount --make-shared /mnt/pods; P=/mnt/pods/forebay; mkdir $P
        pod() { exec unshare -m --propagation unchanged forebay-client --supervise $T/$1 $HOSTS/demo $P             -o key=$KEY,node_socket=none,datasets=none${2:-} 3>&-; }
        pod first &>>$LOG/more-forebay-client.log & first=$!
        within 30 test -e $T/first; exec 3>>$P/file; flock 3; echo 1 >&3
        rm $T/first; kill_client $P; echo 2 >&3; within 10 test -e $T/first

        other() { (pod other ,ro); }; refused 'other mount options' other; test ! -e $T/other; echo 3 >&3
        # This heir never answers.
        python3 -c 'import socket, sys, time; heir = socket.socket(socket.AF_UNIX); heir.connect(sys.argv[1])
heir.sendall(sys.argv[2].encode() + b"\n"); heir.recv(1); open(sys.argv[3], "w"); time.sleep(6)'             /run/forebay/mount/$(mountpoint -d $P).sock             '{"heir": {"source": "s1/demo", "options": "key='$KEY',node_socket=none,datasets=none"}}' $T/offered 3>&- &
        within 30 test -e $T/offered; echo 4 >&3

        pod second &>>$LOG/more-forebay-client.log & second=$!
        within 60 test -e $T/second; within 10 test ! -e $T/first; echo 5 >&3
        sleep 1; kill $first; wait $first; echo 6 >&3
        kill_client $P; ! flock -n $M/file true || fail 'the lock is lost'; echo 7 >&3; exec 3>&-
        kill $second; wait $second; ! mountpoint -q $P; test ! -e $T/second; seq 7 | cmp - $M/file

        pod third ,restart=off &>>$LOG/more-forebay-client.log & third=$!
        within 30 test -e $T/third; refused 'not connected|connection abort' kill_client $P
        wait $third && fail 'a dead mount is no success'; test ! -e $T/third"#;
    run(&at, &[KILL, script].concat());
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
