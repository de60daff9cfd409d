//! No command destroys an object that a file, snapshot, clone or downloaded filesystem needs, and a loss is noticed.

use forebay_tests::User;
use nix::sys::signal::Signal;

use crate::scenario::{run, start};

#[test]
fn export_over_the_source_keeps_files_snapshots_and_clones_readable() {
    run(
        &start(),
        r#"
attach
for name in a b model; do noise $T/old/$name 100K; done
cp -r $T/old $COLD/project
chown -R alice:alice $COLD/project
fb fs import demo file://$COLD/project/ /project
fb fs import demo file://$COLD/project/ /second
fb fs snapshot create demo before
fb fs clone demo@before twin
cp -r $T/old $T/new
for round in 1 2; do
    noise $T/new/model 120K
    noise $T/new/result 10K
    cp $T/new/{model,result} $M/project/
    fb fs export demo /project file://$COLD/project/ --conflict overwrite
    fb fs tier collect demo
done
remount
mount_fs twin /mnt/twin
for name in a b model result; do cmp $T/new/$name $COLD/project/$name; done
diff -r $T/new $M/project
for dir in $M/.snapshots/before/project $M/second /mnt/twin/project; do diff -r $T/old $dir; done
fb scrub
umount /mnt/twin
within 20 fb fs delete twin --yes
fb fs snapshot delete demo before
rm -r $M/second
is_collected() { fb fs tier collect demo; test -z "$(find $COLD/.forebay-evicted -type f -size +64k)"; }
within 120 is_collected
"#,
    );
}

#[test]
fn export_through_another_path_to_the_same_directory_saves_imported_data() {
    run(
        &start(),
        r#"
for name in same above below; do noise $T/old/$name 100K; done
mkdir -p $COLD/tier
cp -r $T/old $COLD/tier/project
fb fs tier attach demo cold file://$COLD/tier
fb fs import demo file://$COLD/tier/project/ /project
fb fs create other
mount_fs other /mnt/other
for place in same:tier:project/ above::tier/project/ below:tier/project:; do
    IFS=: read -r name root prefix <<<$place
    ln -s $COLD/$root $T/$name
    fb fs tier attach other $name file://$T/$name
    noise /mnt/other/$name/$name 1K
    fb fs export other /$name file://$T/$name/$prefix --conflict overwrite
    cmp /mnt/other/$name/$name $COLD/tier/project/$name
done
diff -r $T/old $M/project
"#,
    );
}

#[test]
fn upload_stays_while_a_downloaded_filesystem_needs_it() {
    run(
        &start(),
        r#"
attach
for n in 1 2 3 4; do noise $T/want/f$n 200K; done
cp -r $T/want $M/data
fb fs snapshot create demo monday
locator=$(fb fs snapshot upload demo monday)
fb fs download burst $locator
refused burst fb snapshot delete $locator
mount_fs burst /mnt/burst
diff -r $T/want /mnt/burst/data
umount /mnt/burst
within 20 fb fs delete burst --yes
fb fs download second $locator
fb fs recall second /
fb fs tier collect second
test -z "$(find $COLD -path '*/downloads/*' -type f)"
fb fs tier detach second download
fb snapshot delete $locator
fb fs tier detach demo cold
test -z "$(ls -A $COLD)" || fail "left: $(find $COLD)"
"#,
    );
}

