//! The cluster and its mounts come back after an outage, a full disk and the loss of metadata.

use std::time::Duration;

use forebay_tests::cluster::DIR;
use forebay_tests::logs::provoked;
use forebay_tests::{ClusterSettings, Mounted, User};

use crate::scenario::{run, run_on, small, start};

const RECOVERY: &str = "a recovery starts a new group from this replica";

#[test]
fn a_long_pause_keeps_locks_and_open_files_and_blocks_no_restore() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    at.lab.expect_logged(&["the filesystem was deleted or restored"]);
    run(
        &at,
        r#"
noise $T/want 3M
cp $T/want $M/file
fb fs create restored
fb fs snapshot create restored empty
mount_fs restored /mnt/restored
noise /mnt/restored/file 1K
python3 - <<'END' &
import fcntl, os, time
os.chdir("/run/lab/shared")
reader, locked = os.open("/mnt/forebay/file", os.O_RDONLY), os.open("/mnt/forebay/locked", os.O_CREAT | os.O_WRONLY)
writer = os.open("/mnt/forebay/open", os.O_CREAT | os.O_WRONLY)
fcntl.flock(locked, fcntl.LOCK_EX)
os.fsync(reader), os.write(writer, b"first"), os.fsync(writer)
open("ready", "w").close()
while not os.path.exists("resumed"): time.sleep(0.1)
assert os.read(reader, 4 << 20) == open("want", "rb").read()
os.write(writer, b" second"), os.fsync(writer)
os.write(locked, b"late"), os.fsync(locked)
END
holder=$!
within 20 test -e $T/ready
pkill -STOP -x forebay-client
has_no_sessions() { test $(field 'len(j["sessions"])' status) = 0; }
within 90 has_no_sessions
within 30 fb fs snapshot restore restored empty --yes
pkill -CONT -x forebay-client
cmp $T/want $M/file
if flock -n $M/locked true; then fail "the lock is free"; fi
touch $T/resumed
wait $holder
mkdir $M/dir
cp $T/want $M/dir/new
sync $M/dir/new
within 20 says Stale cat /mnt/restored/file
remount
test "$(cat $M/open)" = 'first second'
cmp $T/want $M/dir/new
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn policy_evicts_beside_a_snapshot_schedule_and_a_huge_sparse_file() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 128, ..small() }).unwrap();
    run(
        &at,
        r#"
attach
truncate -s 1E $M/sparse
echo hi >>$M/sparse
for n in {1..16}; do noise $M/f$n 4M; done
remount
fb fs snapshot schedule set demo often --every 15s --keep 1
has_snapshot() { test -n "$(ls $M/.snapshots)"; }
within 60 has_snapshot
fb fs tier policy set demo --high 15% --low 10%
has_evicted() { (($(field 'j["cold_bytes"]' fs show demo) >= 24 << 20)); }
within 120 has_evicted
fb fs tier policy clear demo
fb fs evict demo /sparse
fb fs recall demo /sparse
test "$(tail -c 3 $M/sparse)" = hi
refused holes fb fs export demo / file://$COLD/out/
"#,
    );
}

#[test]
fn long_writer_gets_the_space_that_another_node_has_freed() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 128, ..small() }).unwrap();
    run(
        &at,
        r#"
mount_fs demo /mnt/second
free() { df --output=avail -B 1M /mnt/second | tail -n 1; }
size=$(($(free) * 2 / 3))M
noise $M/first $size
rm $M/first
noise /mnt/second/second $size
rm $M/second
is_free() { (($(free) > ${size%M})); }
within 120 is_free
"#,
    );
}

#[test]
fn host_reports_a_full_metadata_disk_and_returns_when_it_is_freed() {
    let mut at = start();
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.lab.expect_logged(&["the metadata store failed", "the metadata disk has space again"]);
    let host = at.cluster.hosts()[0].clone();
    at.cluster.kill(&["s1"]).unwrap();
    let meta = format!("{DIR}/meta");
    let script =
        format!("mv {meta} {meta}.old; mkdir {meta}; mount -t tmpfs -o size=200M x {meta}; cp -a {meta}.old/. {meta}");
    host.shell(&User::root(), &script).unwrap();
    at.cluster.restart(&["s1"]).unwrap();
    // The host may take space between the two commands.
    let leave = |kib: u32| {
        let size = format!("$(($(df --output=avail -k {meta} | tail -n 1) - {kib}))K");
        format!("leave() {{ fallocate -l {size} {meta}/other-{kib}; }}; within 30 leave")
    };
    run_on(&at.cluster, &host, &leave(4000));
    run(&at, "within 60 says 'metadata-disk.*s1|s1.*metadata disk' fb alerts");
    run_on(&at.cluster, &host, &leave(0));
    run(
        &at,
        r#"
n=0
fill() { n=$((n + 1)); mkdir $M/d$n; for f in {1..200}; do head -c 3000 /dev/urandom >$M/d$n/$f; done; says 'metadata-disk-full|metadata-failed' fb alerts; }
within 120 fill
"#,
    );
    run_on(&at.cluster, &host, &format!("rm {meta}/other-*"));
    run(&at, "has_no_alert() { ! says metadata- fb alerts; }; within 90 has_no_alert");
    at.check_sound().unwrap();
    at.cluster.kill(&["s2"]).unwrap();
    run(&at, "noise $M/with-s1 1K");
}

