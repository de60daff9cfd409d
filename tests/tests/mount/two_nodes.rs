//! Cache coherence between two nodes: applications on one see the other's changes, through the kernel's caches.

mod failover;
mod growth;
mod snapshots;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use forebay_tests::node::{NodeChild, own_program};
use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(30);
/// The longest that a lease can block other clients, plus a margin.
const LEASE: Duration = Duration::from_secs(13);

fn start() -> Mounted {
    Mounted::start(2, &ClusterSettings::small()).expect("a cluster, mounted on two nodes")
}

/// A script that runs one command per input line and prints each result.
const HAND: &str = r#"
import contextlib, errno, fcntl, mmap, os, signal, struct, subprocess, sys
fds, maps = {}, {}
def stop(*_): raise OSError(errno.EINTR, "")
signal.signal(signal.SIGUSR1, stop)
def lock(kind, name, how):
    how = eval(how.replace("LOCK_", "fcntl.LOCK_"))
    if kind == "posix": return fcntl.lockf(fds[name], how)
    if kind == "flock": return fcntl.flock(fds[name], how)
    types = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}
    asked = struct.pack("hhqqi4x", types[how & ~fcntl.LOCK_NB], 0, 0, 0, 0)
    fcntl.fcntl(fds[name], fcntl.F_OFD_SETLK if how & fcntl.LOCK_NB else fcntl.F_OFD_SETLKW, asked)
def do(words):
    what, *rest = words
    if what == "open":
        name, path, flags = rest
        fds[name] = os.open(path, eval(flags.replace("O_", "os.O_")), 0o644)
    elif what == "pwrite": os.pwrite(fds[rest[0]], rest[2].encode(), int(rest[1]))
    elif what == "fill": os.pwrite(fds[rest[0]], rest[3].encode() * int(rest[2]), int(rest[1]))
    elif what == "write": os.write(fds[rest[0]], rest[1].encode())
    elif what == "pread": return os.pread(fds[rest[0]], int(rest[2]), int(rest[1])).decode()
    elif what == "fsync": os.fsync(fds[rest[0]])
    elif what == "ftruncate": os.ftruncate(fds[rest[0]], int(rest[1]))
    elif what == "map": maps[rest[0]] = mmap.mmap(fds[rest[0]], int(rest[1]), access=mmap.ACCESS_WRITE)
    elif what == "peek": return maps[rest[0]][int(rest[1]):int(rest[1]) + int(rest[2])].decode()
    elif what == "poke": maps[rest[0]][int(rest[1]):int(rest[1]) + len(rest[2])] = rest[2].encode()
    elif what == "wipe": maps[rest[0]][int(rest[1]):int(rest[1]) + int(rest[2])] = bytes(int(rest[2]))
    elif what == "copy": return str(os.copy_file_range(fds[rest[0]], fds[rest[1]], 1 << 30))
    elif what == "msync": maps[rest[0]].flush()
    elif what == "size": return str(os.stat(rest[0]).st_size)
    elif what == "mode": return oct(os.stat(rest[0]).st_mode & 0o7777)
    elif what == "chmod": os.chmod(rest[0], int(rest[1], 8))
    elif what == "mkdir": os.mkdir(rest[0])
    elif what == "rename": os.rename(*rest)
    elif what == "unlink": os.unlink(rest[0])
    elif what == "list": return " ".join(sorted(f"{e.name}:{e.stat().st_size}" for e in os.scandir(rest[0])))
    elif what == "churn":
        for n in range(int(rest[1])):
            os.close(os.open(f"{rest[0]}/churn{n % 7}", os.O_CREAT | os.O_RDWR, 0o644))
            os.stat(f"{rest[0]}/churn{n % 7}")
            if n % 3 == 0: os.unlink(f"{rest[0]}/churn{n % 7}")
    elif what == "reopen":
        for _ in range(int(rest[1])): os.close(os.open(rest[0], os.O_RDONLY))
    elif what == "lock": lock(*rest)
    elif what == "program":
        with open("/bin/sleep", "rb") as source, open(rest[0], "wb") as copy: copy.write(source.read())
        os.chmod(rest[0], 0o755)
    elif what == "run": fds[rest[0]] = subprocess.Popen(["sleep", "600"], executable=f"./{rest[0]}")
    elif what == "end": fds[rest[0]].kill(); fds.pop(rest[0]).wait()
    elif what == "flicker":
        while not os.path.exists("steady"):
            with contextlib.suppress(FileExistsError): os.link(*rest)
            with contextlib.suppress(FileNotFoundError): os.unlink(rest[1])
    elif what == "overwrite":
        for _ in range(200):
            with contextlib.suppress(OSError): os.close(os.open(rest[0], os.O_CREAT | os.O_WRONLY | os.O_TRUNC))
    elif what == "truncate": os.truncate(rest[0], 0)
    elif what == "pid": return str(os.getpid())
    elif what == "pause": os.kill(int(rest[0]), signal.SIGSTOP)
    elif what == "close": os.close(fds.pop(rest[0]))
