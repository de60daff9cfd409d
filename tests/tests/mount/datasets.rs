//! The dataset mount: frozen datasets on a real FUSE mount, as jobs and administrators use them.

use std::time::Duration;

use forebay_tests::demo::dataset::{Recipe, list_checksums};
use forebay_tests::mounted::counters::growth;
use forebay_tests::mounted::staged::{DATASET_MOUNT, dataset_path};
use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(60);
const RECIPE: Recipe = Recipe { seed: 4, small_files: 300, large_mib: 12 };
const SET: &str = "/mnt/forebay-datasets/job/7/in/set";
const READ_ONLY_SET: &str = "/mnt/forebay-datasets/ro/job/7/in/set";
const OLD_PATH: &str = "/mnt/forebay/job/7/in/set";
const CHECK: &str = "sha256sum -c --quiet /run/lab/shared/sums";

/// Opens, inspects, reads and closes every file of the dataset, and prints the seconds that took.
const EPOCH: &str = r#"
import os, time
start = time.monotonic()
for line in open("/run/lab/shared/sums"):
    with open("/mnt/forebay-datasets/ro/job/7/in/set/" + line.split(None, 1)[1].strip(), "rb") as file:
        assert len(file.read()) == os.fstat(file.fileno()).st_size
print(int(time.monotonic() - start) + 1)
"#;

/// Three hosts and two clients; job 7 has the frozen dataset `set`, still cold, and the unfrozen dataset `old`.
fn start() -> Mounted {
    let settings = ClusterSettings::small();
    let at = Mounted::start(2, &settings).unwrap();
    let (folder, sums) = (at.cold_folder("set").unwrap(), at.lab.shared().join("sums"));
    RECIPE.lay(&folder, &sums).unwrap();
    std::fs::write(folder.join("run.sh"), "#!/bin/sh\necho it runs\n").unwrap();
    std::fs::write(folder.join("medium.bin"), "0123456789".repeat(10_000)).unwrap();
    std::fs::write(folder.join("empty"), "").unwrap();
    list_checksums(&folder, &sums).unwrap();
    std::fs::write(at.cold_folder("old").unwrap().join("file"), "old\n").unwrap();
    at.attach_cold().unwrap();
    at.import_dataset("set", "set", true).unwrap();
    at.import_dataset("old", "old", false).unwrap();
    at.make_view(7, &["set", "old"]).unwrap();
    at
}

fn alice(at: &Mounted, script: &str) -> String {
    at.client(1).shell(&User::alice(), script).unwrap()
}

/// The error output of a script that must fail.
fn refusal(at: &Mounted, user: &User, script: &str) -> String {
    let output = at.client(1).command("/bin/bash").args(["-euc", script]).user(user).output().unwrap();
    assert!(!output.status.success(), "{script} succeeded: {}", output.stdout);
    output.stderr
}

fn requests(at: &Mounted) -> u64 {
    at.local_status(1).unwrap()["dataset_mount"]["requests"].as_u64().unwrap()
}

fn metadata_requests(at: &Mounted) -> u64 {
    at.cluster.ask(&["stats"]).unwrap()["total"]["client_requests_meta"].as_u64().unwrap()
}

#[test]
fn a_job_reads_a_frozen_dataset_without_requests_and_cannot_change_it() {
    let at = start();
    at.recall_dataset("set").unwrap();
    let env = at.attach_job(1, 7).unwrap();
    assert_eq!([&env["FOREBAY_IN_SET"], &env["FOREBAY_IN_OLD"]], [SET, "/mnt/forebay/job/7/in/old/"]);
    a_cold_pass_is_batched_and_a_cached_pass_sends_no_requests(&at);
    both_paths_show_the_same_tree(&at);
    a_lock_excludes_other_nodes_and_the_main_mount(&at);
    the_owner_runs_programs_and_changes_nothing(&at);
    other_users_and_other_files_are_out_of_reach(&at);

    at.detach_job(1, 7).unwrap();
    let report = at.client(0).shell(&User::root(), "cat /mnt/forebay/job/7/.forebay/nodes/0/c2.paths").unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    for path in ["dataset_mount_bytes", "fuse_bytes", "tcp_chunk_bytes"] {
        assert!(report["bytes"][path].as_u64().unwrap() >= RECIPE.large_mib << 20, "{path}: {report}");
    }
    assert!(report["unused"]["dataset_mount"].as_str().unwrap().contains("input old"), "{report}");
    assert!(report["unused"]["channel"].is_string(), "{report}");
}