/// A download with read-only credentials leaves no claim, so only the cluster knows that it needs the upload.
#[test]
fn upload_stays_while_a_running_cluster_cannot_be_asked() {
    let mut at = start();
    run(
        &at,
        r#"
attach
noise $M/file 200K
fb fs snapshot create demo monday
fb fs snapshot upload demo monday >$T/locator
fb fs download burst $(<$T/locator)
find $COLD -path '*/downloads/*' -type f -print -delete | grep .
refused burst fb snapshot delete $(<$T/locator)
refused 'not deleted.*typo.key' forebay --hosts $HOSTS --key $T/typo.key snapshot delete $(<$T/locator)
refused 'not deleted.*typo.toml' env -u FOREBAY_HOSTS forebay --site $T/typo.toml snapshot delete $(<$T/locator)
refused 'not deleted.*typo.toml' env -u FOREBAY_HOSTS FOREBAY_SITE=$T/typo.toml forebay snapshot delete $(<$T/locator)
fb fs snapshot create demo tuesday; unused=$(fb fs snapshot upload demo tuesday)
fb credential init demo --dir $T
refused 'a credential may not see every filesystem' forebay --hosts $HOSTS --key $T/stager.key snapshot delete $unused
fb snapshot delete $unused
umount $M
"#,
    );
    let hosts = at.cluster.names();
    hosts.iter().for_each(|host| at.cluster.daemon(host).signal(Signal::SIGSTOP).unwrap());
    run(&at, "refused 'not deleted' fb snapshot delete $(<$T/locator)");
    at.cluster.kill(&hosts.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
    run(
        &at,
        r#"
refused 'no host .* accepts a connection' fb snapshot delete $(<$T/locator)
says 'deleted the upload' fb snapshot delete $(<$T/locator) --force
"#,
    );
}

/// Each of the two older snapshots is uploaded after one that lacks the file, so each has a pack with its data.
#[test]
fn upload_can_go_while_a_downloaded_filesystem_needs_an_equal_pack_of_another() {
    run(
        &start(),
        r#"
attach
noise $T/want 1M; cp $T/want $M/file; sync $M/file
fb fs snapshot create demo first; fb fs snapshot create demo second
rm $M/file; forebay local sync; fb fs snapshot create demo empty
fb fs snapshot upload demo empty
first=$(fb fs snapshot upload demo first); second=$(fb fs snapshot upload demo second)
packs() { find $COLD -path '*/objects/*' -size +100k | wc -l; }
test $(packs) = 2
fb fs download burst $first
fb snapshot delete $second
test $(packs) = 1
refused burst fb snapshot delete $first
mount_fs burst /mnt/burst
cmp $T/want /mnt/burst/file
"#,
    );
}

#[test]
fn detach_leaves_nothing_in_the_tier() {
    run(
        &start(),
        r#"
attach
for n in 1 2 3; do noise $M/f$n 5M; done
fb fs evict demo /
fb fs recall demo /
# As a host leaves it that is killed during an eviction.
touch $(ls -d $COLD/.forebay-evicted/*/?? | tail -n 1)/.forebay-part.0123456789abcdef
fb fs tier detach demo cold
test -z "$(ls -A $COLD)" || fail "left: $(find $COLD)"
"#,
    );
}

#[test]
fn a_host_that_sees_a_copy_of_the_tier_stores_nothing_there() {
    let at = start();
    let on_s2 = |script: &str| drop(at.lab.node("s2").shell(&User::root(), script).unwrap());
    run(
        &at,
        "attach; cp -a $COLD $T/copy; for n in {1..9}; do noise $T/want/d$n/f 100K; done; cp -r $T/want $M/data; sync -f $M
        for n in 1 2 3; do fb fs evict demo /data/d$n; done",
    );
    on_s2("mount --bind /run/lab/shared/copy /run/lab/cold");
    run(
        &at,
        r#"
refused 'host s2 sees another copy' fb fs tier check demo cold
for n in {4..9}; do fb fs evict demo /data/d$n || true; done
test "$(find $T/copy -type f ! -name '*.id')" = ''
remount; diff -r $T/want $M/data
"#,
    );
    on_s2("umount /run/lab/cold");
    run(&at, "fb fs tier check demo cold; fb fs evict demo /data; remount; diff -r $T/want $M/data");
}

#[test]
fn bare_mount_point_is_not_taken_for_the_tier() {
    let mut at = start();
    let hosts = at.cluster.hosts().to_vec();
    let on_hosts = |script: &str| hosts.iter().for_each(|host| drop(host.shell(&User::root(), script).unwrap()));
    on_hosts("mkdir -p /run/lab/shared/server && mount --bind /run/lab/shared/server /run/lab/cold");
    run(
        &at,
        "attach; for n in 1 2 3; do noise $T/want/f$n 1M; done; cp -r $T/want $M/data; sync $M/data/*; fb fs evict demo /data/f1",
    );
    on_hosts("umount -l /run/lab/cold");
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        r#"
fb fs snapshot create demo monday
refused 'mount its filesystem' fb fs evict demo /data
refused 'mount its filesystem' fb fs snapshot upload demo monday
refused 'mount its filesystem' timeout 5 forebay --hosts $HOSTS --key $KEY fs export demo /data file://$COLD/out/
refused 'mount its filesystem' timeout 5 forebay --hosts $HOSTS --key $KEY fs import demo file://$COLD/ /imported
! says cold-data-lost fb scrub || fail "intact data counts as lost"
refused 'mount its filesystem' fb fs tier check demo cold
refused --force fb fs tier adopt demo cold
test -z "$(find $COLD -type f)"
"#,
    );
    on_hosts("mount --bind /run/lab/shared/server /run/lab/cold");
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(
        &at,
        "rm $T/server/.forebay-evicted/*/*.id; fb fs tier adopt demo cold; fb fs evict demo /data; remount; diff -r $T/want $M/data",
    );
}

#[test]
fn scrub_names_the_files_of_lost_objects_and_uploading_again_repairs() {
    let at = start();
    at.lab.expect_logged(&["cold", "upload", "missing"]);
    run(
        &at,
        r#"
attach
noise $T/want/kept 2M
cp $T/want/kept $M/
fb fs snapshot create demo monday
locator=$(fb fs snapshot upload demo monday)
fb scrub
find $COLD -type f -size +1M -delete
refused 'upload-damaged.*/kept' fb scrub
within 30 says upload-damaged fb alerts
fb fs snapshot upload demo monday
fb snapshot extract $locator $T/out
diff -r $T/want $T/out
fb scrub
has_no_alert() { ! says "$1" fb alerts; }
within 30 has_no_alert upload-damaged

noise $M/dir/evicted 1500K
fb fs evict demo /dir
object=$(find $COLD -type f -size +1400k -size -1600k)
printf x | dd of=$object bs=1 seek=700000 conv=notrunc status=none
printf y | dd of=$object bs=1 seek=700001 conv=notrunc status=none
refused /dir/evicted fb scrub
rm $object
refused /dir/evicted fb scrub --no-cold-reads
within 30 says cold-data-lost fb alerts
rm $M/dir/evicted

noise $COLD/source/a 100K
fb fs import demo file://$COLD/source/ /imported
mv $M/imported/a $M/reference-genome
rm $COLD/source/a
refused /reference-genome fb scrub
fb fs snapshot create demo tuesday
refused reference-genome fb fs snapshot upload demo tuesday
"#,
    );
}

#[test]
fn drive_list_shows_each_path() {
    run(&start(), "within 20 says /run/lab/disk/drive0 fb cluster drive list");
}
