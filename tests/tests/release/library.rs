//! The bypass library of the previous release works with the current client, as it must in an older container image.

use forebay_tests::demo::dataset::Numbers;
use forebay_tests::mounted::staged::DATASET_MOUNT;
use forebay_tests::posix::preload::{Header, LIBRARY, compile_with};
use forebay_tests::{ClusterSettings, Mounted, User, paths};
use serde_json::Value;

use crate::rolling::built_release;

/// The client whose applications load the released library, and one that only uses the kernel.
const OLD: usize = 0;
const OTHER: usize = 1;

/// Starts two clients with a frozen dataset, and mounts the release's library over this build's on the first.
fn start() -> Mounted {
    let library = built_release().join(LIBRARY);
    let settings = ClusterSettings { shards: 2, ..ClusterSettings::small() };
    let at = Mounted::start(2, &settings).unwrap();
    // That library attaches no channel to a mount on a loop device.
    at.cluster.unmount(at.client(OLD)).unwrap();
    at.cluster.mount_command(at.client(OLD), ",blkdev=off").run().unwrap();
    std::fs::copy(library, at.lab.shared().join(LIBRARY)).unwrap();
    let install = format!("mount --bind {}/{LIBRARY} {}/{LIBRARY}", paths::SHARED, paths::BIN);
    at.client(OLD).shell(&User::root(), &install).unwrap();
    for script in ["harness.py", "large_reads.py", "reads.py", "writes.py"] {
        std::fs::copy(paths::workspace().join("tests/bypass").join(script), at.lab.shared().join(script)).unwrap();
    }

    let (folder, mut numbers) = (at.cold_folder("set").unwrap(), Numbers(34));
    std::fs::create_dir(folder.join("small")).unwrap();
    (0..8).for_each(|number| numbers.fill(&folder.join(format!("small/{number}")), 100 << 10).unwrap());
    ["large", "other"].iter().for_each(|name| numbers.fill(&folder.join(name), (5 << 20) + 4321).unwrap());
    at.attach_cold().unwrap();
    at.import_dataset("set", "set", true).unwrap();
    at.recall_dataset("set").unwrap();
    at.make_view(1, &["set"]).unwrap();
    at
}

/// Runs a script whose programs preload the library. `$SET` is the dataset, and `$SOURCE` its folder in the cold tier.
fn run(at: &Mounted, script: &str) -> String {
    let folders = format!("SET={DATASET_MOUNT}/job/1/in/set SOURCE={}/set", paths::COLD);
    let script = format!("{folders}; export LD_PRELOAD={}/{LIBRARY}; {script}", paths::BIN);
    at.run(OLD, &script).unwrap_or_else(|error| panic!("{error}"))
}

fn check_checkpoint(at: &Mounted) {
    let channel_bytes = || at.local_status(OLD).unwrap()["paths"]["bytes"]["channel_bytes"].as_u64().unwrap();
    let before = channel_bytes();
    let sum = run(at, "head -c 16M /dev/urandom >/tmp/state; dd if=/tmp/state of=state bs=4M; sha256sum </tmp/state");
    assert_eq!(channel_bytes() - before, 16 << 20);
    assert_eq!(at.run(OTHER, "sha256sum <state").unwrap(), sum);
}

fn check_c_api(at: &Mounted) {
    let compile = |source: &str| compile_with(&at.lab, source, Header::Released).unwrap();
    run(at, &compile("tests/bypass/calls.c"));
    let output = run(at, &format!("{} api $SET/large 1500", compile("tests/bypass/random_reads.c")));
    assert_eq!(serde_json::from_str::<Value>(&output).unwrap()["channel_bytes"], 1500 * 4096, "{output}");
}

/// A client with a read cache has the library fetch small frozen files whole.
fn check_small_reads(at: &Mounted) {
    at.cluster.unmount(at.client(OLD)).unwrap();
    at.cluster
        .mount_command(at.client(OLD), &format!(",blkdev=off,cache={},cache_size=64MiB", paths::DISK))
        .run()
        .unwrap();
    run(at, "cd $SET; python3 -B /run/lab/shared/reads.py $SOURCE");
}

#[test]
fn long_the_library_of_the_previous_release_works_with_this_client() {
    let at = start();
    check_checkpoint(&at);
    at.run(OTHER, "mkdir writes; echo old >writes/existing").unwrap();
    run(&at, "cd writes; python3 -B /run/lab/shared/writes.py");
    run(&at, "cd $SET; python3 -B /run/lab/shared/large_reads.py $SOURCE");
    let sparse = format!("for name in large other; do dd if={}/set/$name of=$name bs=1M seek=4M; done", paths::COLD);
    at.run(OTHER, &format!("{sparse}; sync -f .")).unwrap();
    run(&at, "python3 -B /run/lab/shared/large_reads.py $SOURCE; rm large other");
    check_c_api(&at);
    check_small_reads(&at);
}