for line in sys.stdin:
    try: said = do(line.split())
    except OSError as e: said = errno.errorcode[e.errno]
    print(said if said is not None else "ok", flush=True)
"#;

/// A handle to the [`HAND`] script on one node, connected by two FIFOs in the shared directory.
struct Hand {
    orders: std::fs::File,
    answers: std::io::BufReader<std::fs::File>,
    _child: NodeChild,
}

impl Hand {
    fn on(at: &Mounted, place: usize) -> Self {
        static HANDS: AtomicU32 = AtomicU32::new(0);
        let (shared, number) = (at.lab.shared(), HANDS.fetch_add(1, Ordering::Relaxed));
        let paths = ["orders", "answers"].map(|what| shared.join(format!("{what}-{number}")));
        for path in &paths {
            nix::unistd::mkfifo(path, nix::sys::stat::Mode::from_bits_truncate(0o666)).unwrap();
        }
        let inside = |what: &str| format!("/run/lab/shared/{what}-{number}");
        let script = format!("cd /mnt/forebay; exec python3 -c '{HAND}' <{} >{}", inside("orders"), inside("answers"));
        let node = at.client(place);
        let child =
            node.command("/bin/bash").args(["-c", &script]).spawn(&node.log_path(&format!("hand-{number}"))).unwrap();
        // Opening a FIFO blocks until its other end is opened, so open them in the same order as the shell.
        let orders = std::fs::OpenOptions::new().write(true).open(&paths[0]).unwrap();
        let answers = std::io::BufReader::new(std::fs::File::open(&paths[1]).unwrap());
        Self { orders, answers, _child: child }
    }

    fn tell(&mut self, order: &str) {
        use std::io::Write;
        writeln!(self.orders, "{order}").unwrap();
    }

    fn answer(&mut self) -> String {
        use std::io::BufRead;
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn asks(&mut self, order: &str) -> String {
        self.tell(order);
        self.answer()
    }

    fn does(&mut self, order: &str) {
        assert_eq!(self.asks(order), "ok", "{order}");
    }
}

#[test]
fn data_changes_are_visible_on_the_other_node() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    one.does("open f f O_CREAT|O_RDWR");
    other.does("open f f O_RDWR");
    one.does("pwrite f 0 aaaaaaaa");
    assert_eq!(other.asks("pread f 0 100"), "aaaaaaaa", "neither closed nor synced");
    other.does("pwrite f 4 bbbb");
    assert_eq!(one.asks("pread f 0 100"), "aaaabbbb");
    // Mapped pages.
    one.does("map f 8");
    other.does("map f 8");
    assert_eq!(one.asks("peek f 0 8"), "aaaabbbb");
    assert_eq!(other.asks("peek f 0 8"), "aaaabbbb");
    one.does("pwrite f 0 cc");
    assert_eq!(other.asks("peek f 0 8"), "ccaabbbb");
    other.does("poke f 6 dd");
    other.does("msync f");
    assert_eq!(one.asks("peek f 0 8"), "ccaabbdd");
    assert_eq!(one.asks("pread f 0 100"), "ccaabbdd");
    // Appends go to the real end of the file, not to this node's cached size.
    one.does("open a f O_WRONLY|O_APPEND");
    other.does("open a f O_WRONLY|O_APPEND");
    for round in 0..10 {
        one.does(&format!("write a <{round}>"));
        other.does(&format!("write a [{round}]"));
    }
    let whole: String = (0..10).map(|round| format!("<{round}>[{round}]")).collect();
    assert_eq!(one.asks("pread f 8 1000"), whole);
    assert_eq!(other.asks("size f"), (8 + whole.len()).to_string());
    other.does("ftruncate f 4");
    assert_eq!(one.asks("size f"), "4");
    assert_eq!(one.asks("pread f 0 100"), "ccaa");
    // The first exclusive create wins, even if the other node has cached a negative lookup.
    assert_eq!(one.asks("open x new O_RDONLY"), "ENOENT");
    other.does("open x new O_CREAT|O_EXCL|O_RDWR");
    assert_eq!(one.asks("open x new O_CREAT|O_EXCL|O_RDWR"), "EEXIST");
    one.does("open x new O_RDONLY");
    // No node writes a program that another runs, or runs one that another writes.
    one.does("program tool");
    for _ in 0..3 {
        other.does("run tool");
        for order in ["open w tool O_WRONLY|O_TRUNC", "open w tool O_RDWR", "truncate tool"] {
            assert_eq!(one.asks(order), "ETXTBSY", "{order}");
        }
        other.does("end tool");
        one.does("open w tool O_WRONLY");
        assert_eq!(other.asks("run tool"), "ETXTBSY");
        one.does("close w");
    }
    // The kernel sends a create for an existing file only if its name has appeared since the lookup.
    let size = one.asks("size tool");
    other.does("run tool");
    other.tell("flicker tool name");
    one.does("overwrite name");
    one.does("mkdir steady");
    assert_eq!((other.answer(), one.asks("size tool")), ("ok".to_owned(), size));
    other.does("end tool");
}

