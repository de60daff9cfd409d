//! The temporary files of killed hosts do not stay among the results in a directory tier.

use forebay_tests::logs::provoked;
use forebay_tests::{Mounted, User};

use crate::scenario::{run, run_on, start};

const HOSTS: [&str; 3] = ["s1", "s2", "s3"];

/// Kills all hosts in the middle of an export of `/out`. Its files are holes, which take minutes to write as zeros.
fn killed_in_an_export() -> Mounted {
    let mut at = start();
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    run(
        &at,
        r#"
attach
mkdir -p $M/out/deep; truncate -s 100G $M/out/{a,deep/b}
mkdir $COLD/out; fb fs export demo /out file://$COLD/out/ >&2 &
has_begun() { test "$(find $COLD/out -name '.forebay-part.*' -size +1M | wc -l)" = 2; }
within 60 has_begun
pkill -KILL -x forebay
"#,
    );
    at.cluster.kill(&HOSTS).unwrap();
    at
}

const SHRINK: &str = "for file in a deep/b; do noise $M/out/$file 600K; done";

#[test]
fn a_repeated_export_removes_its_own_temporary_files_and_no_others() {
    let mut at = killed_in_an_export();
    at.cluster.restart(&HOSTS).unwrap();
    run(&at, SHRINK);
    run(
        &at,
        r#"
partial() { find $COLD/out -name '.forebay-part.*' | wc -l; }
noise $M/other 1K; fb fs export demo /other file://$COLD/out/deep/
test $(partial) = 2
rm $COLD/out/deep/{other,_*}
fb fs export demo /out file://$COLD/out/
test $(partial) = 0
diff -r -x '_*' $M/out $COLD/out
test $(stat -c %Y $COLD/out/deep) = $(stat -c %Y $M/out/deep)
"#,
    );
}

#[test]
fn a_repeated_export_needs_no_space_for_the_files_that_it_has_delivered() {
    let at = start();
    run(&at, "attach; mkdir $COLD/out $M/out");
    for host in HOSTS {
        run_on(&at.cluster, &at.lab.node(host), "mount -t tmpfs -o size=1M small $COLD/out");
        let copy = "head -c 600K /dev/zero | tr '\\0' x >$COLD/out/a";
        run_on(&at.cluster, &at.lab.node(host), copy);
    }
    run(
        &at,
        "head -c 600K /dev/zero | tr '\\0' x >$M/out/a; says '0 B moved' fb fs export demo /out file://$COLD/out/",
    );
}

#[test]
fn temporary_files_that_fill_the_tier_do_not_block_the_repeated_export() {
    let mut at = killed_in_an_export();
    at.cluster.restart(&HOSTS).unwrap();
    run(&at, SHRINK);
    // Each host has its own mounts, so each gets a filesystem that the temporary file fills.
    let fill = "cd $COLD/out/deep; name=$(echo .forebay-part.*); mount -t tmpfs -o size=1M small $PWD; \
        head -c 1M /dev/zero >$COLD/out/deep/$name";
    for host in HOSTS {
        at.lab.node(host).shell(&User::root(), &format!("COLD={}; {fill}", forebay_tests::paths::COLD)).unwrap();
    }
    run(&at, "fb fs export demo /out file://$COLD/out/");
    let holds_the_copy = |host: &str| {
        let list = format!("cd {}/out/deep; stat -c '%n %s' $(ls -A)", forebay_tests::paths::COLD);
        at.lab.node(host).shell(&User::root(), &list).unwrap().trim() == "b 614400"
    };
    assert_eq!(HOSTS.into_iter().filter(|host| holds_the_copy(host)).count(), 1);
}
