//! Downloads, restores and new master keys neither open nor lose anything.

use std::time::Duration;

use forebay_tests::cluster::MASTER_KEY;
use forebay_tests::logs::provoked;
use forebay_tests::{ClusterSettings, Mounted};

use crate::scenario::{run, run_on, small, start};

#[test]
fn an_organization_gains_nothing_by_a_download_or_a_restore() {
    let at = start();
    at.lab.expect_logged(provoked::ENDED_SESSIONS);
    run(
        &at,
        r#"
cd $T; attach; noise $COLD/patients/list 1K; noise $M/public 100K
fb org create physics --capacity 12MiB; fb credential create physics --role org-admin --org physics
physics() { KEY=$T/physics.key fb "$@"; }
fb fs snapshot create demo one; locator=$(field 'j["locator"]' fs snapshot upload demo one)
physics fs create trap --capacity 1MiB
refused 'another organization' fb fs download trap $locator
fb fs download copy $locator --org physics --capacity 10MiB
refused tier physics fs import copy file://$COLD/patients/ /found
refused tier physics fs export copy / file://$COLD/patients/
KEY=$T/physics.key mount_fs copy /mnt/copy; cmp $M/public /mnt/copy/public

noise /mnt/copy/large 8M; physics fs snapshot create copy full; rm /mnt/copy/large; umount /mnt/copy
within 30 physics fs update copy --capacity 1MiB
refused 'capacity 10' physics fs snapshot restore copy full --yes
refused 'capacity 10' physics fs clone copy@full second
physics fs update copy --capacity 10MiB; physics fs snapshot restore copy full --yes
fb credential create viewer --role node; fb fs group create all; fb fs group access add all --credential viewer
fb fs create narrow --group all; fb fs access add narrow --credential viewer --ro
fb fs snapshot create narrow one; fb fs clone narrow@one clone
KEY=$T/viewer.key mount_fs clone /mnt/clone; refused Read-only touch /mnt/clone/file
physics fs snapshot delete copy full; physics fs delete copy --yes
"#,
    );
}

#[test]
fn a_restore_keeps_the_quotas_of_removed_directories_and_newer_ones() {
    let at = start();
    at.lab.expect_logged(provoked::ENDED_SESSIONS);
    run(
        &at,
        r#"
limit() { fb fs quota set demo --path /$1 --hard-limit 4MiB; }
noise $M/removed/file 3M; noise $M/newer/file 3M; limit removed
fb fs snapshot create demo monday
limit newer; mkdir $M/unsaved; limit unsaved; rm -r $M/removed $M/unsaved; umount $M
within 30 says '^2$' field 'len(j)' fs quota list demo
fb fs snapshot restore demo monday --yes; mount_fs demo $M
for dir in removed newer; do refused 'quota exceeded' noise $M/$dir/more 8M; done
"#,
    );
}