/// Both nodes buffer their records, which share pages. Nothing is synced or closed before it is checked.
#[test]
fn interleaved_records_of_two_nodes_are_buffered_and_coherent() {
    const RECORD: usize = 47_008;
    let at = start();
    let mut hands = [Hand::on(&at, 0), Hand::on(&at, 1)];
    hands[0].does("open f f O_CREAT|O_RDWR");
    hands[1].does("open f f O_RDWR");
    let mut expected = String::new();
    for round in 0..2 {
        for number in round * 60..(round + 1) * 60 {
            let letter = char::from(b'a' + (number % 26) as u8).to_string();
            hands[number % 2].does(&format!("fill f {} {RECORD} {letter}", number * RECORD));
            expected.push_str(&letter.repeat(RECORD));
        }
        for node in 0..2 {
            let said = own_program(at.client(node), "forebay").unwrap().args(["--json", "local", "status"]).run();
            let status: Value = serde_json::from_str(&said.unwrap()).unwrap();
            assert!(status["dirty_bytes"].as_u64() > Some(0), "node {node} writes through: {status}");
        }
        // Each write overlaps what the other node has just buffered, and whole pages that its kernel has.
        let border = expected.len() - RECORD;
        for (node, offset, letter) in [(0, border - 100, "X"), (1, border + 5000, "Y"), (0, border + 6000, "Z")] {
            hands[node].does(&format!("fill f {offset} 10000 {letter}"));
            expected.replace_range(offset..offset + 10_000, &letter.repeat(10_000));
        }
        // In the first round the size is asked first, and in the second the data.
        if round == 0 {
            assert_eq!(hands[1].asks("size f"), expected.len().to_string());
        }
        for node in [1, 0] {
            assert!(
                hands[node].asks("pread f 0 8000000") == expected,
                "node {node} reads other bytes in round {round}"
            );
            assert_eq!(hands[node].asks("size f"), expected.len().to_string());
        }
    }
}