fn a_cold_pass_is_batched_and_a_cached_pass_sends_no_requests(at: &Mounted) {
    let before = metadata_requests(at);
    alice(at, &format!("cd {READ_ONLY_SET}; {CHECK}"));
    let cold = metadata_requests(at) - before;
    assert!(cold < u64::from(RECIPE.small_files) / 4, "{cold} metadata requests");
    let epoch = || alice(at, &format!("python3 -c '{EPOCH}'")).trim().parse::<u64>().unwrap();
    let count = || growth(|| Ok([requests(at)]), || Ok(epoch())).unwrap();
    let (seconds, [cached]) = at.with_pinned(1, READ_ONLY_SET, count).unwrap();
    // Only the seven ordinary inodes on the way to the dataset are revalidated, once a second.
    assert!(cached <= 16 * (seconds + 1), "{cached} FUSE requests in {seconds} s");
}

fn both_paths_show_the_same_tree(at: &Mounted) {
    let tree = |path| alice(at, &format!("cd {path}; {CHECK}; find . -printf '%y %m %u %i %p\\n' | sort"));
    let writable = tree(OLD_PATH).replace(" 5", " 7").replace(" 4", " 6");
    let modes = |tree: &str| -> Vec<String> { tree.lines().map(|line| line[..6].to_owned()).collect() };
    let rest = |tree: &str| -> Vec<String> { tree.lines().map(|line| line[6..].to_owned()).collect() };
    assert_eq!((modes(&tree(SET)), rest(&tree(SET))), (modes(&writable), rest(&tree(OLD_PATH))));
    assert_eq!(tree(SET), tree(READ_ONLY_SET));
    let mapped = "import fcntl, mmap, sys; f = open(sys.argv[1]); fcntl.flock(f, fcntl.LOCK_EX)
print(mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ)[99_995:].decode())";
    assert_eq!(alice(at, &format!("python3 -c '{mapped}' {SET}/medium.bin")), "56789\n");
    assert_eq!(alice(at, &format!("dd if={SET}/medium.bin iflag=direct bs=64k status=none | wc -c")).trim(), "100000");
}

fn a_lock_excludes_other_nodes_and_the_main_mount(at: &Mounted) {
    const LOCKED: &str = "/run/lab/shared/locked";
    let hold = format!("exec 9<{SET}/run.sh; flock 9; touch {LOCKED}; while [ -e {LOCKED} ]; do sleep 0.1; done");
    let (node, signal) = (at.client(0), at.lab.shared().join("locked"));
    let _holder = node.command("/bin/bash").args(["-euc", &hold]).spawn(&node.log_path("holder")).unwrap();
    alice(at, &format!("until [ -e {LOCKED} ]; do sleep 0.1; done"));
    for before in ["true", "forebay local restart"] {
        node.shell(&User::root(), before).unwrap();
        for path in [SET, OLD_PATH] {
            assert_eq!(alice(at, &format!("flock -sn {path}/run.sh true || echo $?")), "1\n", "{path} after {before}");
        }
    }
    std::fs::remove_file(signal).unwrap();
    alice(at, &format!("flock {SET}/run.sh true"));
}

fn the_owner_runs_programs_and_changes_nothing(at: &Mounted) {
    let tree = || at.client(0).shell(&User::alice(), &format!("cd {OLD_PATH}; find . -printf '%m %T@ %C@ %p\\n'"));
    let before = tree().unwrap();
    for (path, cause) in [(SET, "Read-only file system"), (OLD_PATH, "Permission denied")] {
        let output =
            alice(at, &format!("cd {path}; chmod +x run.sh; ./run.sh; chmod -R u+w .; chmod 0 run.sh; ./run.sh"));
        assert_eq!(output, "it runs\nit runs\n");
        for change in ["echo >new", "echo >>run.sh", "mv run.sh moved", "rm -f run.sh", "mkdir part-00/new"] {
            let error = refusal(at, &User::alice(), &format!("cd {path}; {change}"));
            assert!(error.contains(cause), "{change}: {error}");
        }
        for change in ["touch run.sh", "setfacl -m u:bob:rwx .", "setfattr -n user.a -v 1 run.sh"] {
            refusal(at, &User::alice(), &format!("cd {path}; {change}"));
        }
    }
    for change in [format!("rm {SET}/run.sh"), format!("echo >{SET}/run.sh"), format!("echo >{READ_ONLY_SET}/run.sh")] {
        assert!(refusal(at, &User::root(), &change).contains("Read-only file system"), "{change}");
    }
    assert_eq!(tree().unwrap(), before);
}

fn other_users_and_other_files_are_out_of_reach(at: &Mounted) {
    for path in [SET.to_owned(), READ_ONLY_SET.to_owned(), format!("{DATASET_MOUNT}{}", dataset_path("set"))] {
        assert!(refusal(at, &User::bob(), &format!("cat {path}/run.sh")).contains("Permission denied"));
    }
    assert_eq!(
        alice(at, &format!("cd {DATASET_MOUNT}; ls job/7 .forebay/datasets | xargs")),
        ".forebay/datasets: set job/7: in\n"
    );
    for hidden in ["job/7/work", ".forebay/datasets/old"] {
        assert!(refusal(at, &User::alice(), &format!("ls {DATASET_MOUNT}/{hidden}")).contains("No such file"));
    }
}

