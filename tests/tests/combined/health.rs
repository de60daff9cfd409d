//! A part that fails raises the right alert and returns no wrong byte, and the cluster is OK again after the repair.

use forebay_tests::cluster::DIR;
use forebay_tests::logs::provoked;
use forebay_tests::paths::DISK;
use forebay_tests::{ClusterSettings, Mounted};

use crate::scenario::{run, run_on, small};

/// Flips a bit in every block of random data on the drive.
pub const FLIP: &str = r#"python3 - $DRIVE <<'END'
import os, sys
drive = os.open(sys.argv[1], os.O_RDWR)
for at in range(0, os.fstat(drive).st_size, 4096):
    block = os.pread(drive, 4096, at)
    if block.count(0) < 100: os.pwrite(drive, bytes([block[0] ^ 1]), at)
os.fsync(drive)
END"#;

fn start() -> Mounted {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 64, ..small() }).unwrap();
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at
}

fn on_host(at: &Mounted, host: &str, script: &str) {
    run_on(&at.cluster, &at.lab.node(host), &format!("DIR={DIR} DRIVE={DISK}/drive0\n{script}"));
}

fn while_stopped(at: &mut Mounted, script: &str) {
    at.cluster.kill(&["s3"]).unwrap();
    on_host(at, "s3", script);
    at.cluster.restart(&["s3"]).unwrap();
}

#[test]
fn a_host_that_returns_as_an_old_copy_is_rebuilt_without_a_command() {
    let mut at = start();
    at.lab.expect_logged(&["chunks are missing from their drive"]);
    while_stopped(&mut at, "cp -a $DIR $DIR.old; cp $DRIVE $DRIVE.old");
    run(
        &at,
        "within 60 fb cluster host ok-to-stop s1; for n in {1..8}; do noise $T/want/$n/f 1M; done; cp -r $T/want $M; umount $M",
    );
    while_stopped(&mut at, "rm -r $DIR; mv $DIR.old $DIR; mv $DRIVE.old $DRIVE");
    run(
        &at,
        r#"
is_repaired() { grep -q 'chunks are missing' $LOG/s3-forebayd.log; }
{ says 'any 0' fb status && ! fb cluster host ok-to-stop s1; } || is_repaired
within 90 is_repaired
within 90 says '^1$' field 'len({it["chunks"] for it in j["drives"]})' status
within 60 fb cluster host ok-to-stop s1
"#,
    );
    at.cluster.kill(&["s1"]).unwrap();
    run(&at, "mount_fs demo $M; diff -r $T/want $M/want");
}

#[test]
fn lost_data_is_critical_is_listed_and_is_not_shared_with_a_new_copy() {
    let at = start();
    at.lab.expect_logged(&["chunk is damaged", "request failed op=\"Read\"", "request timed out"]);
    run(
        &at,
        r#"
fb fs update demo --dedup user; remount
noise $T/want 3M; cat $T/want >$M/thesis; chown alice $M/thesis; fb fs snapshot create demo monday; umount $M
"#,
    );
    ["s1", "s2"].iter().for_each(|host| on_host(&at, host, FLIP));
    run(
        &at,
        r#"
mount_fs demo $M timeo=3; refused . dd if=$M/thesis of=/dev/null bs=1M iflag=direct; remount
within 60 says 'data-lost' fb alerts; says CRITICAL fb status --check
within 60 says '^LOST .*forebay fsck' fb status
within 60 says 'cannot be repaired' fb cluster host ok-to-stop s3
promises_no_repair() { ! says 'LACKING [0-9]' fb status && ! says data-degraded fb alerts; }; within 60 promises_no_repair
within 60 says '^/thesis: 3145728 of its 3145728 bytes.*user alice' fb fsck demo
refused '/.snapshots/monday/thesis' fb fsck demo; refused 'have lost data' fb fs snapshot restore demo monday </dev/null
cat $T/want >$M/new; mv $M/new $M/thesis; remount; cmp $T/want $M/thesis
fb fs snapshot delete demo monday
is_repaired() { ! says data-lost fb alerts; }; within 90 is_repaired; fb fsck demo
"#,
    );
}

#[test]
fn a_tier_that_one_host_lacks_and_a_missing_device_are_refused() {
    let at = start();
    on_host(&at, "s3", "mount -t tmpfs local $COLD");
    run(
        &at,
        r#"refused 'is not attached' fb fs tier attach demo cold file://$COLD; test "$(field j fs tier list demo)" = '[]'"#,
    );
    on_host(&at, "s3", "umount $COLD");
    run(
        &at,
        r#"
attach
with_own_dev() { unshare -m sh -c 'mount -t tmpfs own /dev; exec "$@"' - "$@"; }
refused 'nvme9n1 does not exist' with_own_dev timeout 30 forebayd --dir $T/host --key $KEY --listen 127.0.0.1:7999 --drive /dev/nvme9n1:64MiB
"#,
    );
}

#[test]
fn space_that_fallocate_has_reserved_counts_as_used() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 2048, ..small() }).unwrap();
    run(
        &at,
        r#"
within 60 fb status --check
fb fs create other; mount_fs other $T/other
# With a capacity, the free space that this filesystem shows says nothing about the drives.
fb fs update demo --capacity 10MiB
for size in 1G 256M 64M 16M; do while fallocate -l $size $T/other/$RANDOM$RANDOM; do :; done; done
within 10 says 'capacity-(nearly-)?full.*fallocate has reserved' fb alerts
refused 'FOREBAY (WARNING|CRITICAL)' fb status --check
test $(field 'j["free_bytes"]' fs show other) -lt $((256 << 20))
rm $T/other/*; umount $T/other
within 60 fb status --check
"#,
    );
}