#[test]
fn remote_changes_invalidate_a_delegated_directory() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    for round in 0..4 {
        let dir = format!("own{round}");
        one.does(&format!("mkdir {dir}"));
        one.does(&format!("open f {dir}/a O_CREAT|O_RDWR"));
        one.does("write f x");
        one.does("close f");
        // The kernel caches positive entries, negative entries and attributes, and serves them without requests.
        for _ in 0..2 {
            assert_eq!(one.asks(&format!("size {dir}/a")), "1");
            assert_eq!(one.asks(&format!("size {dir}/b")), "ENOENT");
            assert_eq!(one.asks(&format!("list {dir}")), "a:1");
        }
        other.does(&format!("rename {dir}/a {dir}/b"));
        assert_eq!(one.asks(&format!("size {dir}/a")), "ENOENT");
        assert_eq!(one.asks(&format!("size {dir}/b")), "1");
        other.does(&format!("chmod {dir}/b 600"));
        assert_eq!(one.asks(&format!("mode {dir}/b")), "0o600");
        assert_eq!(one.asks(&format!("list {dir}")), "b:1");
        other.does(&format!("open f {dir}/b O_RDWR"));
        other.does("pwrite f 1 yz");
        other.does("close f");
        assert_eq!(one.asks(&format!("list {dir}")), "b:3");
        other.does(&format!("unlink {dir}/b"));
        assert_eq!(one.asks(&format!("size {dir}/b")), "ENOENT");
        // The same while this node's applications keep changing the directory.
        one.tell(&format!("churn {dir} 4000"));
        for n in 0..5 {
            other.does(&format!("open f {dir}/other{n} O_CREAT|O_EXCL|O_RDWR"));
            other.does("write f x");
            other.does("close f");
        }
        assert_eq!(one.answer(), "ok");
        for n in 0..5 {
            assert_eq!(one.asks(&format!("size {dir}/other{n}")), "1");
        }
    }
}

/// After a rename, the kernel gives the new entry the old entry's timeout. It must not stay cached for seconds after
/// another node changes it.
#[test]
fn renamed_entry_expires_before_remote_changes() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    other.does("mkdir theirs");
    let fill = "cd /mnt/forebay && mkdir -p own/large own/small && touch own/small/x own/large/{1..400}";
    at.client(0).shell(&User::root(), fill).unwrap();
    for (old, into) in [(400, "own/small"), (399, "theirs")] {
        one.does(&format!("rename own/large/{old} {into}/new"));
        // The kernel's negative entry for the new name lasts 1 s, and there is no event to wait for when it expires.
        std::thread::sleep(Duration::from_millis(1200));
        other.does(&format!("rename {into}/new {into}/newer"));
        assert_eq!(one.asks(&format!("size {into}/new")), "ENOENT", "{into}");
    }
}

#[test]
fn concurrent_mkdir_has_exactly_one_winner() {
    let at = start();
    at.run(0, "mkdir race").unwrap();
    let make = "cd race; for i in $(seq 200); do mkdir d$i 2>/dev/null && echo d$i; done; true";
    let made: Vec<String> = std::thread::scope(|scope| {
        let makers: Vec<_> = [0, 0, 1, 1]
            .map(|place| {
                scope.spawn({
                    let at = &at;
                    move || at.run(place, make).unwrap()
                })
            })
            .into();
        makers.into_iter().map(|maker| maker.join().unwrap()).collect()
    });
    let mut names: Vec<&str> = made.iter().flat_map(|text| text.lines()).collect();
    names.sort_unstable();
    let all = names.len();
    names.dedup();
    assert_eq!((all, names.len()), (200, 200));
    for place in 0..2 {
        assert_eq!(at.run(place, "ls race | wc -l; stat -c %h race").unwrap(), "200\n202\n");
    }
}

#[test]
fn file_stays_openable_while_being_replaced() {
    let at = start();
    for place in 0..2 {
        let (mut writer, mut reader) = (Hand::on(&at, 0), Hand::on(&at, place));
        writer.does("open f there O_CREAT|O_RDWR");
        writer.does("close f");
        for _ in 0..150 {
            writer.does("open f next O_CREAT|O_RDWR");
            writer.does("write f x");
            writer.does("close f");
            reader.tell("reopen there 30");
            writer.does("rename next there");
            assert_eq!(reader.answer(), "ok", "on node {place}");
        }
    }
}

/// An unlinked file survives while an application has it open. A deferred close, which keeps the file open at its shard
/// for up to a minute so that reopening needs no RPC, must not delay the deletion.
#[test]
fn deferred_close_does_not_delay_deletion() {
    let at = start();
    let mut reader = Hand::on(&at, 1);
    at.run(0, "head -c 100k /dev/urandom >held; cp held read; sync -f .").unwrap();
    reader.does("open h alice/held O_RDONLY");
    reader.does("open r alice/read O_RDONLY");
    reader.does("close r");
    let inodes = || -> u64 { at.run(0, "df --output=iused . | tail -1").unwrap().trim().parse().unwrap() };
    let until_one_less = |before: u64| {
        let look =
            || Ok(if inodes() == before - 1 { wait::Seen::Yes(()) } else { wait::Seen::NotYet(inodes().to_string()) });
        wait::until("a file is gone", SOON, look).unwrap();
    };
    let before = inodes();
    at.run(0, "rm held read").unwrap();
    until_one_less(before);
    assert_eq!(reader.asks("pread h 0 0"), "", "it is open still");
    reader.does("close h");
    until_one_less(before - 1);
}

