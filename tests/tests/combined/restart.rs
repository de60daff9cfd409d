//! `forebay local restart` hands a busy mount to a new program, or leaves it with the old one.

mod job;

use forebay_tests::logs::provoked;
use forebay_tests::{Mounted, paths};

use crate::scenario::{run, start};

const FUNCTIONS: &str = r#"
real=$(which forebay-client)
restart() { forebay local restart "$@"; }
# wrapper NAME ON-CHECK ON-START: a program that runs shell code and then the real client.
wrapper() {
    printf '#!/bin/bash\ncase $1 in --check-restart=*) %s ;; *) %s ;; esac\nexec %s "$@"\n' "$2" "$3" $real >$T/$1
    chmod +x $T/$1
}
is_gone() { ! pgrep -x -r R,S,D "$1"; }
"#;

#[track_caller]
fn with_functions(at: &Mounted, script: &str) -> String {
    run(at, &format!("{FUNCTIONS}{script}"))
}

#[test]
fn only_a_working_program_takes_over_and_the_mount_ends_as_before() {
    let at = start();
    at.lab.expect_logged(&["not restarted"]);
    with_functions(
        &at,
        &format!(
            r#"disk={}
            client=$(pgrep -x forebay-client); exec 3>$M/open; flock 3; echo one >&3
            works() {{ echo $1 >&3; test $(pgrep -x forebay-client) = $client; tail -n 1 $M/open | grep -qx $1; }}
            refused 'No such file.*--program' restart --program /missing
            refused 'not a working forebay-client' restart --program /bin/true
            wrapper crashes 'kill -SEGV $$' :; refused 'previous program still serves.*SIGSEGV' restart --program $T/crashes
            wrapper newer 'set -- --check-restart=200 "${{@:2}}"' :; refused 'version 200' restart --program $T/newer
            wrapper changes 'touch $0' :; refused 'changed since its check' restart --program $T/changes
            cp /bin/true $M/client; refused 'on the mount that it would serve' restart --program $M/client
            refused 'only root' as_user alice forebay local restart
            refused 'no Forebay filesystem is mounted at /mnt' restart /mnt
            works refused

            wrapper gives-back : 'set -- "$@" -o key=/missing'
            refused 'previous program still serves.*could not take over.*/missing' restart --program $T/gives-back
            works given-back

            # An upgrade replaces the file under the running program.
            wrapper upgraded : :; restart --program $T/upgraded; rm $T/upgraded
            wrapper upgraded : "touch $disk/new-program-ran"
            test "$(field "j['mounts'][0]['program']" local restart)" = $T/upgraded; test -e $disk/new-program-ran
            works upgraded
            inherited() {{ ls -l /proc/$client/fd | grep -cE '/dev/fuse|memfd|/forebay$'; }}
            before=$(inherited); restart $M; test $(inherited) = $before
            mount -o remount,noexec $M; refused 'cannot be set' mount -o remount,timeo=7 $M

            mount_fs demo /mnt/b restart=off 3>&-; ! flock -n /mnt/b/open true || fail "the lock is lost"
            echo last >&3; exec 3>&-; kill $client; within 30 test ! -e /proc/$client/exe
            printf '%s\n' one refused given-back upgraded last | cmp - /mnt/b/open
            test -z "$(ls /run/forebay/node.sock 2>/dev/null)"; test $(ls /run/forebay/mount | wc -l) = 1

            restart; pkill -KILL -x forebay-client; within 10 is_gone forebay-guard
            is_lost /mnt/b; refused 'the client has ended' restart"#,
            paths::DISK
        ),
    );
}

