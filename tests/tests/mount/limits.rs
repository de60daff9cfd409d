//! No internal limit reaches a caller. The seeded workloads of `limits.py` exceed each limit on a mount and on a local
//! disk, and the results must be equal, also after snapshots, copies, export, eviction, recall and the rewrite.
//!
//! `FOREBAY_SEED=N` replays a failure.

use std::time::{Duration, Instant};

use forebay_tests::{ClusterSettings, Mounted, script};

use crate::random_operations::seed;

const WORKLOADS: &str = include_str!("limits.py");
const LIMITS: &str = include_str!("../../../fs/types/src/limits.rs");

/// Only an administrator meets the first three. The others take two billion directories, or 32 nodes at their own limit.
const NOT_FROM_A_MOUNT: [&str; 5] =
    ["SHARD_BITS", "MAX_SHARDS", "SNAPSHOTS_PER_FILESYSTEM", "DIRECTORY_LINK_MAX", "LOCKS_PER_SHARD"];

/// Each step runs on the first node, unless it only compares.
const THROUGH_ALL_FEATURES: &[&str] = &[
    "attach; both data",
    "same $T/d $M/d",
    "fb fs snapshot create demo hot; cp -r $T/d $T/hot; both copies",
    r#"fb fs export demo /d file://$COLD/out/
       cd $T/d; find . -type f | while read -r file; do cmp "$file" "$COLD/out/$file"; done"#,
    r#"fb fs evict demo /d
       objects=$(find $COLD/.forebay-evicted -type f | wc -l); ((objects <= 30)) || fail "$objects objects""#,
    "both overwrites; fb fs snapshot create demo mixed",
    "same $T/d $M/.snapshots/mixed/d; same $T/hot $M/.snapshots/hot/d",
    "same $T/d $M/d",
    "fb fs download burst $(fb fs snapshot upload demo mixed); mount_fs burst /mnt/burst; same $T/d /mnt/burst/d; umount /mnt/burst",
];

const REWRITE: &[&str] = &[
    "fb cluster set --pause rewrite --ec 2+2; within 120 says CODES fb status; fb cluster set --resume rewrite
     is_converted() { ! says CODES fb status; }; within 900 is_converted",
    "same $T/d $M/d; same $T/hot $M/.snapshots/hot/d",
];

const NAMES: &[&str] = &[
    "mkdir -p $M/d; mount_fs demo /mnt/other; both shared; umount /mnt/other",
    "both names; run visible $M/visible; remount; ls -l $M/d/small >/dev/null; diff -r $T/d $M/d",
];

/// Runs the steps with the workloads at `times` their limits.
fn play(settings: &ClusterSettings, times: u64, steps: &[&str]) {
    let (at, seed) = (Mounted::start(2, settings).unwrap(), seed());
    let prelude = format!(
        "export LIMITS=$(cat <<'RS'\n{LIMITS}RS\n)\n\
         run() {{ python3 - $1 {seed} {times} \"${{@:2}}\" <<'PY'\n{WORKLOADS}PY\n}}\n\
         both() {{ run $1 $T/d $M/d; }}\n\
         same() {{ diff -r $1 $2; }}\n"
    );
    // Several times what a step takes on a busy machine. A request for each fragment would take longer.
    let deadline = Duration::from_secs(times * 150);
    for step in steps.iter().chain(&["fb fsck demo"]) {
        let (node, began) = (at.client(usize::from(step.starts_with("same"))), Instant::now());
        let ran = script::run(&at.cluster, node, &format!("{prelude}{step}"), deadline);
        let output = ran.unwrap_or_else(|error| panic!("FOREBAY_SEED={seed} replays this: {step}: {error}"));
        println!("{output}{:.1} s: {step}", began.elapsed().as_secs_f64());
    }
    for node in [0, 1].map(|place| at.client(place)) {
        let peak = "awk '/VmHWM/ { print int($2 / 1024) }' /proc/$(pgrep -nx forebay-client)/status";
        let peak_mib: u64 = script::run(&at.cluster, node, peak, deadline).unwrap().trim().parse().unwrap();
        assert!(peak_mib <= 200 + 100 * times, "a client took {peak_mib} MiB");
    }
}

#[test]
fn every_limit_has_a_workload() {
    for (name, _) in LIMITS.lines().filter_map(|line| line.strip_prefix("pub const ")?.split_once(':')) {
        let is_driven = WORKLOADS.contains(&format!("\"{name}\""));
        assert!(is_driven || NOT_FROM_A_MOUNT.contains(&name), "add a workload for {name} to limits.py");
    }
}

#[test]
fn data_of_any_shape_survives_all_features() {
    play(&ClusterSettings::small(), 2, THROUGH_ALL_FEATURES);
}

#[test]
fn names_and_attributes_of_any_size_are_stored() {
    play(&ClusterSettings::small(), 2, NAMES);
}

fn roomy() -> ClusterSettings {
    ClusterSettings { hosts: 5, drive_mib: 4096, ..ClusterSettings::small() }
}

#[test]
fn long_data_at_ten_times_the_limits_survives_all_features() {
    play(&roomy(), 10, &[THROUGH_ALL_FEATURES, REWRITE].concat());
}

#[test]
fn long_threads_mark_every_page_of_256_mib() {
    let steps = [
        r#"replied() { field 'j["total"]["answer_bytes"]' stats -v; }
           attach; before=$(replied); both pages; bytes=$(($(replied) - before))
           echo "$bytes bytes of replies"; ((bytes < 256 * 65536)) || fail "$bytes bytes of replies for 65536 pages""#,
        "same $T/d $M/d",
        "fb fs snapshot create demo hot; cp -r $T/d $T/hot; cp $M/d/pages $M/copy",
        "fb fs export demo /d file://$COLD/out/; cmp $T/d/pages $COLD/out/pages; fb fs evict demo /d",
        "same $T/d $M/d; cmp $T/d/pages $M/copy",
    ];
    play(&roomy(), 10, &[&steps, REWRITE].concat());
}

#[test]
fn long_encrypted_data_at_ten_times_the_limits_survives_all_features() {
    play(&ClusterSettings { encrypt: true, ..roomy() }, 10, &[THROUGH_ALL_FEATURES, REWRITE].concat());
}

#[test]
fn long_names_and_space_at_ten_times_the_limits() {
    play(&roomy(), 10, &[NAMES, &["both space; fb scrub", "same $T/d $M/d"]].concat());
}

#[test]
fn long_most_links() {
    play(&roomy(), 10, &["run links $M/d; remount"]);
}

#[test]
fn long_most_locks() {
    play(&roomy(), 10, &["run locks $M/d; remount"]);
}

#[test]
fn long_entries_at_ten_times_the_limits() {
    play(&roomy(), 10, &["run entries $M/d; remount"]);
}

#[test]
fn long_owners_at_ten_times_the_limit() {
    let listed = r#"owners=$(field 'sum(it["used_files"] == 1 for it in j)' fs quota list demo --all)
                    ((owners == 2 * $(ls $M/d/owners | wc -l))) || fail "$owners users and groups""#;
    play(&roomy(), 10, &["run owners $M/d; remount", listed]);
}