/// With a read cache on the node's local drive, repeated reads hit it even after the page cache is dropped, and another
/// node's writes are still visible.
#[test]
fn read_cache_is_used_and_never_stale() {
    const MIB: u64 = 1 << 20;
    let at = start();
    at.run(0, "mkdir set; head -c 20M /dev/urandom >set/big; seq 900000 >set/text; for n in $(seq 40); do head -c ${n}k /dev/urandom >set/$n; done; sync -f .")
        .unwrap();
    at.cluster.unmount(at.client(1)).unwrap();
    let refused = at.cluster.mount_command(at.client(1), ",cache=/none,cache_size=64MiB").output().unwrap();
    assert!(!refused.status.success() && refused.stderr.contains("a read cache in /none"), "{refused:?}");
    // Disable read-around, because its in-memory cache would serve reads that should hit the read cache.
    let options = format!(",cache={},cache_size=128MiB,read_around=0", forebay_tests::paths::DISK);
    at.cluster.mount_command(at.client(1), &options).run().unwrap();
    let cache = |field: &str| {
        let said = own_program(at.client(1), "forebay")?.args(["--json", "local", "status"]).run()?;
        let status = serde_json::from_str::<Value>(&said).ok();
        Ok(status.and_then(|status| status["read_cache"][field].as_u64()).unwrap_or_default())
    };
    let sums = "find set -type f | sort | xargs sha256sum";
    let expected = at.run(0, sums).unwrap();
    assert_eq!(at.run(1, sums).unwrap(), expected);
    // Drops the files from the page cache.
    let forget = "for f in set/*; do dd if=$f iflag=nocache count=0 status=none; done";
    // Data that arrives faster than the local drive can write it is not cached until it is read again.
    wait::until("repeated reads come from the read cache", SOON, || {
        let before = (cache("hit_bytes")?, cache("miss_bytes")?);
        at.run(1, forget)?;
        assert_eq!(at.run(1, sums)?, expected);
        let (hits, missed) = (cache("hit_bytes")? - before.0, cache("miss_bytes")? - before.1);
        let told = format!("{hits} bytes were here, {missed} were not");
        Ok(if hits >= 20 * MIB && missed <= MIB { wait::Seen::Yes(()) } else { wait::Seen::NotYet(told) })
    })
    .unwrap();
    at.run(0, "printf new | dd of=set/big conv=notrunc bs=1 seek=5000000 status=none; rm set/7; head -c 7k /dev/urandom >set/7; sync -f .").unwrap();
    at.run(1, forget).unwrap();
    assert_eq!(at.run(1, sums).unwrap(), at.run(0, sums).unwrap());
}