fn erase_metadata(at: &mut Mounted, hosts: &[&str]) {
    at.cluster.kill(hosts).unwrap();
    for host in hosts {
        at.lab.node(host).shell(&User::root(), &format!("rm -r {DIR}; mkdir {DIR}; touch {DIR}/recover")).unwrap();
    }
}

const FILL: &str = r#"
for d in {1..8}; do noise $T/want/d$d/large 3M; noise $T/want/d$d/small 100; done
cp -r $T/want $M/data
fb fs snapshot create demo before
umount $M
"#;

#[test]
fn cluster_recovers_from_one_replica_and_takes_its_drives_back() {
    // More shards than a host sends at once.
    let mut at = Mounted::start(1, &ClusterSettings { shards: 32, ..small() }).unwrap();
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &[RECOVERY]].concat());
    run(&at, FILL);
    at.check_sound().unwrap();
    run(
        &at,
        "says 'nothing to recover' fb cluster recover; test $(field 'j[\"recovered_before\"]' cluster recover) = False",
    );
    erase_metadata(&mut at, &["s1", "s3"]);
    at.cluster.restart(&["s1", "s3"]).unwrap();
    run(
        &at,
        r#"
says 'ARE LOST' fb cluster recover --dry-run
test "$(field 'j["rejoining_hosts"], len(j["returned_drives"])' cluster recover --dry-run)" = "['s1', 's3'] 2"
refused --yes fb cluster recover
if says 'shows when the replicas are copied' fb cluster recover --yes; then fail 'the copies are slow'; fi
says 'MAY HAVE LOST CHANGES' fb cluster recover; says 'changes may be lost' fb events --category cluster
fb fsck demo --repair
mount_fs demo $M
diff -r $T/want $M/data
diff -r $T/want $M/.snapshots/before/data
noise $T/want/after 3M
cp $T/want/after $M/data/
sync $M/data/after
"#,
    );
    at.check_sound().unwrap();
    at.cluster.kill(&["s2"]).unwrap();
    run(&at, "remount; diff -r $T/want $M/data");
}

/// The stripes are due for compaction while the only survivor is down.
#[test]
fn long_recovery_from_a_stale_replica_keeps_the_files_of_sparse_stripes() {
    let mut at = start();
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &[RECOVERY]].concat());
    run(
        &at,
        r#"
fb cluster set --pause rewrite
for n in {100..399}; do noise $T/want/$n 30K; done
cp -r $T/want $M/data
sync -f $M/data; remount
rm {$T/want,$M/data}/??[1-9]
umount $M
within 60 fb cluster host ok-to-stop s3
"#,
    );
    at.cluster.kill(&["s3"]).unwrap();
    // Longer than a survey and the grace period of garbage.
    run(&at, "within 60 fb cluster set --resume rewrite; sleep 75");
    erase_metadata(&mut at, &["s1", "s2"]);
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(&at, "fb cluster recover --yes; fb fsck demo --repair; mount_fs demo $M; diff -r $T/want $M/data");
    at.check_sound().unwrap();
}

/// A host that comes back with its old replicas must not form a second cluster or undo the recovery.
#[test]
fn host_that_missed_the_recovery_is_locked_out() {
    let mut at = start();
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &[RECOVERY]].concat());
    run(&at, FILL);
    at.check_sound().unwrap();
    at.cluster.kill(&["s3"]).unwrap();
    erase_metadata(&mut at, &["s2"]);
    at.cluster.restart(&["s2"]).unwrap();
    run(
        &at,
        "fb cluster recover --yes; mount_fs demo $M; diff -r $T/want $M/data; rm -r {$T/want,$M/data}/d1; umount $M",
    );
    at.cluster.restart(&["s3"]).unwrap();
    at.cluster.wait_down(&["s3"], Duration::from_secs(60)).unwrap();
    run(&at, "sleep 5; mount_fs demo $M; diff -r $T/want $M/data; fb fsck demo");
    assert_eq!(at.cluster.down().unwrap(), ["s3"]);
    run(&at, "says 's3: locked out by a recovery' fb status; says 'served from parity' fb status; umount $M");
    run(&at, "refused 's3: locked out by a recovery' fb scrub --status");
    at.cluster.kill(&["s2", "s3"]).unwrap();
    run(&at, "fb cluster recover --yes; within 30 says 's2, s3: the data of .* is UNREADABLE' fb status");
}

