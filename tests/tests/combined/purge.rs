//! Purging and the tiering policy choose the right files, on a real mount.

use crate::scenario::{run, start};

#[test]
fn purge_takes_only_unused_files_and_they_can_be_restored_until_the_grace_period_ends() {
    let at = start();
    run(
        &at,
        r#"
odd=$'odd\n\xff name'
for name in old read open "$odd" dir/old gone/old limited/old exempt/f held/f volume/f; do noise "$M/s/$name" 20K; done
noise $M/outside 1K; noise $M/s/bobs 1K; chown bob $M/s/bobs; chown -R alice $M/s/gone; chmod 1777 $M/s
cp -a $M/s $T/want; remount
fb fs quota set demo --path /s/limited --hard-limit 1GiB
python3 -c "import os; os.setxattr('$M/s/held', 'trusted.forebay.hold.admin', b'1'); os.setxattr('$M/s/volume', 'trusted.forebay-csi', b'{}')"
test "$(field 'sum(it["files"] for it in j["rows"] if it["directory"] == "/s")' fs usage demo)" = 11
says '^bob +1 ' fb fs usage demo --path /s

policy=(--path /s --exempt /s/exempt --exempt-user bob --no-mail)
refused 'give a unit' fb fs purge set demo --after 60 "${policy[@]}"
refused exempt fb fs purge set demo --after 60d --path /s --exempt /s/exampt
within 20 says '^7 files .* would be purged' fb fs purge set demo --after 2s "${policy[@]}" --dry-run
says 'purging is off' fb fs purge show demo

exec 3<$M/s/open
fb fs purge set demo --after 12s --notice 6s --grace 20s "${policy[@]}"
within 30 says /s/read fb fs purge due demo
is_purged() {
    touch $M/s/read; touch -d 2001-01-01 $M/s/unpacked
    test "$(field 'j["total"]["files"]' fs purge list demo)" = 5
}
within 90 is_purged
fb fs purge clear demo
within 10 test ! -e $M/s/old
ls $M/outside $M/s/{read,open,unpacked,bobs,exempt/f,held/f,volume/f}
refused denied as_user alice ls $M/.forebay/purge

rmdir $M/s/gone; echo new >$M/s/old
fb fs purge restore demo "/s/$odd"; refused '/s/old: .*exists' fb fs purge restore demo /
test "$(<$M/s/old) $(stat -c %U $M/s/gone)" = 'new alice'
for name in "$odd" dir/old gone/old limited/old; do cmp "$T/want/$name" "$M/s/$name"; done
says '^1 files' fb fs purge list demo
within 60 says '^0 files' fb fs purge list demo
refused 'no purged file' fb fs purge restore demo /s/old
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn policy_evicts_the_oldest_files_of_a_full_capacity_also_under_a_snapshot() {
    run(
        &start(),
        r#"
attach
fb fs update demo --capacity 40MiB
for n in {1..12}; do noise $M/old/f$n 2M; done
fb fs snapshot create demo monday
remount
# Ages have whole seconds, and a close can be recorded some seconds late.
sleep 6
for n in {1..4}; do noise $M/new/f$n 2M; done
remount
fb fs tier policy set demo --high 50% --low 40%
cold() { field 'j[0]["cold_bytes"] >> 20' fs tier location $M/$1; }
has_evicted() { (($(cold old) >= 12)); }
within 120 has_evicted
test $(cold new) = 0
"#,
    );
}

#[test]
fn a_file_that_a_paused_node_has_open_is_neither_purged_nor_removed() {
    let at = start();
    at.lab.expect_logged(forebay_tests::logs::provoked::CLIENT_OUTAGE);
    run(
        &at,
        r#"
noise $M/s/read 1K; noise $M/s/written 1K; noise $M/s/unused 1K; remount
# The shell must not have them: each of its children would wait for the paused client to close them.
sh -c "exec 3<$M/s/read 4>>$M/s/written; touch $T/ready; exec sleep 300" >/dev/null 2>&1 &
holder=$!
within 20 test -e $T/ready
has_no_sessions() { test $(field 'sum(it["client"] == "'$(hostname)'" for it in j["sessions"])' status) = 0; }
pkill -STOP -x forebay-client
within 90 has_no_sessions
fb fs purge set demo --path /s --after 8s --notice 2s --grace 15s --no-mail
within 60 says /s/unused fb fs purge list demo
says '^1 files' fb fs purge list demo
pkill -CONT -x forebay-client
fb fs purge clear demo
# Only root can open a purged file. It stands for a node whose open files a new leader does not know.
exec 5>>$(find $M/.forebay/purge -type f ! -name 'page-*')
echo more >&5
within 60 test -e $M/s/unused
exec 5>&-
test "$(tail -c 5 $M/s/unused)" = more
ls $M/s/{read,written}
kill $holder
"#,
    );
}

/// The access time is the only trace of a use that outlasts a failover.
#[test]
fn copies_and_reads_through_any_mount_set_the_access_time() {
    run(
        &start(),
        r#"
for name in copied noatime ro; do noise $M/$name 1M; touch -d 2001-01-01 $M/$name; done; remount
is_used() { (($(stat -c %X $M/$1) > 1700000000)); }
python3 -c "import os; os.copy_file_range(os.open('$M/copied', os.O_RDONLY), os.open('$M/copy', os.O_CREAT | os.O_WRONLY), 1 << 20)"
mount_fs demo /mnt/noatime noatime; cat /mnt/noatime/noatime >/dev/null
fb credential create viewer --role node --file $T/viewer.key; fb fs access add demo --credential viewer --ro
KEY=$T/viewer.key mount_fs demo /mnt/ro; cat /mnt/ro/ro >/dev/null
for name in copied noatime ro; do within 40 is_used $name; done
umount /mnt/noatime /mnt/ro
"#,
    );
}
