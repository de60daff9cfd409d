//! Immutable (`--sealed`) datasets, and their local copies that the kernel reads by FUSE passthrough.

use std::time::Duration;

use forebay_tests::demo::dataset::Recipe;
use forebay_tests::{ClusterSettings, Mounted, User, paths, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(90);
const RECIPE: Recipe = Recipe { seed: 6, small_files: 40, large_mib: 24 };
const OLD_KERNEL: &str = "this kernel has no FUSE passthrough";
const FILES: u64 = RECIPE.small_files as u64 + 1;

/// Imports and recalls the same dataset twice, at `/sealed` and `/open`. Leaves the second client unmounted.
fn with_datasets() -> Mounted {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    RECIPE.lay(&at.cold_folder("set").unwrap(), &at.lab.shared().join("sums")).unwrap();
    at.attach_cold().unwrap();
    at.lab.expect_logged(&[OLD_KERNEL]);
    let import = ["fs", "import", "demo", "file:///run/lab/cold/set/"];
    for into in [&["/sealed", "--sealed"][..], &["/open"]] {
        at.cluster.ask(&[&import[..], into].concat()).unwrap();
        at.cluster.ask(&["fs", "recall", "demo", into[0]]).unwrap();
    }
    at.cluster.unmount(at.client(1)).unwrap();
    at
}

fn check(at: &Mounted, dataset: &str) {
    at.run(1, &format!("cd ../{dataset} && sha256sum -c --quiet /run/lab/shared/sums")).unwrap();
}

fn status(at: &Mounted) -> Value {
    let said = at.cluster.forebay(at.client(1)).unwrap().args(["--json", "local", "status"]).run().unwrap();
    serde_json::from_str(&said).unwrap()
}

fn log(at: &Mounted) -> String {
    std::fs::read_to_string(at.client(1).log_path("forebay-client")).unwrap()
}

/// Mounts the second client with its passthrough cache in `dir`, and reads the immutable dataset. Returns whether the
/// kernel supports passthrough.
fn mount_and_read(at: &Mounted, dir: &str) -> bool {
    at.cluster.mount_command(at.client(1), &format!(",cache={dir},passthrough=128MiB")).run().unwrap();
    check(at, "sealed");
    let can = !status(at)["passthrough"].is_null();
    assert_eq!(can, !log(at).contains(OLD_KERNEL));
    assert!(can || !std::fs::read_to_string("/proc/kallsyms").unwrap_or_default().contains("fuse_passthrough_open"));
    if !can {
        forebay_skip::skipped("fuse-passthrough", "this kernel has no FUSE passthrough");
    }
    can
}

/// Opens a file, stops the client daemon, and reads by `pread`, `mmap` and `O_DIRECT`. A read that needs the daemon
/// blocks until the alarm kills the script.
const WITHOUT_THE_DAEMON: &str = r#"
import hashlib, mmap, os, signal, sys
path, daemon = "/mnt/forebay/sealed/large.bin", int(sys.argv[1])
plain, direct, size = os.open(path, os.O_RDONLY), os.open(path, os.O_RDONLY | os.O_DIRECT), os.stat(path).st_size
mapped, aligned = mmap.mmap(plain, size, prot=mmap.PROT_READ), mmap.mmap(-1, size)
signal.alarm(30)
os.kill(daemon, signal.SIGSTOP)
os.preadv(direct, [aligned], 0)
sums = {hashlib.sha256(read).hexdigest() for read in (os.pread(plain, size, 0), mapped, aligned)}
os.kill(daemon, signal.SIGCONT)
assert len(sums) == 1 and sums.pop() in open("/run/lab/shared/sums").read()
"#;

#[test]
fn sealed_files_are_immutable_and_use_passthrough() {
    let at = with_datasets();
    let root =
        |place: usize, script: &str| at.client(place).shell(&User::root(), &format!("cd /mnt/forebay; {script}"));
    let can = mount_and_read(&at, paths::DISK);
    for (place, change) in [(0, "echo >>"), (0, "truncate -s1 "), (1, ": 1<>"), (1, "cp open/large.bin ")] {
        let said =
            root(place, &format!("chmod u+w sealed/large.bin; ({change}sealed/large.bin) 2>&1 || true")).unwrap();
        assert!(said.contains("Operation not permitted"), "{change}: {said}");
    }
    if !can {
        return;
    }
    check(&at, "open");
    wait::until_true("all files are copied", SOON, || status(&at)["passthrough"]["files"] == FILES).unwrap();
    check(&at, "sealed");
    check(&at, "open");
    let now = status(&at);
    assert_eq!([&now["passthrough"]["files"], &now["passthrough"]["opens"]], [FILES, FILES]);
    root(1, &format!("python3 -c '{WITHOUT_THE_DAEMON}' {}", now["pid"])).unwrap();
    // A copy of an immutable file is writable, and a file renamed over the original is not served from the old cache
    // entry.
    root(0, "cp sealed/large.bin new; echo other >new; mv new sealed/large.bin").unwrap();
    assert_eq!(root(1, "cat sealed/large.bin").unwrap().trim(), "other");
}

#[test]
fn full_cache_dir_is_harmless_and_missing_one_is_reported() {
    let at = with_datasets();
    at.lab.expect_logged(&["no copy for passthrough*No space left on device"]);
    let dir = format!("{}/small", paths::DISK);
    let root = |script: &str| at.client(1).shell(&User::root(), script).unwrap();
    root(&format!("mkdir {dir}; mount -t tmpfs -o size=16m none {dir}"));
    if !mount_and_read(&at, &dir) {
        return;
    }
    wait::until_true("a copy runs out of space", SOON, || log(&at).contains("No space left on device")).unwrap();
    check(&at, "sealed");
    at.cluster.unmount(at.client(1)).unwrap();
    let used = format!("df --output=used {dir} | tail -1");
    wait::until_true("the copies have gone with the mount", SOON, || root(&used).trim() == "0").unwrap();
    let refused = at.cluster.mount_command(at.client(1), ",cache=/none,passthrough=64MiB").output().unwrap();
    assert!(
        !refused.status.success() && refused.stderr.contains("no passthrough to files in /none"),
        "{}",
        refused.stderr
    );
    at.cluster.mount(at.client(1)).unwrap();
}
