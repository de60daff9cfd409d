//! Warming, and the bypass under real training programs. `tests/training-programs` installs those.

use std::time::Duration;

use forebay_tests::bench::train::{run, workload};
use forebay_tests::cluster::MOUNT;
use forebay_tests::demo::dataset::Numbers;
use forebay_tests::mounted::counters::growth;
use forebay_tests::mounted::staged::DATASET_MOUNT;
use forebay_tests::posix::preload::{LIBRARY, compile};
use forebay_tests::{ClusterSettings, Mounted, User, paths, wait};

const SOON: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

fn start() -> Mounted {
    let settings = ClusterSettings { shards: 2, drive_mib: 2048, ..ClusterSettings::small() };
    let at = Mounted::start(1, &settings).unwrap();
    at.run(0, "true").unwrap();
    at.attach_cold().unwrap();
    at
}

fn stage(at: &Mounted, name: &str) {
    at.import_dataset(name, name, true).unwrap();
    at.recall_dataset(name).unwrap();
}

#[test]
fn a_warm_job_finds_its_inputs_in_memory_after_few_requests() {
    let at = start();
    let (folder, mut numbers) = (at.cold_folder("set").unwrap(), Numbers(5));
    std::fs::create_dir(folder.join("small")).unwrap();
    (0..600).for_each(|n| numbers.fill(&folder.join(format!("small/{n}")), 20_000).unwrap());
    numbers.fill(&folder.join("large"), 12 * MIB).unwrap();
    std::os::unix::fs::symlink("/dev/zero", folder.join("link")).unwrap();
    stage(&at, "set");
    [1, 2].into_iter().for_each(|job| at.make_warm_view(job, &["set"], &[]).unwrap());
    at.remount(0).unwrap();

    let (fetched, total) = (|| at.host_counts(["chunk_reads", "chunk_read_bytes"]), 600 * 20_000 + 12 * MIB);
    let log = format!("grep -q warmed {}/*-forebay-client.log", paths::LOG);
    let (env, [requests, bytes]) = growth(fetched, || {
        let env = at.attach_job(0, 1)?;
        wait::until_true("the input is warm", SOON, || at.client(0).shell(&User::root(), &log).is_ok())?;
        Ok(env)
    })
    .unwrap();
    assert!(env.get("FOREBAY_OPT_WARM").is_none());
    assert!(requests < 200 && (total..total + total / 2).contains(&bytes), "{requests} requests, {bytes} bytes");
    let compare = |job| format!("diff -r --no-dereference {}/set {DATASET_MOUNT}/job/{job}/in/set", paths::COLD);
    assert_eq!(at.path_bytes(0).unwrap()[2], 0);
    let read = || at.attach_job(0, 2).and_then(|_| at.run(0, &[compare(1), compare(2)].join(";")));
    let count = || growth(|| at.path_bytes(0), || growth(fetched, read)).unwrap();
    let ((_, again), moved) = at.with_pinned(0, &format!("{DATASET_MOUNT}/job/1/in/set"), count).unwrap();
    assert_eq!((again, moved[2]), ([0, 0], 0));
}

/// The share of the bytes of some work that goes through channels.
fn bypassed<T>(at: &Mounted, work: impl FnOnce() -> Result<T, forebay_tests::LabError>) -> f64 {
    at.remount(0).unwrap();
    let (_, bytes) = growth(|| at.path_bytes(0), work).unwrap();
    bytes[0] as f64 / bytes.iter().sum::<u64>() as f64
}

#[test]
fn long_pytorch_and_numpy_bypass_the_kernel_and_dlio_uses_the_page_cache() {
    let (at, library) = (start(), paths::inside(LIBRARY).unwrap());
    let as_alice = |name: &str, path: &str| {
        run(workload(at.client(0), name, path)?.user(&User::alice()).env("LD_PRELOAD", &library))
    };
    let own = |name: &str| format!("{MOUNT}/alice/{name}");
    run(workload(at.client(0), "make_unet3d", &format!("{}/unet3d", paths::COLD)).unwrap()).unwrap();
    stage(&at, "unet3d");
    at.make_view(1, &["unet3d"]).unwrap();
    at.run(0, &format!("cp -r {}/unet3d .", paths::COLD)).unwrap();
    let runs = [("save", own("state")), ("load", own("state")), ("unet3d", own("unet3d"))];
    for (name, path) in runs.into_iter().chain([("unet3d", format!("{DATASET_MOUNT}/job/1/in/unet3d"))]) {
        let share = bypassed(&at, || as_alice(name, &path));
        assert!(if name == "unet3d" { share == 0.0 } else { share >= 0.9 }, "{name} of {path}: {share}");
    }
    let python = format!("LD_PRELOAD={} {}/training-programs/bin/python -c", library.display(), paths::BIN);
    let save = format!("{python} 'import numpy; numpy.save(\"array\", numpy.arange(4 << 20))'");
    assert!(bypassed(&at, || at.run(0, &save)) > 0.99);
    at.run(0, &format!("{python} 'import numpy; assert (numpy.load(\"array.npy\") == numpy.arange(4 << 20)).all()'"))
        .unwrap();
}

#[test]
fn long_cufile_bypasses_the_kernel_on_both_mounts() {
    let at = start();
    Numbers(9).fill(&at.cold_folder("set").unwrap().join("data"), 32 * MIB).unwrap();
    stage(&at, "set");
    at.make_view(1, &["set"]).unwrap();
    let libraries = paths::inside("training-programs").unwrap().join("lib/python3.11/site-packages/nvidia/cu13/lib");
    let cufile = format!(
        "LD_PRELOAD={} LD_LIBRARY_PATH={} CUFILE_FORCE_COMPAT_MODE=true CUFILE_LOGFILE_PATH=/tmp/cufile.log timeout 100 {}",
        paths::inside(LIBRARY).unwrap().display(),
        libraries.display(),
        compile(&at.lab, "tests/bypass/cufile.c").unwrap()
    );
    for script in [
        format!("{cufile} write data >/tmp/written"),
        format!("{cufile} read data | cmp - /tmp/written"),
        format!("{cufile} read {DATASET_MOUNT}/job/1/in/set/data | cmp - {}/set/data", paths::COLD),
    ] {
        assert_eq!(bypassed(&at, || at.run(0, &script)), 1.0, "{script}");
    }
}
