//! Forebay's own state is neither copied by root's tools nor rolled back by a restore.

use forebay_tests::logs::provoked;

use crate::scenario::{run, start};

/// The files differ in how often their mode was set, so that some copy has its original's version.
#[test]
fn copies_of_edited_imports_keep_their_edits_after_eviction() {
    run(
        &start(),
        r#"
attach
for n in {0..11}; do noise $COLD/source/f$n 100K; done
cp -r $COLD/source $T/want
fb fs import demo file://$COLD/source/ /data
for n in {0..11}; do for ((i = 0; i < n; i++)); do chmod $((640 + i % 2 * 4)) $M/data/f$n; sync $M/data/f$n; done; done
fb fs recall demo /data
for file in $M/data/* $T/want/*; do echo edited | dd of=$file conv=notrunc,fsync status=none; done
cp -a $M/data $M/copy
mkdir $M/untarred
tar --xattrs --xattrs-include='*' -C $M/data -c . | tar --xattrs --xattrs-include='*' -C $M/untarred -x
origin=$(getfattr --absolute-names -e hex -n trusted.forebay.origin $M/data/f0 | sed -n 's/.*=//p')
refused 'not supported' setfattr -n trusted.forebay.origin -v $origin $M/copy/f0
refused 'not supported' setfattr -x trusted.forebay.origin $M/data/f0
test -z "$(getfattr -R -m - $M/data $M/copy $M/untarred $M)"
remount
fb fs evict demo /
remount
for dir in data copy untarred; do diff -r $T/want $M/$dir; done
"#,
    );
}

#[test]
fn restore_keeps_the_policy_and_holds_and_a_clone_has_neither() {
    let at = start();
    at.lab.expect_logged(provoked::ENDED_SESSIONS);
    run(
        &at,
        r#"
attach
policy() { field 'j and j["move_after_s"]' fs tier policy show ${1:-demo}; }
noise $M/held/file 100K
fb fs snapshot create demo without
fb fs tier policy set demo --move-after 1h
setfattr -n trusted.forebay.hold.admin -v 1 $M/held
fb fs snapshot create demo with
fb fs clone demo@with twin
test $(policy twin) = None
attach twin
fb fs evict twin /held
umount $M
within 20 fb fs snapshot restore demo without --yes
test $(policy) = 3600
refused admin fb fs evict demo /held
fb fs tier policy clear demo
mount_fs demo $M
setfattr -x trusted.forebay.hold.admin $M/held
umount $M
within 20 fb fs snapshot restore demo with --yes
test $(policy) = None
fb fs evict demo /held
"#,
    );
}

/// The directories grow past each host's threshold in turn, while every host still has another one.
#[test]
fn hosts_with_different_split_thresholds_keep_equal_replicas() {
    let mut at = start();
    for (host, args) in [("s1", &["--split-above=24"]), ("s2", &["--split-above=34"]), ("s3", &["--split-above=1000"])]
    {
        at.cluster.restart_with(host, args).unwrap();
    }
    run(
        &at,
        r#"
fill() { for d in d{0..7}; do mkdir -p $1/$d; for n in $2; do echo "$d $n" >$1/$d/f$n; done; done; }
for names in "$(seq 30)" "$(seq 31 40)"; do fill $T/want "$names"; fill $M/tree "$names"; remount; sleep 2; done
"#,
    );
    at.check_sound().unwrap();
    for host in ["s1", "s2", "s3"] {
        at.cluster.kill(&[host]).unwrap();
        run(&at, "remount; diff -r $T/want $M/tree; fb fsck demo");
        at.cluster.restart(&[host]).unwrap();
    }
}

/// The file is recalled in several parts at once, after which the mover writes its origin record again.
#[test]
fn recall_and_eviction_keep_the_change_time() {
    run(
        &start(),
        r#"
attach; noise $COLD/source/f 20M
fb fs import demo file://$COLD/source/ /data
changed=$(stat -c %z $M/data/f)
tar -C $M/data -c f | tar -xO | cmp - $COLD/source/f
for command in evict recall evict; do fb fs $command demo /data; test "$(stat -c %z $M/data/f)" = "$changed"; done
"#,
    );
}