/// The survivor of the cluster group has missed a revocation, a new filesystem and changes of snapshots. Other hosts know
/// of the last two.
#[test]
fn recovery_from_old_records_opens_nothing() {
    let mut at = Mounted::start(1, &ClusterSettings { hosts: 5, shards: 5, encrypt: true, ..small() }).unwrap();
    let lost = "a recovery has lost this filesystem's record";
    at.lab.expect_logged(
        &[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, provoked::REVOKED_ACCESS, &[RECOVERY, lost]].concat(),
    );
    run(&at, "cd $T; for name in good stolen; do fb credential create $name --role node --fs demo; done; umount $M");
    run(&at, "fb s3 key create --user alice; fb s3 key create --user bob --expires 9d; fb s3 key list >$T/keys");
    run(
        &at,
        r#"test "$(field 'sorted(j["shards"][0]["replicas"])' status)" = '[1, 2, 3]'; within 60 fb cluster host ok-to-stop s1"#,
    );
    run(
        &at,
        "fb fs snapshot create demo kept; fb fs snapshot create demo deleted; within 60 fb cluster host ok-to-stop s3",
    );
    at.cluster.kill(&["s3"]).unwrap();
    run(
        &at,
        "within 60 fb fs create secret --encrypt; says revoked fb credential revoke stolen
        fb fs snapshot delete demo deleted; fb fs snapshot create demo unlisted
        mount_fs secret $M; for n in {1..6}; do noise $M/$n/file 100K; done; umount $M",
    );
    erase_metadata(&mut at, &["s1", "s2"]);
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        r#"
says 'CREDENTIALS ARE SUSPENDED' fb cluster recover --yes
refused 'recovery has lost' mount_fs secret $M
fb fs delete secret --yes
test "$(field '[(it["name"], it["state"]) for it in j]' fs snapshot list demo)" = "[('kept', 'ready'), ('deleted', 'incomplete')]"
refused incomplete fb fs snapshot restore demo deleted --yes; refused incomplete fb fs clone demo@deleted copy
refused incomplete fb fs snapshot upload demo deleted
refused 'has lost snapshot 3' fb fsck demo; refused "'deleted' is incomplete" fb fsck demo --repair
fb fs snapshot delete demo deleted; fb fsck demo; fb fs snapshot restore demo kept --yes
says 'stolen .* suspended' fb credential list
within 30 says 'credentials-suspended.* 2 credentials and 2 S3 keys' fb alerts
fb credential reinstate good
KEY=$T/stolen.key refused revoked mount_fs demo $M
KEY=$T/good.key mount_fs demo $M
noise $M/after 1K
fb credential revoke stolen
within 30 says 'has suspended 2 S3 keys' fb alerts
fb s3 key reinstate $(fb s3 key list | awk '/suspended/ { print $1 }'); fb s3 key list | diff - $T/keys
is_cleared() { ! says credentials-suspended fb alerts; }; within 30 is_cleared
"#,
    );
}

/// Shard 0 comes back from before two restores, and the other shards from after them. It lacks the second one's snapshot.
#[test]
fn recovery_finishes_the_restores_that_a_survivor_has_missed() {
    let mut at = Mounted::start(1, &ClusterSettings { hosts: 5, shards: 5, ..small() }).unwrap();
    at.lab.expect_logged(&[provoked::HOST_OUTAGE, provoked::ENDED_SESSIONS, &[RECOVERY]].concat());
    run(
        &at,
        r#"
test "$(field 'sorted(j["shards"][0]["replicas"])' status)" = '[1, 2, 3]'
for d in {1..24}; do noise $T/want/d$d/file 100; done
cp -r $T/want/* $M/
fb fs snapshot create demo first
for d in {1..24}; do echo undone | tee $M/d$d/{file,extra} >/dev/null; done
rm -r $M/d1
umount $M
within 60 fb cluster host ok-to-stop s3
"#,
    );
    at.cluster.kill(&["s3"]).unwrap();
    run(
        &at,
        r#"
within 60 fb fs snapshot restore demo first --yes
fb fs snapshot create demo second
within 60 fb fs snapshot restore demo second --yes
mount_fs demo $M
shards=" $(field '" ".join(str(n) for n, it in enumerate(j["shards"]) if max(it["replicas"]) > 3)' status) "
for d in {1..24}; do
    if [[ $shards = *" $(($(stat -c %i $M/d$d) % 1024)) "* ]]; then echo kept | tee {$M,$T/want}/d$d/later; fi
done
ls $T/want/*/later
umount $M
"#,
    );
    erase_metadata(&mut at, &["s1", "s2"]);
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        r#"
fb cluster recover --yes; mount_fs demo $M; diff -r $T/want $M
refused 'only a part of snapshot' fb fsck demo --repair; within 30 says restore-partial fb alerts
umount $M; fb fs snapshot create demo partial
within 60 fb fs snapshot restore demo first --yes; fb fsck demo
within 60 fb fs snapshot restore demo partial --yes; refused 'only a part of snapshot' fb fsck demo
mount_fs demo $M; setfattr -x trusted.forebay-partial-restore $M; fb fsck demo
"#,
    );
}
