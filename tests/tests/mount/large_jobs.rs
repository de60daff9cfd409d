//! The request counts of many mounts in one directory, of mapped samples and of deep queues.

use std::time::Duration;

use forebay_tests::cluster::{KEY, MOUNT};
use forebay_tests::mounted::counters::growth;
use forebay_tests::{ClusterSettings, Mounted, User, paths, wait};

const DEADLINE: Duration = Duration::from_secs(240);
const MOUNTS: u32 = 16;

fn start(shards: u16) -> Mounted {
    Mounted::start(1, &ClusterSettings { hosts: 1, code: "1+0".into(), shards, ..ClusterSettings::default() }).unwrap()
}

fn root(at: &Mounted, script: &str) -> Result<String, forebay_tests::LabError> {
    at.client(0).command("/bin/bash").args(["-euo", "pipefail", "-c", script]).deadline(DEADLINE).run()
}

/// Mounts the filesystem at `/mnt/m0`, `/mnt/m1` and so on, each as a node of its own.
fn mount_many(at: &Mounted, options: &str) {
    let source = format!("{}/{}", at.cluster.addresses().join(","), at.cluster.filesystem());
    let options = format!("key={KEY},log={}/m$n.log,node_socket=none,name=m$n,{options}", paths::LOG);
    root(
        at,
        &format!(
            "for n in $(seq 0 {}); do mkdir /mnt/m$n; mount -t forebay {source} /mnt/m$n -o {options}; done",
            MOUNTS - 1
        ),
    )
    .unwrap();
}

/// Each mount creates this many files in one directory, by their full paths.
const CREATE: &str = "
import os, sys
tag, count = sys.argv[1], int(sys.argv[2])
for mount in range(16):
    if os.fork() == 0:
        for n in range(count):
            os.close(os.open(f'/mnt/m{mount}/shared/{tag}.{mount}.{n}', os.O_CREAT | os.O_WRONLY))
        os._exit(0)
assert all(os.wait()[1] == 0 for _ in range(16))
";

fn create(at: &Mounted, tag: &str, count: u32) -> Result<String, forebay_tests::LabError> {
    root(at, &format!("python3 -c \"{CREATE}\" {tag} {count}"))
}

fn requests_per_create(at: &Mounted, tag: &str, count: u32) -> f64 {
    let (_, [requests]) = growth(|| at.host_counts(["client_requests_meta"]), || create(at, tag, count)).unwrap();
    let each = requests as f64 / f64::from(MOUNTS * count);
    println!("{tag}: {each:.2} requests per create");
    each
}

/// While two mounts keep creating files, a third changes the directory, and they must see that at once.
const PERMISSIONS_STAY_EXACT: &str = "
import os, sys, threading, time
name, running = sys.argv[1], True
def create(mount):
    for n in range(10**6):
        if not running: return
        os.close(os.open(f'/mnt/m{mount}/{name}/busy.{mount}.{n}', os.O_CREAT | os.O_WRONLY))
threads = [threading.Thread(target=create, args=(mount,)) for mount in range(6)]
for thread in threads: thread.start()
try:
    for round in range(12):
        time.sleep(0.3)
        changer, mode = f'/mnt/m{[9, 0][round % 2]}/{name}', [0o700, 0o755, 0o750][round % 3]
        for change in (lambda: os.chmod(changer, mode), lambda: os.chown(changer, round, 0), lambda: os.mkdir(f'{changer}/d{time.time()}')):
            change()
            exact = os.stat(f'/mnt/m10/{name}')
            assert exact.st_mode & 0o777 == mode
            for seen in (os.stat(f'/mnt/m{mount}/{name}') for mount in range(6)):
                assert (seen.st_mode, seen.st_uid, seen.st_nlink) == (exact.st_mode, exact.st_uid, exact.st_nlink), (round, seen, exact)
finally:
    running = False
    for thread in threads: thread.join()
time.sleep(0.2)
assert len({(seen.st_size, seen.st_mtime_ns) for seen in (os.stat(f'/mnt/m{mount}/{name}') for mount in range(16))}) == 1
";

#[test]
fn sixteen_nodes_create_in_one_directory_with_few_requests_and_exact_permissions() {
    let mut at = start(16);
    at.cluster.unmount(at.client(0)).unwrap();
    at.cluster.restart_with("s1", &["--split-above=100000"]).unwrap();
    mount_many(&at, "dir_times=lazy");
    root(&at, "mkdir /mnt/m0/shared").unwrap();
    create(&at, "warm-up", 40).unwrap();
    let whole = requests_per_create(&at, "whole", 150);
    assert!(whole <= 3.0, "{whole} requests per create");
    // In another directory, because a cool-down without permissions leases follows, and would reach into the next count.
    root(&at, &format!("mkdir /mnt/m0/unsplit; python3 -c \"{PERMISSIONS_STAY_EXACT}\" unsplit")).unwrap();

    // Contention splits it at a sixteenth of the usual size.
    let round = std::cell::Cell::new(0);
    wait::until_true("the directory is split", DEADLINE, || {
        create(&at, &format!("more{}", round.replace(round.get() + 1)), 300).unwrap();
        let shards = root(&at, "cd /mnt/m0/shared; for n in $(seq 32); do touch probe.$$.$n; echo $(($(stat -c %i probe.$$.$n) % 1024)); done | sort -u");
        shards.unwrap().lines().count() > 8
    })
    .unwrap();
    // The steps of the split revoke permissions leases, so a cool-down without them can follow. It lasts for seconds.
    let mut cheap_rounds = 0;
    wait::until_true("the cool-down after the split is over", DEADLINE, || {
        let each = requests_per_create(&at, &format!("more{}", round.replace(round.get() + 1)), 40);
        // A round this short costs up to 5, and about 20 in a cool-down.
        cheap_rounds = if each <= 6.0 { cheap_rounds + 1 } else { 0 };
        cheap_rounds == 3
    })
    .unwrap();
    let split = requests_per_create(&at, "split", 150);
    assert!(split <= 4.0, "{split} requests per create");
    root(&at, &format!("python3 -c \"{PERMISSIONS_STAY_EXACT}\" shared")).unwrap();
    assert_eq!(root(&at, "ls -f /mnt/m3/shared | grep -c '^\\(whole\\|split\\)'").unwrap().trim(), "4800");
}

