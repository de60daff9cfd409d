//! The preload library, the C API and the daemon's channels, on one cluster. The checks are the programs in `tests/bypass`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use forebay_tests::cluster::MOUNT;
use forebay_tests::demo::dataset::Numbers;
use forebay_tests::mounted::counters::growth;
use forebay_tests::mounted::staged::DATASET_MOUNT;
use forebay_tests::node::NodeCommand;
use forebay_tests::posix::preload::{Header, LIBRARY, compile, compile_with};
use forebay_tests::{ClusterSettings, Mounted, User, paths, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(180);
/// The client with the usual mount, and the one with a read cache, which makes it fetch small frozen files whole.
const PLAIN: usize = 0;
const CACHING: usize = 1;
const SMALL_BYTES: u64 = 100 << 10;
const LARGE_BYTES: u64 = (5 << 20) + 4321;
const DATASET_BYTES: u64 = 8 * SMALL_BYTES + 2 * LARGE_BYTES;

/// Only on a trusted network are reads received in place.
fn settings() -> ClusterSettings {
    ClusterSettings { shards: 2, trusted_network: true, ..ClusterSettings::small() }
}

/// Two clients, the scripts in the shared folder, and a frozen dataset of alice.
fn start() -> Mounted {
    let at = Mounted::start(2, &settings()).unwrap();
    let scripts =
        std::fs::read_dir(paths::workspace().join("tests/bypass")).unwrap().map(|entry| entry.unwrap().path());
    for script in scripts.filter(|path| path.is_file()).chain([paths::workspace().join("fs/bypass/examples/loader.py")])
    {
        std::fs::copy(&script, at.lab.shared().join(script.file_name().unwrap())).unwrap();
    }
    let (folder, mut numbers) = (at.cold_folder("set").unwrap(), Numbers(34));
    std::fs::create_dir(folder.join("small")).unwrap();
    (0..8).for_each(|number| numbers.fill(&folder.join(format!("small/{number}")), SMALL_BYTES).unwrap());
    ["large", "other"].iter().for_each(|name| numbers.fill(&folder.join(name), LARGE_BYTES).unwrap());
    at.attach_cold().unwrap();
    at.import_dataset("set", "set", true).unwrap();
    at.recall_dataset("set").unwrap();
    at.make_view(1, &["set"]).unwrap();
    at.run(PLAIN, "true").unwrap();
    remount(&at, CACHING, &format!(",cache={},cache_size=64MiB,restart=off", paths::DISK));
    at
}

fn remount(at: &Mounted, place: usize, options: &str) {
    at.cluster.unmount(at.client(place)).unwrap();
    at.cluster.mount_command(at.client(place), options).run().unwrap();
}

fn dataset() -> String {
    format!("{DATASET_MOUNT}/job/1/in/set")
}

/// A shell command with the library preloaded, in alice's folder.
fn preloaded(at: &Mounted, place: usize, user: &User, script: &str) -> NodeCommand {
    let bash = at.client(place).command("/bin/bash").args(["-euo", "pipefail", "-c", script]).user(user);
    let bash = bash.env("LD_PRELOAD", paths::inside(LIBRARY).unwrap()).env("PYTHONDONTWRITEBYTECODE", "1");
    bash.current_dir(format!("{MOUNT}/alice")).deadline(SOON)
}

fn run(at: &Mounted, place: usize, user: &User, script: &str) -> String {
    preloaded(at, place, user, script).run().unwrap_or_else(|error| panic!("{error}"))
}

/// Runs a script of alice. Returns its output, and the bytes that went through channels and through the main mount.
fn measure(at: &Mounted, place: usize, script: &str) -> (String, [u64; 2]) {
    let count = || {
        let status = at.local_status(place).unwrap();
        ["channel_bytes", "fuse_bytes"].map(|path| status["paths"]["bytes"][path].as_u64().unwrap())
    };
    let (before, output, after) = (count(), run(at, place, &User::alice(), script), count());
    (output, [after[0] - before[0], after[1] - before[1]])
}

fn unused_reason(at: &Mounted, place: usize) -> String {
    at.local_status(place).unwrap()["paths"]["unused"]["channel"].as_str().unwrap_or_default().to_owned()
}

fn a_checkpoint_bypasses_and_another_node_reads_it(at: &Mounted) {
    assert!(unused_reason(at, PLAIN).contains("no program has attached"));
    let write = "head -c 48M /dev/urandom >/tmp/state; dd if=/tmp/state of=checkpoint bs=16M status=none; sha256sum </tmp/state";
    let (sum, bytes) = measure(at, PLAIN, write);
    assert_eq!((bytes, unused_reason(at, PLAIN).as_str()), ([48 << 20, 0], ""));
    assert_eq!(at.run(CACHING, "sha256sum <checkpoint").unwrap(), sum);
    let overwrite = "exec 3<checkpoint; dd if=/dev/zero of=checkpoint bs=1M count=1 conv=notrunc status=none";
    let (_, bytes) = measure(at, CACHING, overwrite);
    assert_eq!(bytes, [0, 1 << 20]);
    assert!(unused_reason(at, CACHING).contains("was open on this node before its writer"));
}

/// Writes every second block of 4 MiB of a file, each filled with its number.
const EVERY_SECOND_BLOCK: &str = "
import os, sys
fd = os.open('parallel', os.O_RDWR)
for block in range(int(sys.argv[1]), 24, 2): os.pwrite(fd, bytes([block]) * (4 << 20), block << 22)
os.fsync(fd)
";

fn every_node_of_a_shared_file_bypasses(at: &Mounted) {
    at.run(PLAIN, "touch parallel; sync parallel").unwrap();
    std::thread::scope(|scope| {
        for place in [PLAIN, CACHING] {
            let write = format!("python3 -c \"{EVERY_SECOND_BLOCK}\" {place}");
            scope.spawn(move || assert_eq!(measure(at, place, &write).1, [48 << 20, 0]));
        }
    });
    let check = "assert open('parallel', 'rb').read() == b''.join(bytes([block]) * (4 << 20) for block in range(24))";
    [PLAIN, CACHING]
        .into_iter()
        .for_each(|place| drop(run(at, place, &User::alice(), &format!("python3 -c \"{check}\""))));
}

fn large_reads_follow_the_rules_on_both_mounts(at: &Mounted) {
    let source = format!("{}/set", paths::COLD);
    at.run(CACHING, &format!("mkdir copies; cp {source}/{{large,other}} copies; sync -f .")).unwrap();
    let sparse = format!("for name in large other; do dd if={source}/$name of=sparse/$name bs=1M seek=4M; done");
    at.run(CACHING, &format!("mkdir sparse; {sparse}; sync -f .")).unwrap();
    for folder in ["copies".to_owned(), "sparse".to_owned(), dataset()] {
        run(at, PLAIN, &User::alice(), &format!("cd {folder}; python3 /run/lab/shared/large_reads.py {source}"));
    }
    at.run(PLAIN, "rm -r sparse").unwrap();
}

fn two_epochs_deliver_each_byte_once(at: &Mounted) {
    at.run(CACHING, "head -c 40M /dev/urandom >epochs; sync epochs").unwrap();
    let epoch = || {
        let read = || Ok(measure(at, PLAIN, "dd if=epochs of=/dev/null bs=128k status=none").1);
        growth(|| at.host_counts(["chunk_read_bytes"]), read).unwrap()
    };
    let (bytes, [fetched]) = epoch();
    // On a busy machine, some reads are hedged.
    assert!(bytes[0] == 0 && (40 << 20..44 << 20).contains(&bytes[1]) && fetched < 70 << 20, "{bytes:?}, {fetched}");
    assert_eq!(at.with_pinned(PLAIN, &format!("{MOUNT}/alice/epochs"), epoch).unwrap(), ([0, 0], [0]));
}

fn threads_that_follow_a_growing_file_read_each_byte_once(at: &Mounted) {
    at.run(CACHING, "mkdir follow; touch follow/growing").unwrap();
    let script = |role: &str| format!("cd follow; timeout 60 python3 /run/lab/shared/growing.py {role}");
    std::thread::scope(|scope| {
        scope.spawn(|| at.run(CACHING, &script("append")).unwrap());
        run(at, PLAIN, &User::alice(), &script("read"));
    });
}

fn writes_follow_the_rules(at: &Mounted) {
    at.run(CACHING, "mkdir writes; echo old >writes/existing").unwrap();
    run(at, PLAIN, &User::alice(), "cd writes; python3 /run/lab/shared/writes.py");
    let sums = "cd writes; sha256sum *";
    assert_eq!(at.run(CACHING, sums).unwrap(), at.run(PLAIN, sums).unwrap());
}

fn reads_follow_the_rules(at: &Mounted) {
    let (set, source) = (dataset(), format!("{}/set", paths::COLD));
    run(at, CACHING, &User::alice(), &format!("cd {set}; python3 /run/lab/shared/reads.py {source}"));
    let compare = format!("cmp {set}/small/0 {source}/small/0");
    assert_eq!(measure(at, CACHING, &compare).1[0], SMALL_BYTES);
    assert_eq!(measure(at, PLAIN, &compare).1[0], 0, "the page cache serves a dataset that fits in memory");
}

fn bad_input_and_other_users_are_refused(at: &Mounted) {
    run(at, PLAIN, &User::root(), &format!("python3 /run/lab/shared/protocol.py {}/small/0", dataset()));
}

fn the_c_api_follows_the_header_of_every_release(at: &Mounted) {
    let large = format!("{}/large", dataset());
    for header in Header::ALL {
        let build = |source: &str| compile_with(&at.lab, source, header).unwrap();
        run(at, PLAIN, &User::alice(), &format!("cd $(mktemp -d -p .); {}", build("tests/bypass/calls.c")));
        let program = build("tests/bypass/random_reads.c");
        for (mode, path) in [("api", "channel_bytes"), ("direct", "kernel_bytes")] {
            let output = at.run(PLAIN, &format!("{program} {mode} {large} 1500")).unwrap();
            assert_eq!(serde_json::from_str::<Value>(&output).unwrap()[path], 1500 * 4096, "{header:?}: {output}");
        }
    }
}

/// Such a read is received in place, except at an unaligned offset, in a hole and at the end of the file.
fn a_large_read_of_the_c_api_returns_the_files_bytes(at: &Mounted) {
    let program = compile(&at.lab, "tests/bypass/large_read.c").unwrap();
    let write =
        "head -c 9000001 /dev/urandom >whole; cp whole holed; fallocate -p -o 3M -l 1200K holed; sync whole holed";
    at.run(CACHING, write).unwrap();
    let compare = format!("{program} $name $at >/tmp/read; tail -c +$((at + 1)) $name | cmp - /tmp/read");
    at.run(PLAIN, &format!("for name in whole holed; do for at in 0 12288 12289; do {compare}; done; done")).unwrap();
    at.run(PLAIN, "rm whole holed /tmp/read").unwrap();
}

/// If a struct grew, the library would write past an older program's variable, which that program may not notice.
fn every_header_has_the_same_layout(at: &Mounted) {
    let layout = |header| at.run(PLAIN, &compile_with(&at.lab, "tests/bypass/layout.c", header).unwrap()).unwrap();
    assert_eq!(layout(Header::Released), layout(Header::Current));
}

fn the_examples_work(at: &Mounted) {
    let (copy, set) = (compile(&at.lab, "fs/bypass/examples/copy.c").unwrap(), dataset());
    let copies = format!("{copy} {set}/large copied; {copy} copied /tmp/copied; cmp {set}/large /tmp/copied");
    let line =
        |channel: u64, kernel: u64| format!("{channel} bytes through the channel, {kernel} through the kernel\n");
    assert_eq!(at.run(PLAIN, &copies).unwrap(), line(2 * LARGE_BYTES, 0) + &line(0, 2 * LARGE_BYTES));

    let digest = "sha256sum large other small/* | cut -c-64 | tr -d '\\n' | sha256sum | cut -c-64";
    let digest = at.run(PLAIN, &format!("cd {}/set; {digest}", paths::COLD)).unwrap();
    let loader = format!("LD_PRELOAD= LD_LIBRARY_PATH={} python3 /run/lab/shared/loader.py {set}", paths::BIN);
    let (output, bytes) = measure(at, PLAIN, &loader);
    assert_eq!(output, format!("epoch 0: 10 samples, digest {digest}epoch 1: 10 samples, digest {digest}"));
    assert_eq!(bytes[0], 2 * DATASET_BYTES);

    // A file that is larger than the buffer comes in pieces, as it does for a GPU.
    let small_buffer = format!(
        "import loader; loader.BUFFER_BYTES, loader.PIECE_BYTES = 2 << 20, 1 << 20; \
         assert loader.FileDataset('{set}')[0] == open('/tmp/copied', 'rb').read()"
    );
    let script = format!("cd /run/lab/shared; LD_LIBRARY_PATH={} python3 -Bc \"{small_buffer}\"", paths::BIN);
    assert_eq!(measure(at, PLAIN, &script).1[0], LARGE_BYTES);
}

fn a_process_in_its_own_namespaces_attaches(at: &Mounted) {
    let unshare = "unshare --user --map-root-user --pid --net --ipc --mount --fork";
    let write = format!("{unshare} dd if=/dev/zero of=contained bs=1M count=2 status=none");
    assert_eq!(measure(at, PLAIN, &write).1, [2 << 20, 0]);
}

fn a_quota_refuses_the_write_and_keeps_earlier_bytes(at: &Mounted) {
    at.client(PLAIN).shell(&User::root(), &format!("install -d -o bob {MOUNT}/bob")).unwrap();
    let quota = ["fs", "quota", "set", at.cluster.filesystem(), "--user", "bob", "--hard-limit", "4MiB"];
    at.cluster.forebay(at.client(PLAIN)).unwrap().args(quota).run().unwrap();
    let output = run(at, PLAIN, &User::bob(), "dd if=/dev/zero of=../bob/large bs=4M count=256 2>&1 || true");
    assert!(output.contains("error writing '../bob/large': Disk quota exceeded"), "{output}");
    let stored = run(at, PLAIN, &User::bob(), "sync ../bob/large; stat -c %s ../bob/large");
    assert!(output.contains(&format!("\n{} bytes", stored.trim())) && !output.contains("closing"), "{output}{stored}");
}

fn channels_end_with_their_processes(at: &Mounted) {
    let pid = at.local_status(PLAIN).unwrap()["pid"].clone();
    let list = format!("cat /proc/{pid}/task/*/comm /proc/{pid}/maps 2>&1 | grep channel || true");
    let is_clean = || at.client(PLAIN).shell(&User::root(), &list).unwrap().is_empty();
    wait::until_true("the daemon has no channel thread or mapping", SOON, is_clean).unwrap();
}

fn a_sync_mount_takes_no_bypassed_write(at: &Mounted) {
    remount(at, PLAIN, ",sync");
    assert_eq!(measure(at, PLAIN, "dd if=/dev/zero of=synced bs=1M count=1 status=none").1, [0, 1 << 20]);
    assert!(unused_reason(at, PLAIN).contains("option sync"));
}

fn a_killed_daemon_is_an_error_and_not_a_hang(at: &Mounted) {
    let pid = at.local_status(CACHING).unwrap()["pid"].clone();
    run(at, CACHING, &User::root(), &format!("python3 /run/lab/shared/killed_daemon.py {pid} {}/small", dataset()));
}

#[test]
fn the_library_the_api_and_the_daemon_follow_their_rules() {
    macro_rules! named {
        ($($check:ident,)+) => { [$((stringify!($check), $check as fn(&Mounted))),+] };
    }
    let checks = named![
        a_checkpoint_bypasses_and_another_node_reads_it,
        every_node_of_a_shared_file_bypasses,
        writes_follow_the_rules,
        large_reads_follow_the_rules_on_both_mounts,
        two_epochs_deliver_each_byte_once,
        threads_that_follow_a_growing_file_read_each_byte_once,
        reads_follow_the_rules,
        bad_input_and_other_users_are_refused,
        the_c_api_follows_the_header_of_every_release,
        a_large_read_of_the_c_api_returns_the_files_bytes,
        every_header_has_the_same_layout,
        the_examples_work,
        a_process_in_its_own_namespaces_attaches,
        a_quota_refuses_the_write_and_keeps_earlier_bytes,
        channels_end_with_their_processes,
        a_sync_mount_takes_no_bypassed_write,
        a_killed_daemon_is_an_error_and_not_a_hang,
    ];
    let at = start();
    let failed = checks.into_iter().filter(|(name, check)| {
        let start = Instant::now();
        let result = catch_unwind(AssertUnwindSafe(|| check(&at)));
        println!("{:6.1} s  {name}", start.elapsed().as_secs_f64());
        result.is_err()
    });
    assert_eq!(failed.map(|(name, _)| name).collect::<Vec<_>>(), [""; 0]);
}

/// Writes, waits until the daemon has closed the idle channel, and writes again.
const IDLE: &str = "
import ctypes, os, time
fd = os.open('idle', os.O_CREAT | os.O_WRONLY)
os.write(fd, bytes(1 << 20))
address = next(int(line.split('-')[0], 16) for line in open('/proc/self/maps') if 'forebay-channel' in line)
while not ctypes.c_uint32.from_address(address).value & 1: time.sleep(0.5)
os.write(fd, bytes(1 << 20))
";

#[test]
fn long_an_idle_channel_is_closed_and_attached_again() {
    let at = Mounted::start(1, &settings()).unwrap();
    at.run(PLAIN, "true").unwrap();
    assert_eq!(measure(&at, PLAIN, &format!("python3 -c \"{IDLE}\"")).1, [2 << 20, 0]);
}

/// Holds a lock, stops the daemon until another node has taken the lock, and then writes twice: before and after
/// the client knows of the loss.
const LOSES_ITS_LOCK: &str = "
import errno, fcntl, os, signal, sys, time
fd, daemon = os.open('locked', os.O_CREAT | os.O_RDWR), int(sys.argv[1])
os.write(fd, bytes(1 << 20)); os.fsync(fd); fcntl.lockf(fd, fcntl.LOCK_EX)
os.kill(daemon, signal.SIGSTOP); open('/run/lab/shared/stopped', 'w').close()
while not os.path.exists('/run/lab/shared/taken'): time.sleep(0.1)
os.kill(daemon, signal.SIGCONT)
for _ in range(2):
    try: os.write(fd, bytes(1 << 20))
    except OSError as error: print(errno.errorcode[error.errno])
print(os.lseek(fd, 0, os.SEEK_CUR), os.fstat(fd).st_size)
";

#[test]
fn long_a_handle_that_lost_its_lock_cannot_write_through_a_channel() {
    let at = Mounted::start(2, &settings()).unwrap();
    at.lab.expect_logged(&["an application lost a file lock", "request failed*this client was unreachable"]);
    at.run(0, "true").unwrap();
    let holder = format!("python3 -c \"{LOSES_ITS_LOCK}\" {}", at.local_status(0).unwrap()["pid"]);
    let take = "import fcntl; fcntl.lockf(open('locked', 'r+'), fcntl.LOCK_EX); open('/run/lab/shared/taken', 'w')";
    let output = std::thread::scope(|scope| {
        let holder = scope.spawn(|| run(&at, 0, &User::root(), &holder));
        wait::until_true("the daemon is stopped", SOON, || at.lab.shared().join("stopped").exists()).unwrap();
        run(&at, 1, &User::root(), &format!("python3 -c \"{take}\""));
        holder.join().unwrap()
    });
    assert_eq!(output, "EIO\nEIO\n1048576 1048576\n");
}
