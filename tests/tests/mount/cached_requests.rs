//! What a node's caches save on real mounts, by the client's counters, and that they stay coherent.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use forebay_tests::cluster::MOUNT;
use forebay_tests::mounted::counters::growth;
use forebay_tests::mounted::staged::{DATASET_MOUNT, dataset_path};
use forebay_tests::wait::{self, Seen};
use forebay_tests::{ClusterSettings, LabError, Mounted, User};

/// The node that changes files, and the one whose caches are observed.
const WRITER: usize = 0;
const READER: usize = 1;
const PORT: u16 = 9441;
const SOON: Duration = Duration::from_secs(120);
/// More than one page of the dataset mount's index.
const DATASET_FILES: u64 = 1100;
const MISSING_NAMES: u64 = 1000;
const LOOKUPS: [&str; 3] = ["forebay_client_fuse_requests_total", "mount=\"main\"", "opcode=\"lookup\""];

#[test]
fn caches_save_requests_and_stay_coherent() {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    let reader = at.client(READER);
    at.cluster.unmount(reader).unwrap();
    at.cluster.mount_command(reader, &format!(",metrics={}:{PORT}", reader.address())).run().unwrap();
    wait::until_true("the client serves metrics", SOON, || counts(&at, [&[]]).is_ok()).unwrap();
    a_reader_leaves_the_pages_of_other_nodes_alone(&at);
    streams_keep_no_pages(&at);
    missing_names_cost_no_rpcs(&at);
    names_in_a_quiet_directory_stay_in_the_kernel(&at);
    another_nodes_change_expires_those_names(&at);
    two_nodes_change_a_quiet_directory_at_once(&at);
}

