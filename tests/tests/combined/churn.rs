//! Half an hour of the same work leaves the daemons and the drives where its first five minutes have left them.

use std::time::{Duration, Instant};

use forebay_tests::{Mounted, wait};

use crate::scenario::{run, start};

/// Files of all sizes come and go, with snapshots, evictions, locks, and a second mount.
const ROUND: &str = r#"
mount_fs demo /mnt/b; mkdir -p $M/round/{small,tree/{1..20}}
for n in {1..300}; do head -c $((n * 200)) /dev/urandom >$M/round/small/$n; done
for n in {1..4}; do noise $M/round/large$n 6M; flock /mnt/b/round/large$n true; done
fb fs snapshot create demo round
for n in {1..300..3}; do mv $M/round/small/$n $M/round/tree/$((n % 20 + 1))/; done
for n in {1..40}; do dd if=/dev/urandom of=$M/kept/$((n % 4)) bs=64K seek=$n count=1 conv=notrunc,fsync status=none; done
diff -r $M/round /mnt/b/round; fb fs evict demo /round; fb fs recall demo /round; diff -r $M/round /mnt/b/round
fb fs snapshot delete demo round; rm -r /mnt/b/round; umount /mnt/b; fb status
"#;

/// Each measure, and by how much it may grow: a percentage and an amount. The stores compact in steps of many MiB.
const MEASURES: [(&str, u64, u64); 4] = [
    ("KiB of memory", 25, 32 << 10),
    ("descriptors", 0, 16),
    ("KiB of metadata", 50, 192 << 10),
    ("KiB of chunks", 0, 8 << 10),
];

/// Prints the first two measures of a process.
const OF_PROCESS: &str = "awk '/^RssAnon/ { print $2 }' /proc/$pid/status; ls /proc/$pid/fd | wc -l";

/// The measures of the client and of each host, once the removed data is erased.
fn measure(at: &Mounted) -> Vec<Vec<u64>> {
    let chunk_kib = |at: &Mounted| {
        let drives = at.cluster.ask(&["cluster", "drive", "list"]).unwrap();
        Vec::from_iter(drives.as_array().unwrap().iter().map(|drive| drive["live_bytes"].as_u64().unwrap() >> 10))
    };
    let is_erased = || chunk_kib(at).iter().all(|kib| *kib < 16 << 10);
    wait::until_true("only the kept files are on the drives", Duration::from_secs(180), is_erased).unwrap();
    let numbers = |said: String| Vec::from_iter(said.lines().map(|line| line.parse::<u64>().unwrap()));
    let mut all = vec![numbers(run(at, &format!("pid=$(field \"j['pid']\" local status); {OF_PROCESS}")))];
    for (host, chunk_kib) in at.cluster.hosts().iter().zip(chunk_kib(at)) {
        let dir = format!("{}/meta", forebay_tests::cluster::DIR);
        let script = format!("pid=$(pgrep -ox forebayd); {OF_PROCESS}; du -sk --apparent-size {dir} | cut -f1");
        all.push([numbers(host.shell(&forebay_tests::User::root(), &script).unwrap()), vec![chunk_kib]].concat());
    }
    all
}

/// `FOREBAY_CHURN_SECONDS` sets another time.
#[test]
fn long_churn_leaves_memory_descriptors_metadata_and_space_level() {
    let seconds = std::env::var("FOREBAY_CHURN_SECONDS").map_or(1800, |text| text.parse().unwrap());
    let at = start();
    run(&at, "attach; for n in {0..3}; do noise $M/kept/$n 3M; done");
    let churn_for = |seconds| {
        let began = Instant::now();
        while began.elapsed().as_secs() < seconds {
            run(&at, ROUND);
        }
        measure(&at)
    };
    let (early, late) = (churn_for(seconds / 6), churn_for(seconds - seconds / 6));
    println!("the client and the hosts had {early:?}, and then {late:?}");
    for (early, late) in early.iter().zip(&late) {
        for ((what, percent, more), (early, late)) in MEASURES.iter().zip(early.iter().zip(late)) {
            assert!(*late <= early + early * percent / 100 + more, "{early} {what} have grown to {late}");
        }
    }
    at.check_sound().unwrap();
}