#[test]
fn after_a_rewrap_the_old_master_key_can_go() {
    let mut at = Mounted::start(1, &ClusterSettings { encrypt: true, ..small() }).unwrap();
    let install = |host: usize, file: &str| {
        run_on(
            &at.cluster,
            &at.cluster.hosts()[host],
            &format!("install -m 600 $T/{file} {MASTER_KEY}.new; mv {MASTER_KEY}.new {MASTER_KEY}"),
        )
    };
    run(&at, &format!("cd $T; umask 077; cp {MASTER_KEY} old; forebay cluster keygen new; cat new old >both"));
    run(
        &at,
        r#"attach; noise $M/file 100K; for name in one two; do
        fb fs snapshot create demo $name; field 'j["locator"]' fs snapshot upload demo $name >$T/$name; done"#,
    );
    for missed in 0..3 {
        for host in 0..3 {
            install(host, if host == missed { "old" } else { "both" });
        }
        run(&at, "refused 'every host must have the master key' fb fs rewrap");
    }
    install(2, "both");
    run(
        &at,
        r#"
cd $T; needs() { test "$(field '*(it["key"] for it in j)' fs keys --master-key both)" = "$*"; }
needs 2 2 2; fb fs rewrap
needs 1 2 2; fb fs snapshot upload demo one
needs 1 1 2
# Hosts learn of the new wrapping with a heartbeat, which no command shows. One that sends none for this long is down.
sleep 3
"#,
    );
    (0..3).for_each(|host| drop(install(host, "new")));
    at.lab.expect_logged(&["the scrub has found damage"]);
    run(
        &at,
        r#"
cd $T; has_alert() { { fb alerts || true; } | grep upload-needs-old-key; }
fb scrub; has_alert; forebay snapshot rewrap $(<two) --master-key both; fb scrub; if has_alert; then false; fi
test "$(field '*(it["key"] for it in j)' fs keys --master-key both)" = '1 1 1'
forebay snapshot extract $(<two) restored --master-key new; cmp $M/file restored/file
first=$(sed s,file://,, one); second=$(sed s,file://,, two); repository=${first%/uploads/*}
mv $repository $repository.away; refused "$first: all files: its manifest is gone" fb scrub; mv $repository.away $repository
# Without receipts, the uploads are as an earlier release has left them.
rm ${repository/\/snapshots/}/receipts/*; fb scrub
rm $second; refused "$second: all files: its manifest is gone" fb scrub; { fb alerts || true; } | grep upload-damaged
fb snapshot delete $(<two) --master-key both; fb scrub
rm $first; refused 'every manifest is gone' fb scrub
fb snapshot delete $(<one); fb scrub
"#,
    );
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.cluster.kill(&["s3"]).unwrap();
    at.cluster.wait_down(&["s3"], Duration::from_secs(60)).unwrap();
    run(&at, "refused 'down .s3. may need an earlier master key' fb fs keys --master-key $T/both");
    run(&at, "refused 's3.*--force' fb fs rewrap; says 'missed it.*s3' fb fs rewrap --force");
}

#[test]
fn an_upload_that_outlasts_a_rewrap_needs_only_the_new_key() {
    let at = Mounted::start(1, &ClusterSettings { encrypt: true, ..small() }).unwrap();
    let on_hosts = |script: &str| at.cluster.hosts().iter().for_each(|host| drop(run_on(&at.cluster, host, script)));
    let install =
        |file| on_hosts(&format!("install -m 600 $T/{file} {MASTER_KEY}.new; mv {MASTER_KEY}.new {MASTER_KEY}"));
    run(&at, &format!("cd $T; umask 077; forebay cluster keygen new; cat new {MASTER_KEY} >both"));
    run(
        &at,
        r#"attach; noise $M/file 100K; fb fs snapshot create demo one
        locator=$(field 'j["locator"]' fs snapshot upload demo one); fb snapshot delete $locator
        echo $locator >$T/locator; path=${locator#file://}; echo ${path%/uploads/*}/objects >$T/objects; mkdir -p $(<$T/objects)"#,
    );
    // The store is full, so the upload waits.
    on_hosts("mount -t tmpfs -o size=4k full $(<$T/objects); echo >$(<$T/objects)/filler");
    run(
        &at,
        "forebay --hosts $HOSTS --key $KEY fs snapshot upload demo one &>/dev/null &
        within 30 says unfinished forebay snapshot list $(<$T/locator); kill $!",
    );
    install("both");
    run(&at, "fb fs rewrap; refused 'until it is finished' fb fs keys --master-key $T/both");
    on_hosts("umount -l $(<$T/objects)");
    run(
        &at,
        r#"cd $T; within 90 fb fs keys --master-key both
        test "$(field '*(it["key"] for it in j)' fs keys --tier cold --master-key both)" = '1 1'
        refused 'tier.*warm' fb fs keys --tier warm --master-key both
        forebay snapshot extract $(<locator) restored --master-key new; cmp $M/file restored/file"#,
    );
}

#[test]
fn a_killed_creation_leaves_no_filesystem_without_its_capacity() {
    let script = r#"
for n in {10..90..4} {100..990..100} 30000; do
    timeout -s KILL ${n}e-3 forebay --hosts $HOSTS --key $KEY fs create new --capacity 64MiB || true
    if says new fb fs list; then break; fi
done
has() { test "$(field 'j["capacity_bytes"]' fs show new)" = $1; }
within 30 has $((64 << 20))
fb fs update new --capacity none; has None
"#;
    run(&crate::scenario::start(), script);
}

#[test]
fn copies_are_neither_more_open_nor_as_damaged_as_their_source() {
    let at = Mounted::start(1, &ClusterSettings { encrypt: true, ..small() }).unwrap();
    at.lab.expect_logged(&["the scrub has found damage"]);
    run(
        &at,
        r#"
attach; install -d -m 700 $COLD/private $T/out; echo secret >$COLD/private/f
fb fs import demo file://$COLD/private/ /private; refused denied as_user bob cat $M/private/f
refused 'target is open' fb fs import demo file://$COLD/private/ /
upload() { fb fs snapshot create demo $1 >&2; field 'j["locator"]' fs snapshot upload demo $1; }
noise $M/file 1M; upload one
printf damage | dd of=$(find $COLD -type f -size +900k) bs=1 seek=5000 conv=notrunc; refused upload-damaged fb scrub
forebay snapshot extract $(upload two) $T/out; cmp $M/file $T/out/file; test $(stat -c %a $T/out) = 700
fb fs create empty --encrypt; refused 'another capacity' fb fs download empty $(upload three) --capacity 5MiB
fb fs keys; mount -t tmpfs bare $COLD; refused 'uploads are unknown' fb fs keys
fb s3 bucket add data demo/private; fb s3 key create --user alice --bucket data; fb s3 bucket remove data
says 'data \(removed\)' fb s3 key list
"#,
    );
}

#[test]
fn long_a_key_stays_while_an_absent_mount_needs_it() {
    let at = start();
    let change_keys = |script: &str| {
        run(&at, &format!("{script}; cp -a $KEY $T/keys"));
        for host in at.cluster.hosts() {
            run_on(&at.cluster, host, "cp -a $T/keys $KEY.new; mv $KEY.new $KEY");
        }
    };
    run(&at, "fb cluster key status | awk 'NR == 2 { print $2 }' >$T/old; pkill -STOP -x forebay-client");
    change_keys("fb cluster key add >$T/added");
    change_keys("within 60 fb cluster key promote $(awk '{ print $4; exit }' $T/added)");
    // The hosts close a silent mount's connections, and then only its session shows that it may return.
    run(&at, "sleep 70; refused $(hostname) fb cluster key retire $(<$T/old); pkill -CONT -x forebay-client");
    change_keys("within 120 fb cluster key retire $(<$T/old)");
    run(&at, "mkdir $M/new; sync $M");
}
