//! Encryption at rest: where clear text can be found, and what a wrong or missing key does.

use forebay_tests::cluster::MASTER_KEY;
use forebay_tests::logs::provoked;
use forebay_tests::{Cluster, script};

use super::*;

/// `fill DIRECTORY WORD` writes files whose lines are the word, and `check` compares them.
const FILES: &str = r#"
text() { { yes "marker-$1-text" || true; } | head -c $2; }
fill() { for size in 100 8K 10M; do text $2 $size >$1/$size; done; sync -f $1; }
check() { for size in 100 8K 10M; do text $2 $size | cmp - $1/$size; done; }
has_alert() { says key-unavailable fb alerts; }
has_no_alert() { ! has_alert; }
"#;

#[track_caller]
pub fn run(at: &Mounted, text: &str) -> String {
    let said = script::run(&at.cluster, at.client(0), &format!("{FILES}{text}"), 3 * SOON);
    said.unwrap_or_else(|error| panic!("{error}"))
}

pub fn start_encrypted(hosts: u32) -> Mounted {
    let (code, usual) = ("2+1".into(), ClusterSettings::default());
    let at = Mounted::start(1, &ClusterSettings { code, hosts, shards: 2, drive_mib: 256, encrypt: true, ..usual });
    at.inspect(|at| at.lab.expect_logged(&["cannot unwrap the key of an encrypted filesystem"])).unwrap()
}

pub fn install_master_key(at: &Mounted, text: &str) {
    at.cluster.hosts().iter().for_each(|host| Cluster::install_secret(host, MASTER_KEY, text).unwrap());
}

/// Whether the text is in a file at or below a path of any of the nodes.
fn is_in(nodes: &[Node], path: &str, text: &str) -> bool {
    let search = format!("test -e {path}; grep -rqsF -D skip {text} {path} && echo found || true");
    nodes.iter().any(|node| !shell(node, &search).is_empty())
}

#[test]
fn no_copy_of_encrypted_data_has_clear_text() {
    let at = start_encrypted(3);
    let (hosts, disk, cold) = (at.cluster.hosts(), paths::DISK, paths::COLD);
    run(
        &at,
        "umount $M; fb fs create plain; fb fs update demo --compression none; fb fs update plain --compression none",
    );
    for (fs, is_clear) in [("plain", true), ("demo", false)] {
        run(
            &at,
            &format!(
                r#"
mkdir $COLD/{fs} {disk}/cache-{fs}; fb fs tier attach {fs} cold file://$COLD/{fs}
mount_fs {fs} $M; mkdir $M/name-of-{fs}; fill $M/name-of-{fs} {fs}; umount $M
mount -t forebay $HOSTS/{fs} $M -o key=$KEY,log=/dev/null,cache={disk}/cache-{fs},cache_size=64MiB,read_around=0
is_cached() {{
    dd if=$M/name-of-{fs}/10M iflag=nocache count=0 status=none; check $M/name-of-{fs} {fs} || fail 'wrong data'
    test $(field 'j["read_cache"]["hit_bytes"]' local status) -gt 8000000
}}
within 60 is_cached
# The cache is a file without a name.
cat $(find /proc/$(pgrep -nx mount.forebay\|forebay-client)/fd -lname '*/cache-{fs}/*') >{disk}/cache-{fs}/copy
umount $M
fb fs snapshot create {fs} first; fb fs snapshot upload {fs} first >$T/locator"#
            ),
        );
        let marker = format!("marker-{fs}-text");
        assert_eq!(is_in(hosts, &format!("{disk}/drive0"), &marker), is_clear, "the drives of {fs}");
        assert_eq!(is_in(hosts, DIR, &marker), is_clear, "the metadata of {fs}");
        assert_eq!(is_in(&at.clients, &format!("{disk}/cache-{fs}"), &marker), is_clear, "the cache of {fs}");
        let uploads = format!("{cold}/{fs}/.forebay-evicted/snapshots");
        assert_eq!(is_in(&at.clients, &uploads, &marker), is_clear, "the upload of {fs}");
        assert!(is_clear || !is_in(&at.clients, &uploads, "name-of"), "the names in the upload");
        run(&at, &format!("mv {uploads} $T/aside; fb fs evict {fs} /"));
        assert_eq!(is_in(&at.clients, &format!("{cold}/{fs}"), &marker), is_clear, "the evicted objects of {fs}");
        run(&at, &format!("mv $T/aside {uploads}"));
    }
    run(
        &at,
        r#"
locator=$(<$T/locator)
test $(field 'j["encrypted"]' fs show demo) = True
fb fs create empty; refused 'exists with another' fb fs download empty $locator --encrypt
refused ' --encrypt' fb fs download empty $locator
fb fs download copy $locator; fb fs clone demo@first clone
for fs in demo copy clone; do mount_fs $fs $M; check $M/name-of-demo demo; fill $M demo; umount $M; fb fsck $fs; done
fb snapshot extract $locator $T/extracted; check $T/extracted/name-of-demo demo
fb cluster keygen $T/wrong.key
refused 'none of its keys fits' fb snapshot extract $locator $T/other --master-key $T/wrong.key
refused 'does not exist' fb snapshot extract $locator $T/other --master-key $T/absent.key
refused 'encrypted' mount -t forebay $HOSTS/demo $M -o key=$KEY,log=/dev/null,cache=/run/lab/disk/cache-demo,passthrough=64MiB
"#,
    );
    assert!(!is_in(hosts, disk, "marker-demo-text"));
    let master = shell(&hosts[0], &format!("grep -xE '[0-9a-f]{{64}}' {MASTER_KEY}"));
    assert!(!is_in(hosts, DIR, master.trim()) && !is_in(hosts, paths::LOG, master.trim()));
}

#[test]
fn hosts_rebuild_without_the_master_key_and_serve_nothing_with_a_wrong_one() {
    let mut at = start_encrypted(4);
    run(&at, "attach; fill $M demo; mkdir $M/cold; fill $M/cold demo; fb fs evict demo /cold; umount $M");
    let old = shell(at.client(0), &format!("cat {MASTER_KEY}"));
    let new = run(&at, "fb cluster keygen $T/new.key >&2; cat $T/new.key");

    install_master_key(&at, &new);
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.cluster.restart(&["s1", "s2", "s3", "s4"]).unwrap();
    run(
        &at,
        "within 60 has_alert; refused 'none of its keys fits' mount_fs demo $M; refused 'old wrapping' fb fs rewrap",
    );
    run(&at, "fb cluster host drain s4; within 200 fb cluster host remove s4");
    let scrub = run(&at, "fb scrub 2>&1 || true");
    assert!(scrub.contains("skipped: cold data") && at.corrupt_chunks().unwrap() == 0, "{scrub}");
    run(&at, "is_whole() { test $(field 'j[\"redundancy\"][\"whole\"]' status) = True; }; within 60 is_whole");

    // As a Windows editor saves it.
    let both = format!("\u{feff}{new}{}", old.to_uppercase()).replace('\n', "\r\n");
    install_master_key(&at, &both);
    run(&at, "within 60 has_no_alert; mount_fs demo $M; check $M demo; umount $M; fb fs rewrap");

    install_master_key(&at, &new);
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    run(&at, "mount_fs demo $M; check $M demo; check $M/cold demo; has_no_alert");
}
