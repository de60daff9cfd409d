//! Deduplication on real mounts. The scripts count the chunk bytes that the hosts receive, and compare every byte on
//! another mount.

use std::time::Duration;

use forebay_tests::logs::provoked;
use forebay_tests::{ClusterSettings, Mounted, script, wait};

const SOON: Duration = Duration::from_secs(300);

/// `sends MOST COMMAND...` and `sends_all COMMAND...` compare what a command sends with `$T/whole`, which `first` records.
const COUNT: &str = r#"
sent() { field 'j["total"]["chunk_written_bytes"]' stats; }
measure() { local before; before=$(sent); "$@"; forebay local sync >/dev/null; echo $(($(sent) - before)); }
hints() { field 'j["indexed_blocks"]' fs show demo; }
has_hints() { test "$(hints)" -ge $1; }
first() { measure "${@:2}" >$T/whole; within 60 has_hints $1; }
percent() { echo $(($(measure "$@") * 100 / $(cat $T/whole))); }
sends() { local got; got=$(percent "${@:2}"); test $got -lt $1 || fail "${*:2} has sent $got %"; }
sends_all() { local got; got=$(percent "$@"); test $got -ge 95 || fail "$* has sent only $got %"; }
# dd does not share extents, as cp may.
put() { dd if=$1 of=$2 bs=${3:-1M} iflag=fullblock conv=fsync status=none; }
shard() { echo $(($(stat -c %i $1) % 1024)); }
"#;

fn start(settings: &ClusterSettings, mode: &str) -> Mounted {
    let at = Mounted::start(2, settings).unwrap();
    switch(&at, mode);
    at
}

/// A new mount has the setting at once.
fn switch(at: &Mounted, mode: &str) {
    at.cluster.ask(&["fs", "update", "demo", "--dedup", mode]).unwrap();
    remount(at);
}

fn remount(at: &Mounted) {
    for node in [at.client(0), at.client(1)] {
        at.cluster.unmount(node).and_then(|()| at.cluster.mount(node)).unwrap();
    }
}

#[track_caller]
fn run(at: &Mounted, place: usize, text: &str) -> String {
    script::run(&at.cluster, at.client(place), &format!("{COUNT}{text}"), SOON)
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Writes 256 MiB into `a`, and copies of it on the other node into `b`, which is in another shard.
fn copy_large_file(at: &Mounted) {
    run(at, 0, "noise $T/data 256M; mkdir $M/a; first 256 put $T/data $M/a/f");
    run(
        at,
        1,
        r#"
for n in $(seq 100); do mkdir $M/b$n; test $(shard $M/b$n) = $(shard $M/a) || break; done; mv $M/b$n $M/b
sends 2 put $T/data $M/b/f; sends 2 put $T/data $M/b/odd 47008"#,
    );
    run(at, 0, "cmp $T/data $M/b/f; cmp $T/data $M/b/odd");
}

#[test]
fn a_second_copy_of_an_encrypted_file_is_not_sent() {
    copy_large_file(&start(&ClusterSettings { encrypt: true, ..ClusterSettings::small() }, "user"));
}

#[test]
fn a_second_copy_is_not_sent_and_survives_the_original_and_two_hosts() {
    let mut at = start(&ClusterSettings { shards: 4, drive_mib: 512, ..ClusterSettings::default() }, "filesystem");
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    copy_large_file(&at);
    let all = ["s1", "s2", "s3", "s4", "s5", "s6"];
    at.cluster.kill(&all).and_then(|()| at.cluster.restart(&all)).unwrap();
    wait::until_true("the cluster is whole", SOON, || {
        at.cluster
            .ask(&["status"])
            .is_ok_and(|status| status["redundancy"]["whole"] == true && status["redundancy"]["metadata_whole"] == true)
    })
    .unwrap();
    remount(&at);
    run(
        &at,
        1,
        r#"
sends 2 put $T/data $M/b/restarted
cp $T/data $T/changed; for block in $(seq 3 10 255); do printf changed | dd of=$T/changed bs=1 seek=$((block << 20 | 999)) conv=notrunc status=none; done
sends 12 put $T/changed $M/b/changed
has_saved() { test $(field 'j[0]["deduplicated_bytes"] >> 20' fs list) -ge $((3 * 252 + 226)); }; within 60 has_saved
says 'demo .* filesystem +9[0-9.]+ MiB' fb fs list
rm $M/a/f"#,
    );
    at.cluster.kill(&all[4..]).unwrap();
    run(&at, 0, "cmp $T/data $M/b/restarted; cmp $T/changed $M/b/changed");
    at.cluster.restart(&all[4..]).unwrap();
    // The mounts stay, so a pin or a loan that is left would keep chunks.
    run(
        &at,
        0,
        r#"
rm -r $M/b; sync $M; is_empty() { test "$(field 'sum(host["chunks"] for host in j["hosts"])' status) $(hints)" = '0 0'; }
within 200 is_empty; fb fsck demo"#,
    );
}

#[test]
fn long_a_second_unpacking_is_not_sent_and_another_users_only_if_the_scope_allows() {
    let at = start(&ClusterSettings::small(), "user");
    let unpack = r#"
unpack() { install -d -o $1 $M/$2; setpriv --reuid $1 --regid $(id -g $1) --clear-groups tar -C $M/$2 -xf $T/tree.tar; }
facts() { cd $M/$1; find . -type f -printf '%p %s %T@\n' | sort; cat */* | cksum; }
"#;
    let run = |place, text: &str| run(&at, place, &format!("{unpack}{text}"));
    run(
        0,
        r#"
for dir in $(seq 20); do mkdir -p /tmp/tree/$dir; head -c 10000K /dev/urandom | split -b 100K - /tmp/tree/$dir/; done
tar -C /tmp/tree --mtime @1600000000 -cf $T/tree.tar .; rm -r /tmp/tree; chmod 644 $T/tree.tar; first 2000 unpack alice first"#,
    );
    run(1, "sends 5 unpack alice second; sends_all unpack bob third");
    run(0, "diff <(facts first) <(facts second); test $(stat -c %Y $M/second/1/aa) = 1600000000; rm -r $M/third");
    switch(&at, "filesystem");
    run(0, "first 3900 unpack alice fourth");
    run(1, "sends 5 unpack bob fifth");
    run(0, "rm -r $M/fourth; diff <(facts first) <(facts fifth); fb fsck demo");
}