#[test]
fn cached_maps_survive_recall_eviction_and_removal() {
    let at = start();
    // Some names are cached while their data is cold and while the dataset can still grow.
    assert_eq!(alice(&at, &format!("ls {SET} >/dev/null; test ! -e {SET}/late; {SET}/run.sh")), "it runs\n");
    std::fs::write(at.cold_folder("set").unwrap().join("late"), "late\n").unwrap();
    at.import_dataset("set", "set", true).unwrap();
    at.recall_dataset("set").unwrap();
    assert_eq!(alice(&at, &format!("ls {SET} | grep -c late")), "1\n");
    wait::until_true("the new name is found", SOON, || alice(&at, &format!("cat {SET}/late || true")) == "late\n")
        .unwrap();

    at.remount(1).unwrap();
    alice(&at, &format!("stat {SET}/medium.bin {SET}/large.bin {SET}/part-00/*"));
    at.cluster.ask(&["fs", "evict", "demo", &dataset_path("set")]).unwrap();
    alice(&at, &format!("cd {SET}; sha256sum -c --quiet <(grep -E 'medium|large|sample-0000' /run/lab/shared/sums)"));

    // The large file's extent map is long, so a direct read needs an RPC to its shard.
    let outlive = format!(
        "exec 3<{SET}/large.bin; rm -r /mnt/forebay{}; dd if=/proc/self/fd/3 iflag=direct bs=4k count=1 of=/dev/null",
        dataset_path("set")
    );
    let error = refusal(&at, &User::root(), &outlive);
    assert!(error.contains("Stale file handle"), "{error}");
    wait::until_true("the dataset's name is gone", SOON, || {
        alice(&at, &format!("test -e {SET} || echo gone")) == "gone\n"
    })
    .unwrap();
}

#[test]
fn the_dataset_mount_comes_and_goes_with_the_main_mount() {
    let at = start();
    at.lab.expect_logged(&["jobs will read their inputs through the main mount", "cannot mount datasets on"]);
    let root = |script: &str| at.client(1).shell(&User::root(), script).unwrap();
    let mounted = || root("grep -E 'fuse(blk)?.forebay' /proc/mounts | cut -d' ' -f2 | xargs").trim().to_owned();
    let mount = |options: &str| at.cluster.mount_command(at.client(1), options).output().unwrap();
    let unmount = || {
        at.cluster.unmount(at.client(1)).unwrap();
        // The directory of the restart sockets stays.
        wait::until_true("the daemon has ended", SOON, || root("ls /run/forebay").trim() == "mount").unwrap();
        assert_eq!(mounted(), "");
    };
    let both = format!("/mnt/forebay {DATASET_MOUNT} {DATASET_MOUNT}/ro");
    assert_eq!(mounted(), both);
    let error = refusal(&at, &User::root(), &format!("exec 3<{SET}/empty; forebay local umount"));
    assert!(error.contains(&format!("{DATASET_MOUNT} is in use")), "{error}");
    assert_eq!(mounted(), both);

    // The documented recovery from a lost mount names only the main mount.
    root(&format!("kill -9 $(pgrep -P {0}) {0}; umount -l /mnt/forebay", at.local_status(1).unwrap()["pid"]));
    assert!(mount("").status.success());
    assert_eq!(at.attach_job(1, 7).unwrap()["FOREBAY_IN_SET"], SET);
    assert_eq!(alice(&at, &format!("{SET}/run.sh")), "it runs\n");
    unmount();

    root(&format!("mkdir -p {DATASET_MOUNT}; touch {DATASET_MOUNT}/precious"));
    for (options, reason) in [("", "it is not empty"), (",datasets=none", "datasets=none")] {
        assert!(mount(options).status.success());
        assert_eq!(at.attach_job(1, 7).unwrap()["FOREBAY_IN_SET"], format!("{OLD_PATH}/"));
        let text = at.cluster.forebay(at.client(1)).unwrap().args(["local", "status"]).run().unwrap();
        assert!(text.lines().any(|line| line.starts_with("dataset mount not used") && line.contains(reason)), "{text}");
        unmount();
    }
    for (dir, reason) in [("/mnt/forebay/inside", "not inside or above"), ("/no/such/parent", "No such file")] {
        let refused = mount(&format!(",datasets={dir}"));
        assert!(!refused.status.success() && refused.stderr.contains(reason), "{}", refused.stderr);
        assert_eq!(mounted(), "");
    }
    assert!(mount(",datasets=/mnt/inputs").status.success());
    assert_eq!(at.attach_job(1, 7).unwrap()["FOREBAY_IN_SET"], "/mnt/inputs/job/7/in/set");
    unmount();
}