/// Takes 200 samples of 8 KiB from a mapped file.
const SAMPLES: &str = "
import mmap, os, random
tokens = mmap.mmap(os.open('tokens', os.O_RDONLY), 0, prot=mmap.PROT_READ)
for at in random.Random(1).sample(range(len(tokens) - 8192), 200):
    assert tokens[at : at + 8192] == bytes(8192)
";

#[test]
fn reads_fetch_little_for_samples_and_much_for_streams_and_deep_queues() {
    let mut at = start(2);
    at.run(0, "truncate -s 100G tokens; head -c 64M /dev/urandom | tee stream | sha256sum >sum").unwrap();
    at.remount(0).unwrap();
    let (_, [_, fetched, _]) = growth(|| at.path_bytes(0), || at.run(0, &format!("python3 -c \"{SAMPLES}\""))).unwrap();
    assert!(fetched / 200 <= 512 << 10, "{} bytes for each sample", fetched / 200);

    // What is read ahead is not fetched again.
    let chunk_bytes = || at.host_counts(["chunk_read_bytes"]);
    let (_, [read]) = growth(chunk_bytes, || at.run(0, "sha256sum <stream | cmp - sum")).unwrap();
    assert!((64 << 20..66 << 20).contains(&read), "{read}");
    at.remount(0).unwrap();
    let (_, [read]) = growth(chunk_bytes, || at.run(0, "head -c 16M stream | tail -c 1 >/dev/null; sleep 1")).unwrap();
    assert!((22 << 20..=(18 + 64) << 20).contains(&read), "{read}");

    // The host is stopped, so each read that the kernel has sent stays in the client.
    let host = at.cluster.daemon("s1").node().clone();
    let script = format!("cd {MOUNT}/alice; exec python3 -c \"{DEEP_QUEUE}\" {}", paths::SHARED);
    at.lab.expect_logged(&["this host stalled"]);
    std::thread::scope(|scope| {
        let reads = scope.spawn(|| root(&at, &script));
        let flag = |name: &str| at.lab.shared().join(name);
        wait::until_true("the file is open", DEADLINE, || flag("open").exists()).unwrap();
        host.shell(&User::root(), "pkill -STOP forebayd").unwrap();
        std::fs::write(flag("stopped"), "").unwrap();
        wait::until_true("all reads are submitted", Duration::from_secs(30), || flag("submitted").exists()).unwrap();
        host.shell(&User::root(), "pkill -CONT forebayd").unwrap();
        reads.join().unwrap().unwrap();
    });
}

/// Submits 512 direct reads. `io_submit` blocks while the mount has no room for another background request.
const DEEP_QUEUE: &str = "
import ctypes, mmap, os, platform, struct, sys, time
SETUP, SUBMIT, GETEVENTS = {'x86_64': (206, 209, 208), 'aarch64': (0, 2, 4)}[platform.machine()]
libc, context, shared = ctypes.CDLL(None), ctypes.c_ulong(), sys.argv[1]
fd, buffer = os.open('stream', os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 512 * 4096)
os.preadv(fd, [memoryview(buffer)[:4096]], 0)
start = ctypes.addressof(ctypes.c_char.from_buffer(buffer))
blocks = [ctypes.create_string_buffer(struct.pack('QIIHhIQQqQII', 0, 0, 0, 0, 0, fd, start + n * 4096, 4096, n << 17, 0, 0, 0)) for n in range(512)]
assert libc.syscall(SETUP, 512, ctypes.byref(context)) == 0
open(f'{shared}/open', 'w').close()
while not os.path.exists(f'{shared}/stopped'): time.sleep(0.01)
assert libc.syscall(SUBMIT, context, 512, (ctypes.c_void_p * 512)(*map(ctypes.addressof, blocks))) == 512
open(f'{shared}/submitted', 'w').close()
events = ctypes.create_string_buffer(512 * 32)
assert libc.syscall(GETEVENTS, context, 512, 512, events, None) == 512
assert all(event[2] == 4096 for event in struct.iter_unpack('QQqq', events))
with open('stream', 'rb') as file:
    assert all(buffer[n * 4096 :][:4096] == os.pread(file.fileno(), 4096, n << 17) for n in range(512))
";
