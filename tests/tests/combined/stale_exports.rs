//! An earlier export does not replace later results, even if it is slow or its requester has left it behind.

use forebay_tests::logs::provoked;
use forebay_tests::{Mounted, User};
use nix::sys::signal::Signal;

use crate::scenario::{run, start};

/// `/old` and `/new` have the same names. An export of `/old` retries each file until `unblock`, because their objects
/// are sockets.
const BLOCKED_FILES: &str = r#"
attach
mkdir -p $M/new $COLD/source
for n in $(seq $FILES); do echo old >$COLD/source/f$n; echo new >$M/new/f$n; done
fb fs import demo file://$COLD/source/ /old
mv $COLD/source $COLD/aside; mkdir $COLD/source
(cd $COLD/source; python3 -c 'import os, socket; [socket.socket(socket.AF_UNIX).bind(it) for it in os.listdir("../aside")]')
"#;

/// Swaps the directories in one step, because an export fails if it finds an object missing.
const UNBLOCK: &str = r#"
(cd $COLD; python3 -c '
import ctypes
AT_FDCWD, RENAME_EXCHANGE = -100, 2
assert ctypes.CDLL(None).renameat2(AT_FDCWD, b"aside", AT_FDCWD, b"source", RENAME_EXCHANGE) == 0
')
"#;

const IS_LEFT_UNFINISHED: &str = r#"
fb fs recall demo /old; within 120 fb fs tier detach demo cold
test "$(find $COLD/out -type f)" = $COLD/out/_forebay_manifest.json; grep -q '"unfinished"' $COLD/out/_forebay_manifest.json
"#;

/// The paused host is the first choice of a third of the tasks. With over 128 files, it also has shares of the others.
fn a_paused_host_does_not_replace_later_results(files: u32, exports: u32) {
    let mut at = start();
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &["this host stalled"]].concat());
    let script = |at: &Mounted, text: &str| run(at, &format!("FILES={files} PLACES=$(seq {exports})\n{text}"));
    script(&at, BLOCKED_FILES);
    script(
        &at,
        r#"
for n in $PLACES; do
    (fb fs export demo /old file://$COLD/out/$n/ --conflict overwrite; touch $T/done$n) &>$T/log$n &
done
for n in $PLACES; do within 60 grep -q retrying $T/log$n; done
"#,
    );
    at.cluster.daemon("s3").signal(Signal::SIGSTOP).unwrap();
    script(&at, UNBLOCK);
    script(
        &at,
        r#"
for n in $PLACES; do
    within 120 test -e $T/done$n; grep -q old $COLD/out/$n/f1
    fb fs export demo /new file://$COLD/out/$n/ --conflict overwrite
done
"#,
    );
    at.cluster.daemon("s3").signal(Signal::SIGCONT).unwrap();
    script(
        &at,
        r#"
# A tier can be detached only when no host has a task or a share on it.
fb fs recall demo /old; within 120 fb fs tier detach demo cold
for n in $PLACES; do diff -r -x '_*' $M/new $COLD/out/$n; grep -q demo:/new $COLD/out/$n/_FOREBAY_SUCCESS; done
"#,
    );
}

#[test]
fn a_paused_host_drops_its_exports() {
    a_paused_host_does_not_replace_later_results(3, 15);
}

#[test]
fn a_paused_host_drops_its_shares() {
    a_paused_host_does_not_replace_later_results(400, 2);
}

/// Each place's two exports are on different hosts with a chance of two in three.
#[test]
fn exports_that_overwrite_one_place_take_turns() {
    let at = start();
    let script = |text: &str| run(&at, &format!("FILES=3 PLACES=$(seq 6)\n{text}"));
    script(BLOCKED_FILES);
    script("mkdir -p $COLD/out/3 $COLD/bound/3");
    for host in at.cluster.hosts() {
        host.shell(&User::root(), "cd /run/lab/cold; mount --bind out/3 bound/3").unwrap();
    }
    script(
        r#"
start() { (fb fs export demo /$1 file://$COLD/${3:-out}/$n/$2 --conflict overwrite && touch $T/$1.done$n) &>$T/$1.log$n & }
for n in $PLACES; do start old inner/; done
for n in $PLACES; do within 60 grep -q retrying $T/old.log$n; done
mkdir $M/outer; cp -r $M/new $M/outer/inner
for n in 1 2; do start new inner/; done; n=3; start new inner/ bound
for n in 4 5 6; do start outer ''; done
for log in $T/new.log{1,2,3} $T/outer.log{4,5,6}; do within 60 grep -q 'is held by another export' $log; done
fb fs export demo /new file://$COLD/out/1/inner2/ --conflict overwrite
"#,
    );
    script(UNBLOCK);
    script(
        r#"
for done in $T/old.done{1..6} $T/new.done{1,2,3} $T/outer.done{4,5,6}; do within 120 test -e $done; done
for n in $PLACES; do diff -r -x '_*' $M/new $COLD/out/$n/inner; done
for n in 1 2 3; do grep -q demo:/new $COLD/out/$n/inner/_FOREBAY_SUCCESS; done
for n in 4 5 6; do grep -q demo:/outer $COLD/out/$n/_FOREBAY_SUCCESS; test ! -e $COLD/out/$n/inner/_FOREBAY_SUCCESS; done
fb fs export demo /old file://$COLD/out/1/inner/ 2>$T/refused || test $? = 6
grep -- '--conflict overwrite.*exists already' $T/refused
"#,
    );
}

#[test]
fn the_export_of_a_killed_command_stops() {
    let at = start();
    run(&at, &format!("FILES=3{BLOCKED_FILES}"));
    run(
        &at,
        r#"
forebay --hosts "$HOSTS" --key "$KEY" fs export demo /old file://$COLD/out/ --conflict overwrite &>$T/log & command=$!
within 60 grep -q retrying $T/log
kill -KILL $command
# The export may write for as long as the manual says.
sleep 10
"#,
    );
    run(&at, UNBLOCK);
    run(&at, IS_LEFT_UNFINISHED);
}

#[test]
fn an_interrupted_export_stops() {
    let at = start();
    run(&at, &format!("FILES=3{BLOCKED_FILES}"));
    run(
        &at,
        r#"
forebay --hosts "$HOSTS" --key "$KEY" fs export demo /old file://$COLD/out/ &>$T/log & command=$!
within 60 grep -q retrying $T/log
kill $command; wait $command || test $? = 143
! grep 'may go on' $T/log || fail "the export has not stopped"
"#,
    );
    run(&at, UNBLOCK);
    run(&at, IS_LEFT_UNFINISHED);
}
