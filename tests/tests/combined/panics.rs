//! No daemon runs on unnoticed after a panic in one of its threads or tasks.

use forebay_tests::cluster::DIR;
use forebay_tests::logs::provoked;
use forebay_tests::posix::preload::LIBRARY;
use forebay_tests::{ClusterSettings, Mounted, paths};
use nix::sys::signal::Signal;

use crate::scenario::{run, run_on, small};

const INJECTION: &str = r#"
export FOREBAY_TEST_PANIC_AT=$T/inject; mkdir -p $T/inject
inject() { touch $T/inject/$1; }
# aborts PID PLACE
aborts() { local status=0; inject $2; wait $1 || status=$?; test $status = 134 || fail "$2: exit code $status"; }
"#;

/// Writes until a call fails, and prints the number of closed files, or of MiB, that it saw succeed.
const WRITER: &str = r#"
import os, sys, time
done = 0
try:
    large = os.open("large", os.O_CREAT | os.O_WRONLY) if sys.argv[1] == "large" else None
    while True:
        if large:
            if os.write(large, b"x" * 2**20) < 2**20:
                break
        else:
            with open(f"small-{done}", "w") as small:
                small.write(f"{done}\n")
        done += 1
        if done == 20:
            open(sys.argv[2], "w").close()
        time.sleep(0.005 if done < 100 else 0.2)
except OSError:
    pass
print(done)
"#;

fn one_host(clients: u32) -> Mounted {
    Mounted::start(clients, &ClusterSettings { hosts: 1, code: "1+0".into(), drive_mib: 2048, ..small() }).unwrap()
}

#[test]
fn a_host_ends_after_a_panic_and_reports_it_when_it_is_back() {
    let mut at = one_host(0);
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.cluster.kill(&["s1"]).unwrap();
    let script = r#"
is_ok() { fb status --check >/dev/null; }
start() {
    forebayd --dir $DIR --name s1 --key $KEY --listen $HOSTS --drive $DISK/drive0:2048MiB &>>$LOG/s1-forebayd.log &
    within 60 says demo fb fs list
}
is_reported() {
    within 60 says 's1 has panicked' fb alerts; refused . fb status --check; says 'health +(warning|critical)' fb status
    grep -q "injected into $1" $DIR/last-panic; grep -q "injected into $1" $LOG/panics.log
    rm $DIR/last-panic; within 60 is_ok; within 60 says 'health +ok' fb status
}
start; mount_fs demo $M; within 60 is_ok
for place in metadata garbage; do
    noise $T/$place 1M; cp $T/$place $M/; sync $M/$place
    aborts $! $place; start; is_reported $place
    remount; cmp $T/$place $M/$place
done

# A transfer is a user's request, and must not stop every host that tries it.
attach; noise $COLD/set/f 1K; inject mover
refused 'a bug in Forebay' fb fs import demo file://$COLD/set/ /set
is_reported mover; fb fs import demo file://$COLD/set/ /set; cmp $COLD/set/f $M/set/f
"#;
    run_on(&at.cluster, &at.lab.node("s1"), &format!("DIR={DIR} DISK={}{INJECTION}{script}", paths::DISK));
}

#[test]
fn a_client_stores_what_it_acknowledged_after_a_panic_and_leaves_a_dead_mount() {
    let at = one_host(1);
    at.lab.expect_logged(&["a background task panicked", "the mount is broken after a panic"]);
    std::fs::write(at.lab.shared().join("writer.py"), WRITER).unwrap();
    let script = r#"
for place in write-back lease-renewal operation-log thread; do
    umount $M; within 60 test ! -e /run/forebay/node.sock
    forebay-client --foreground $HOSTS/demo $M -o key=$KEY &>>$LOG/c1-forebay-client.log & client=$!
    within 60 forebay local status; mkdir $M/$place
    for kind in small large; do
        (cd $M/$place; LD_PRELOAD=$LIBRARY exec python3 $T/writer.py $kind $T/$place-$kind-runs >$T/$kind) &
        until test -e $T/$place-$kind-runs; do sleep 0.02; done
    done
    inject $place; status=0; wait $client || status=$?; test $status = 32; wait
    grep -q "a bug ended the mount.*injected into $place" $LOG/c1-forebay-client.log
    is_lost $M; refused 'not connected' touch $M/new; refused . forebay local status

    FOREBAY_TEST_PANIC_AT=/nowhere remount; last=$(($(<$T/small) - 1)) bytes=$(<$T/large)M
    cmp <(seq 0 $last) <(seq -f "$M/$place/small-%g" 0 $last | xargs cat)
    cmp -n $bytes <(tr '\0' x </dev/zero || true) $M/$place/large
done
"#;
    run(&at, &format!("LIBRARY={}{INJECTION}{script}", paths::inside(LIBRARY).unwrap().display()));
    at.check_sound().unwrap();
}

#[test]
fn a_client_that_panics_while_its_hosts_are_paused_holds_no_caller() {
    let mut at = one_host(1);
    let named = ["the mount is broken after a panic", "this host stalled", "a bug ended the mount"];
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::CLIENT_OUTAGE, &named].concat());
    run(&at, &format!("{INJECTION}remount; noise $M/file 1K"));
    at.cluster.daemon("s1").signal(Signal::SIGSTOP).unwrap();
    let script = r#"
dd if=/dev/zero of=$M/file count=1 conv=fsync &>/dev/null & writer=$!
sleep 1; inject thread; within 30 grep -q 'the mount is broken' $LOG/more-forebay-client.log
is_lost $M
kill -KILL $writer || true; wait
((SECONDS < 50)) || fail 'the calls have waited for timeo'
"#;
    run(&at, &format!("{INJECTION}{script}"));
    at.cluster.daemon("s1").signal(Signal::SIGCONT).unwrap();
    run(&at, "within 90 grep -q 'ended dirty=' $LOG/more-forebay-client.log");
}

#[test]
fn the_other_daemons_end_after_a_panic() {
    let at = one_host(1);
    let script = r#"
cd $T; printf '%s\n' '#!/bin/sh' 'echo "$SQUEUE_FORMAT2"' >squeue; chmod +x squeue
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout admin.key -out admin.crt -subj /CN=lab
cat >/etc/forebay/site.toml <<END
schema = 1
cluster.name = "lab"
storage = { hosts = ["$HOSTS"], filesystem = "demo", key_file = "$KEY" }
store.journal = "$T/journal"
slurm = { squeue = "$T/squeue", scontrol = "/bin/false" }
remote.enabled = false
admin = { listen = "127.0.0.1:0", certificate = "$T/admin.crt", key = "$T/admin.key", tokens = "$T/tokens", state = "$T/state" }
END
check() { "$@" &>$T/said & within 60 grep -qE 'listening|serving' $T/said; aborts $! thread; rm $T/said; }
check forebay-stagerd
check forebay admin serve
check forebay-s3 --hosts $HOSTS --key $KEY --listen 127.0.0.1:7480 --plain-http
check forebay-csi node --endpoint unix://$T/csi.sock --mount $M
test "$(grep -c 'injected into thread' $LOG/panics.log)" = 4
"#;
    run(&at, &format!("{INJECTION}{script}"));
}