/// For each list of words, the sum of the reader's series that contain all of them.
fn counts<const N: usize>(at: &Mounted, series: [&[&str]; N]) -> Result<[u64; N], LabError> {
    let (node, address) = (at.client(READER), at.client(READER).address());
    let get = format!("exec 3<>/dev/tcp/{address}/{PORT}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
    let page = node.shell(&User::root(), &get)?;
    Ok(series.map(|words| {
        let lines =
            page.lines().filter(|line| line.starts_with("forebay_") && words.iter().all(|word| line.contains(word)));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    }))
}

fn a_reader_leaves_the_pages_of_other_nodes_alone(at: &Mounted) {
    const BYTES: u64 = 8 << 20;
    at.run(WRITER, &format!("head -c {BYTES} /dev/urandom >checkpoint; sync checkpoint; sync -f .")).unwrap();
    let fetched = || -> Result<[u64; 2], LabError> {
        let status = at.local_status(READER)?;
        let bytes = |path: &str| status["paths"]["bytes"][path].as_u64().unwrap();
        Ok([bytes("fuse_bytes"), bytes("tcp_chunk_bytes") + bytes("rdma_bytes")])
    };
    let read = || growth(fetched, || at.run(READER, "cksum checkpoint")).unwrap();
    let (sum, [first, first_chunks]) = read();
    assert!(first >= BYTES && first_chunks >= BYTES, "{first} bytes read, {first_chunks} fetched");
    let again = || {
        at.run(WRITER, "dd if=checkpoint of=/dev/null bs=1 count=1 status=none; sync -f .").unwrap();
        read()
    };
    let (same, [second, second_chunks]) = at.with_pinned(READER, &format!("{MOUNT}/alice/checkpoint"), again).unwrap();
    assert_eq!(same, sum);
    // The first read counts as one: on a busy machine it also fetches parity for the chunks that are late.
    assert!(BYTES + second.max(second_chunks) <= BYTES * 13 / 10, "{second} bytes read again, {second_chunks} fetched");
}

/// Streams to two files, and then mixes writes with reads and stores through descriptors that came later.
const STREAMS: &str = r#"
import ctypes, mmap, os
MIB, SYS_CACHESTAT = 1 << 20, 451
def stream(name, access, mib, most_cached_mib):
    fd, block, counts = os.open(name, os.O_CREAT | access), mmap.mmap(-1, MIB), (ctypes.c_uint64 * 5)()
    block.write(b"." * MIB)
    for _ in range(mib): assert os.write(fd, block) == MIB
    if tuple(map(int, os.uname().release.split(".")[:2])) >= (6, 6):
        ctypes.CDLL(None).syscall(SYS_CACHESTAT, fd, bytes(16), counts, 0)
        assert counts[0] * mmap.PAGESIZE <= most_cached_mib * MIB, (name, counts[0])
    return fd
for name, access, mib, most_cached_mib in ("write-only", os.O_WRONLY, 4, 0), ("read-write", os.O_RDWR, 20, 16):
    fd, end = stream(name, access, mib, most_cached_mib), mib * MIB
    os.write(fd, b"a")
    reader, pages = os.open(name, os.O_RDONLY), mmap.mmap(os.open(name, os.O_RDWR), 0)
    pages[end - 4:] = b"1234b"
    os.pwrite(fd, b"c", end - 3), os.pwrite(fd, b"d", end + 1)
    assert pages[end - 5:] == b".1c34b"
    pages[end - 1] = ord("5")
    assert os.pread(reader, 100, end - 5) == b".1c35bd"
    pages.flush()
"#;

fn streams_keep_no_pages(at: &Mounted) {
    let count = || counts(at, [&["forebay_client_fuse_requests_total", "opcode=\"write\""]]);
    let (_, [writes]) = growth(count, || at.run(READER, &format!("python3 -c '{STREAMS}'"))).unwrap();
    // One for each MiB, and for each file three small ones and the write-back of two pages, at most three times.
    assert!((24..=24 + 2 * 9).contains(&writes), "{writes} WRITE requests");
    assert_eq!(at.run(WRITER, "tail -qc 7 write-only read-write").unwrap(), ".1c35bd.1c35bd");
}

fn missing_names_cost_no_rpcs(at: &Mounted) {
    let folder = at.cold_folder("set").unwrap();
    fs::create_dir(folder.join("small")).unwrap();
    for name in (0..DATASET_FILES).map(|number| number.to_string()).chain(["small/file".to_owned()]) {
        fs::write(folder.join(name), "").unwrap();
    }
    at.attach_cold().unwrap();
    at.import_dataset("set", "set", true).unwrap();
    let [main, datasets] = [MOUNT, DATASET_MOUNT].map(|mount| format!("{mount}{}", dataset_path("set")));
    let alice = |script: &str| at.client(READER).shell(&User::alice(), script);
    let cases = [("datasets", datasets.clone(), ":"), ("main", format!("{main}/small"), "ls")];
    for (mount, dir, first) in cases {
        let label = format!("mount=\"{mount}\"");
        let lookups = ["forebay_client_fuse_requests_total", label.as_str(), "opcode=\"lookup\""];
        let waits = ["forebay_client_fuse_waits_total", label.as_str(), "opcode=\"lookup\""];
        let count = || counts(at, [&["forebay_client_metadata_rpcs_total"], &lookups, &waits]);
        // A directory that has just been filled may count as contended, and then gets no lease for a while.
        let mut round = 0;
        wait::until("missing names cost at most 0.03 RPCs each", SOON, || {
            round += 1;
            let script =
                format!("cd {dir}; {first}; for n in $(seq {MISSING_NAMES}); do test ! -e no-{round}-$n; done");
            let (_, [rpcs, asked, waited]) = growth(count, || alice(&script))?;
            assert!(asked >= MISSING_NAMES, "{asked} lookups on the {mount} mount");
            let is_cheap = rpcs.max(waited) <= MISSING_NAMES * 3 / 100;
            Ok(if is_cheap { Seen::Yes(()) } else { Seen::NotYet(format!("{mount}: {rpcs} RPCs, {waited} waits")) })
        })
        .unwrap();
    }
    assert!(counts(at, [&["forebay_client_metadata_rpcs_total", "kind=\"frozen\""]]).unwrap()[0] > 0);

    // The kernel has never been told that this name is missing, so it must be there at once.
    fs::write(folder.join("late"), "").unwrap();
    at.import_dataset("set", "set", true).unwrap();
    alice(&format!("test -e {datasets}/late; test -e {datasets}/0; test ! -e {datasets}/later")).unwrap();
}

/// Makes a directory with the files `a` and `b`, all last modified an hour ago.
fn make_quiet(at: &Mounted, name: &str) {
    let dir = at.path(WRITER, name).unwrap();
    fs::create_dir(&dir).unwrap();
    let files = [dir.join("a"), dir.join("b")];
    for file in &files {
        fs::write(file, "").unwrap();
    }
    for path in files.iter().chain([&dir]) {
        File::open(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
    }
    at.run(WRITER, "sync -f .").unwrap();
}

fn exists(path: &Path) -> bool {
    match fs::symlink_metadata(path) {
        Ok(_) => true,
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

/// Waits until the reader's kernel finds `a` and `b` of a directory without requests.
fn until_cached(at: &Mounted, name: &str) {
    // The shell's working directory keeps the rest of the path out of the count. Neither a file's usual dentry nor
    // one of 0.1 s survives the pauses.
    let script = format!(
        "cd {MOUNT}/{name}; for n in 1 2 3 4; do for m in $(seq 50); do test -e a -a -e b; done; sleep 0.11; done"
    );
    wait::until("a repeated stat sends no request", SOON, || {
        let count = || counts(at, [&LOOKUPS, &["forebay_client_fuse_requests_total", "opcode=\"getattr\""]]);
        let (_, [lookups, getattrs]) = growth(count, || at.client(READER).shell(&User::root(), &script))?;
        // One for the directory, and one for each file.
        let is_cached = lookups <= 3 && getattrs <= 4;
        Ok(if is_cached { Seen::Yes(()) } else { Seen::NotYet(format!("{lookups} LOOKUP, {getattrs} GETATTR")) })
    })
    .unwrap();
}

fn names_in_a_quiet_directory_stay_in_the_kernel(at: &Mounted) {
    make_quiet(at, "quiet");
    until_cached(at, "quiet");
}

fn another_nodes_change_expires_those_names(at: &Mounted) {
    type Change = fn(&Path) -> std::io::Result<()>;
    let changes: [(&str, Change, [bool; 3]); 3] = [
        ("rename", |dir| fs::rename(dir.join("a"), dir.join("c")), [false, true, true]),
        ("unlink", |dir| fs::remove_file(dir.join("b")), [true, false, false]),
        ("create", |dir| fs::write(dir.join("c"), ""), [true, true, true]),
    ];
    for (name, change, expected) in changes {
        make_quiet(at, name);
        until_cached(at, name);
        let (dir, is_done) = (at.path(READER, name).unwrap(), AtomicBool::new(false));
        let look = || ["a", "b", "c"].map(|file| exists(&dir.join(file)));
        std::thread::scope(|scope| {
            // A failed assertion ends the loop too.
            let _stop = std::mem::DropGuard::new((), |()| is_done.store(true, Relaxed));
            assert_eq!(look(), [true, true, false]);
            // This keeps the dentries in use, however long the change takes to begin.
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    look();
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
            change(&at.path(WRITER, name).unwrap()).unwrap();
            assert_eq!(look(), expected, "after another node's {name}");
        });
    }
}

/// Each kernel holds the directory's lock, which the expiry of its dentries needs, while it waits for the other node.
fn two_nodes_change_a_quiet_directory_at_once(at: &Mounted) {
    make_quiet(at, "both");
    until_cached(at, "both");
    let [one, other] = [WRITER, READER].map(|place| at.path(place, "both").unwrap());
    let look = |dir: &Path| ["a", "b", "c"].map(|file| exists(&dir.join(file)));
    assert_eq!([look(&one), look(&other)], [[true, true, false]; 2]);
    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| fs::rename(one.join("a"), one.join("c")).unwrap());
        fs::remove_file(other.join("b")).unwrap();
    });
    // A deadlock would last until the requests time out, after a minute.
    assert!(start.elapsed() < Duration::from_secs(30), "{:?}", start.elapsed());
    assert_eq!([look(&one), look(&other)], [[false, false, true]; 2]);
}
