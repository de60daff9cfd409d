//! Where space ends, `write` itself fails, and all that has succeeded is stored.

use forebay_tests::{ClusterSettings, Mounted};

use crate::scenario::{run, small, start};

/// `try FILE SIZE` copies random bytes to `$M/d`, and keeps in `$T/want` what its writes have accepted. Only a write may
/// fail. `check` compares those files on a second mount, `$B`.
const TRY: &str = r#"
B=/mnt/b; mount_fs demo $B; mkdir $M/d $T/want
try() {
    python3 - $M/d/$1 $T/want/$1 $(numfmt --from=iec $2) <<'END' || fail "a call other than write has failed"
import os, sys
f, data, done = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), os.urandom(int(sys.argv[3])), 0
try:
    while done < len(data): done += os.write(f, data[done:done + 300_000])
except OSError as error: print(error)
open(sys.argv[2], "wb").write(data[:done])
os.close(f)
END
}
check() { diff -r $T/want $B/d >&2; }
"#;

#[test]
fn full_drives_refuse_the_write_and_keep_every_promise() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 48, ..small() }).unwrap();
    let script = r#"
fallocate -l 6M $M/d/reserved
fill $B/ballast
for n in {1..50}; do fallocate -l 900K $B/$n || break; dd if=/dev/urandom of=$B/$n bs=900K count=1 conv=notrunc; done
test -z "$(try reserved 6M)"
fill $B/more
for n in 1 2 3 4; do try small$n 900K; done
says 'No space' try replaced 8M
check
echo newer | tee $T/want/replaced | dd of=$B/d/replaced conv=fsync status=none
rm -r $B/ballast $B/more
within 120 noise $B/room 8M
umount $M
check
"#;
    run(&at, &format!("{TRY}{script}"));
}

#[test]
fn a_quota_refuses_the_write_and_no_acknowledged_byte() {
    let script = r#"
fb fs quota set demo --path /d --hard-limit 4MiB
test -z "$(try ballast 4090K)"
says 'quota exceeded' try refused 100K
check
refused 'quota exceeded' bash -c "echo \"\$(seq 20000)\" >$M/d/echo"
refused 'quota exceeded' bash -c "seq 20000 | perl -pe1 >$M/d/perl"
rm $M/d/{echo,perl}

fb fs quota set demo --path /d --hard-limit 100MiB
noise $T/want/buffered 3M
mkfifo $T/pipe
dd if=$T/pipe of=$M/d/buffered bs=1M conv=fsync status=none &
exec 3>$T/pipe
cat $T/want/buffered >&3
within 30 says $((3 << 20)) stat -c %s $M/d/buffered
fb fs quota set demo --path /d --hard-limit 1MiB
exec 3>&-
wait $!
says 'quota exceeded' try late 100M
check
"#;
    run(&start(), &format!("{TRY}{script}"));
}

/// Drives of this size keep no reserve by themselves.
#[test]
fn long_compaction_frees_space_on_full_drives() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 64, ..small() }).unwrap();
    let script = r#"
fb cluster set --spare 30%
mkdir $T/want; head -c 40000000 /dev/urandom | split -d -a 4 -b 40000 - $T/want/
tar -C $T --sort=name -c want | tar -C $M -x; forebay local sync
fill $M/ballast
rm {$T,$M}/want/*[12346789]
fits() { sleep 5; noise $M/new 20M || ! rm -f $M/new; }
within 200 fits
remount; diff -r $T/want $M/want
"#;
    run(&at, script);
}