/// A stalled client daemon blocks others until its lease expires. Its unsynced data must not overwrite their later
/// writes, and the application that wrote it gets an error.
#[test]
fn stalled_client_loses_its_lease_and_dirty_data() {
    let at = start();
    let (mut still, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    still.does("open f f O_CREAT|O_RDWR");
    still.does("pwrite f 0 kept");
    still.does("fsync f");
    other.does("open f f O_RDWR");
    assert_eq!(other.asks("pread f 0 100"), "kept");
    // Writes go straight through while the file is contended, so wait until they are buffered again.
    wait::until("written data is buffered", SOON, || {
        still.does("pwrite f 0 late");
        let said = own_program(at.client(0), "forebay")?.args(["--json", "local", "status"]).run()?;
        let held = serde_json::from_str::<Value>(&said).ok().and_then(|status| status["dirty_bytes"].as_u64());
        Ok(if held > Some(0) { wait::Seen::Yes(()) } else { wait::Seen::NotYet(said) })
    })
    .unwrap();
    still.does("pwrite f 0 late");
    at.lab.expect_logged(&[
        "dropped writes that conflict with another node's changes",
        "request failed op=\"Fsync\"*this client was unreachable until its lease expired",
    ]);
    at.client(0).shell(&User::root(), "pkill -STOP -x forebay-client").unwrap();
    let since = Instant::now();
    other.does("pwrite f 0 else");
    other.does("fsync f");
    assert!(since.elapsed() < LEASE, "{:?}", since.elapsed());
    at.client(0).shell(&User::root(), "pkill -CONT -x forebay-client").unwrap();
    assert_eq!(still.asks("fsync f"), "EIO");
    wait::until("both see the same", SOON, || {
        let seen = still.asks("pread f 0 100");
        Ok(if seen == "else" { wait::Seen::Yes(()) } else { wait::Seen::NotYet(seen) })
    })
    .unwrap();
    assert_eq!(other.asks("pread f 0 100"), "else");
    // The client then works normally again.
    still.does("pwrite f 0 more");
    assert_eq!(other.asks("pread f 0 100"), "more");
}

/// The same for a delegated directory: a file whose name another node has taken stays beside it, and `fsync` reports that.
#[test]
fn stalled_client_loses_only_conflicting_directory_operations() {
    let at = start();
    let (mut still, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    let shell = |place, script: &str| at.client(place).shell(&User::root(), &format!("cd /mnt/forebay; {script}"));
    let client_pid = at.local_status(0).unwrap()["pid"].as_u64().unwrap();
    shell(0, "mkdir d").unwrap();
    still.does("open kept d/kept O_CREAT|O_RDWR");
    still.does("pwrite kept 0 kept");
    still.does("fsync kept");
    at.lab.expect_logged(&[
        "another node has taken a new file's name or directory",
        "request failed op=*this client was unreachable until its lease expired",
    ]);
    still.does("open late d/other O_CREAT|O_RDWR");
    still.does("pwrite late 0 mine");
    still.does("open replayed d/replayed O_CREAT|O_RDWR");
    // An idle client sends its log after 0.25 s. On a busy machine, starting a shell and `pkill` can take longer.
    still.does(&format!("pause {client_pid}"));
    let since = Instant::now();
    other.does("open other d/other O_CREAT|O_RDWR");
    assert!(since.elapsed() < LEASE, "{:?}", since.elapsed());
    at.client(0).shell(&User::root(), "pkill -CONT -x forebay-client").unwrap();
    still.does("fsync replayed");
    assert_eq!(still.asks("fsync late"), "EIO");
    let ino = shell(1, "stat -c %i d/other.conflict-*").unwrap();
    let wanted = format!("kept\nother\nother.conflict-{}\nreplayed\nmine", ino.trim());
    for place in [0, 1] {
        wait::until("both see the same", SOON, || {
            let seen = shell(place, "ls d; cat d/other d/other.conflict-*")?;
            Ok(if seen == wanted { wait::Seen::Yes(()) } else { wait::Seen::NotYet(seen) })
        })
        .unwrap();
    }
    assert_eq!(other.asks("open again d/kept O_RDONLY"), "ok");
    assert_eq!(other.asks("pread again 0 100"), "kept");
    // The client then works normally again.
    still.does("open late d/late O_CREAT|O_EXCL|O_RDWR");
    still.does("pwrite late 0 now");
    assert_eq!(other.asks("open late d/late O_RDWR"), "ok");
    assert_eq!(other.asks("pread late 0 100"), "now");
}

/// Waits until a process is blocked in the kernel on a file lock.
fn until_it_waits(at: &Mounted, place: usize, pid: &str) {
    wait::until("it waits for a lock", SOON, || {
        let call = at.client(place).shell(&User::root(), &format!("cat /proc/{pid}/syscall"))?;
        // `fcntl` and `flock`.
        let waits = ["72 ", "73 "].iter().any(|number| call.starts_with(number));
        Ok(if waits { wait::Seen::Yes(()) } else { wait::Seen::NotYet(call) })
    })
    .unwrap();
}

#[test]
fn locks_are_enforced_across_nodes() {
    let at = start();
    let (mut one, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    one.does("open f f O_CREAT|O_RDWR");
    other.does("open f f O_RDWR");
    let kinds = [("posix", "posix"), ("posix", "ofd"), ("ofd", "posix"), ("ofd", "ofd"), ("flock", "flock")];
    for (here, there) in kinds {
        one.does(&format!("lock {here} f LOCK_EX|LOCK_NB"));
        assert_eq!(other.asks(&format!("lock {there} f LOCK_EX|LOCK_NB")), "EAGAIN", "{here}, {there}");
        assert_eq!(other.asks(&format!("lock {there} f LOCK_SH|LOCK_NB")), "EAGAIN", "{here}, {there}");
        one.does(&format!("lock {here} f LOCK_SH"));
        other.does(&format!("lock {there} f LOCK_SH"));
        assert_eq!(one.asks(&format!("lock {here} f LOCK_EX|LOCK_NB")), "EAGAIN", "{here}, {there}");
        one.does(&format!("lock {here} f LOCK_UN"));
        other.does(&format!("lock {there} f LOCK_EX"));
        // Closing the descriptor also releases the lock.
        one.tell(&format!("lock {here} f LOCK_EX"));
        other.does("close f");
        assert_eq!(one.answer(), "ok", "{here}, {there}");
        other.does("open f f O_RDWR");
        one.does(&format!("lock {here} f LOCK_UN"));
    }
    one.does("lock flock f LOCK_EX");
    other.does("lock posix f LOCK_EX");
}

#[test]
fn lock_wait_ends_on_signal_or_holder_exit() {
    let at = start();
    let (mut one, mut other, mut third) = (Hand::on(&at, 0), Hand::on(&at, 1), Hand::on(&at, 1));
    [&mut one, &mut other, &mut third].into_iter().for_each(|hand| hand.does("open f f O_CREAT|O_RDWR"));
    let (holder, waiter) = (one.asks("pid"), other.asks("pid"));
    for kind in ["posix", "flock"] {
        one.does(&format!("lock {kind} f LOCK_EX"));
        other.tell(&format!("lock {kind} f LOCK_EX"));
        until_it_waits(&at, 1, &waiter);
        at.client(1).shell(&User::root(), &format!("kill -USR1 {waiter}")).unwrap();
        assert_eq!(other.answer(), "EINTR");
        // An interrupted waiter blocks no other process.
        one.does(&format!("lock {kind} f LOCK_UN"));
        third.does(&format!("lock {kind} f LOCK_EX"));
        third.does(&format!("lock {kind} f LOCK_UN"));
        one.does(&format!("lock {kind} f LOCK_EX"));
    }
    other.tell("lock posix f LOCK_EX");
    third.tell("lock flock f LOCK_EX");
    until_it_waits(&at, 1, &waiter);
    at.client(0).shell(&User::root(), &format!("kill -KILL {holder}")).unwrap();
    assert_eq!(other.answer(), "ok");
    assert_eq!(third.answer(), "ok");
}

/// A stalled client daemon loses the locks that others request. The former holder gets errors, so it cannot continue as
/// if it held them.
#[test]
fn lost_lock_gives_its_holder_eio() {
    let at = start();
    let (mut still, mut other) = (Hand::on(&at, 0), Hand::on(&at, 1));
    still.does("open f f O_CREAT|O_RDWR");
    still.does("pwrite f 0 mine");
    still.does("lock posix f LOCK_EX");
    other.does("open f f O_RDWR");
    at.lab.expect_logged(&[
        "an application lost a file lock*another client took it while this one was unreachable",
        "request failed op=\"Write\"*this client was unreachable until its lease expired",
        "lost a lease with unflushed data",
    ]);
    at.client(0).shell(&User::root(), "pkill -STOP -x forebay-client").unwrap();
    other.does("lock posix f LOCK_EX");
    other.does("pwrite f 0 else");
    at.client(0).shell(&User::root(), "pkill -CONT -x forebay-client").unwrap();
    assert_eq!(still.asks("pwrite f 0 mine"), "EIO");
    assert_eq!(still.asks("lock posix f LOCK_EX|LOCK_NB"), "EIO");
    assert_eq!(other.asks("pread f 0 100"), "else");
    other.does("lock posix f LOCK_UN");
    // The errors last until it closes and reopens the file.
    still.does("close f");
    still.does("open f f O_RDWR");
    still.does("lock posix f LOCK_EX");
    assert_eq!(still.asks("pread f 0 100"), "else");
    still.does("pwrite f 0 mine");
    assert_eq!(other.asks("pread f 0 100"), "mine");
}