#[test]
fn every_kind_of_mount_is_restarted() {
    let at = start();
    at.lab.expect_logged(&["this kernel has no FUSE passthrough"]);
    std::fs::write(at.cold_folder("set").unwrap().join("file"), vec![7; 3 << 20]).unwrap();
    let has_loop_devices = !run(&at, "losetup -f 2>/dev/null || true").is_empty();
    if !has_loop_devices {
        forebay_skip::skipped("loop-device", "this kernel has no loop devices");
    }
    let (disk, blkdev) = (paths::DISK, if has_loop_devices { "blkdev," } else { "" });
    let said = with_functions(
        &at,
        &format!(
            r#"attach; fb fs import demo file://$COLD/set/ /sealed --sealed; fb fs recall demo /sealed; umount $M
            within 10 is_gone forebay-client
            mount -t forebay $HOSTS/demo $M -o key=$KEY,log=$LOG/c1-forebay-client.log,cache={disk},cache_size=64MiB,passthrough=64MiB
            copies() {{ field "(j['passthrough'] or {{}}).get('$1', 'none')" local status; }}
            cmp $M/sealed/file $COLD/set/file; within 30 says '1|none' copies files; exec 3<$M/sealed/file

            mkdir -p $M/below/deep /mnt/bound /mnt/front; mount --bind $M/below /mnt/bound
            mount_fs demo/below /mnt/part {blkdev}export,metrics=127.0.0.1:9441
            core=$(grep -oP 'Cpus_allowed_list:\s*\K\d+' /proc/self/status)
            forebay-client --foreground $HOSTS/demo /mnt/front -o key=$KEY,node_socket=none,blkdev=off,cores=$core,memory=256MiB \
                &>>$LOG/more-forebay-client.log &
            within 30 mountpoint -q /mnt/front
            cd /mnt/part/deep; exec 4>part 5>/mnt/front/below/front; echo a >&4; echo a >&5

            test "$(field "*sorted(it['mountpoint'] for it in j['mounts'])" local restart)" = "$M /mnt/front /mnt/part"
            echo b >&4; echo b >&5; cmp part /mnt/part/front; cmp part /mnt/bound/deep/part; test $(wc -l <part) = 2
            cmp $M/sealed/file $COLD/set/file; cmp - $COLD/set/file <&3
            within 10 says forebay_client curl -s 127.0.0.1:9441/metrics
            test $(field "j['read_cache']['capacity_bytes']" local status) -gt 0
            cd /; exec 4>&- 5>&-; umount /mnt/part /mnt/front; wait $!
            echo copies $(copies files) opens $(copies opens)"#
        ),
    );
    if said.ends_with("copies none opens none\n") {
        return forebay_skip::skipped("fuse-passthrough", "this kernel has no FUSE passthrough");
    }
    assert!(said.ends_with("copies 1 opens 1\n"), "{said}");
}

/// The wrappers cannot call the test's functions.
const NETWORK: &str = r#"
declare -f cut_off >$T/network; echo "HOSTS=$HOSTS" >>$T/network
"#;

#[test]
fn long_an_outage_refuses_a_restart_or_is_waited_out() {
    let at = start();
    at.lab.expect_logged(&["not restarted", "request failed"]);
    at.lab.expect_logged(provoked::CLIENT_PAUSE);
    with_functions(
        &at,
        &format!(
            r#"{NETWORK}mount_fs demo /mnt/b timeo=3; exec 3>/mnt/b/open; echo one >&3
            cut_off; refused 'cannot take over' restart /mnt/b; mend; echo two >&3; sync /mnt/b/open

            # A request is in flight when the pause begins.
            noise $M/unread 8M; exec 4</mnt/b/unread
            (within 60 test -e $T/cut; touch $T/reads; exec tail -c 1M <&4 >$T/read) &
            wrapper stalls "$real \"\$@\"; . $T/network; cut_off; touch $T/cut; until [ -e $T/reads ]; do sleep 0.1; done; sleep 2; exit" :
            refused 'waited 3 s for a [A-Za-z]+ request' restart /mnt/b --program $T/stalls; mend
            wait $!; tail -c 1M $M/unread | cmp - $T/read
            echo three >&3; sync /mnt/b/open

            # The new program needs no host to take over.
            wrapper alone : ". $T/network; cut_off"; restart /mnt/b --program $T/alone
            (echo four >&3; sync /mnt/b/open) & sleep 5; mend; wait $!
            printf '%s\n' one two three four | cmp - $M/open"#
        ),
    );
}

#[test]
fn long_a_late_successor_reports_what_was_lost_and_a_hung_one_fails_the_mount() {
    let at = start();
    at.lab.expect_logged(&["request failed", "an application lost a file lock", "took over the mount"]);
    with_functions(
        &at,
        r#"mount_fs demo /mnt/b; exec 3>/mnt/b/taken 4>/mnt/b/kept; flock 3; flock 4; echo old >/mnt/b/cached; cat /mnt/b/cached
        wrapper late : "touch $T/paused; until [ -e $T/go ]; do sleep 0.1; done"
        # Closing those descriptors would wait for the paused mount.
        (exec 3>&- 4>&-; touch $T/closed; within 30 test -e $T/paused; flock $M/taken true; echo new >$M/cached; touch $T/go) &
        within 30 test -e $T/closed; restart /mnt/b --program $T/late; wait $!
        for again in no yes; do
            refused 'Input/output error' bash -c 'echo late >&3'
            refused 'Input/output error' bash -c 'echo late >&4'
            ! flock -n $M/kept true || fail "a lock is lost that no other node has wanted"
            test $(</mnt/b/cached) = new
            restart /mnt/b --program $real
        done
        exec 3>&- 4>&-

        wrapper hangs : 'exec sleep 1000'; wrapper dies : 'kill -KILL $$'
        for program in hangs dies; do
            mount_fs demo /mnt/$program timeo=5,restart=off; echo flushed >/mnt/$program/$program
            refused 'the client has ended' restart /mnt/$program --program $T/$program
            is_lost /mnt/$program
            test $(<$M/$program) = flushed
        done
        # By default the guard starts another client.
        mount_fs demo /mnt/guarded timeo=5; restart /mnt/guarded --program $T/hangs || true
        within 30 says flushed timeout 10 cat /mnt/guarded/hangs"#,
    );
}
