//! Four ranks of a job, two on each of two nodes, race on the same files. Each must see only what it could see on a
//! local filesystem.

use forebay_tests::{ClusterSettings, LabError, Mounted, User};

/// The node of each rank.
const RANKS: [usize; 4] = [0, 0, 1, 1];

/// The start of every program. `together` is a barrier for all ranks, built on files outside the mount.
const PRELUDE: &str = r#"
import os, random, sys, time
rank, met = int(sys.argv[1]), 0
def together():
    global met
    met, end = met + 1, time.time() + 30
    open(f"/run/lab/shared/met-{met}-{rank}", "w").close()
    while not all(os.path.exists(f"/run/lab/shared/met-{met}-{other}") for other in range(4)):
        assert time.time() < end, "another rank has failed"
        os.sched_yield()
def write(path):
    with open(path, "w") as file: file.write("abc")
"#;

/// Runs a Python program as each rank. All ranks must succeed.
fn race(program: &str) -> Mounted {
    race_after("true", program)
}

/// Like [`race`], but first runs a script as root in the same directory.
fn race_after(script: &str, program: &str) -> Mounted {
    let at = Mounted::start(2, &ClusterSettings::small()).expect("a cluster, mounted on two nodes");
    // Create alice's directory before the ranks start, because only root can use it until that first command finishes.
    let folder = at.run(0, "pwd").unwrap();
    at.client(0).shell(&User::root(), &format!("cd {} && {script}", folder.trim())).unwrap();
    let run = |rank: usize| match at.run(RANKS[rank], &format!("python3 -c '{PRELUDE}{program}' {rank}")) {
        Ok(_) => None,
        // Omit the program text, which would bury the error.
        Err(LabError::CommandFailed { status, output, .. }) => Some(format!("rank {rank}, {status}: {output}")),
        Err(error) => Some(format!("rank {rank}: {error}")),
    };
    let failures: Vec<String> = std::thread::scope(|scope| {
        let ranks = [0, 1, 2, 3].map(|rank| scope.spawn(move || run(rank)));
        ranks.into_iter().filter_map(|rank| rank.join().unwrap()).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    at
}

#[test]
fn directory_is_visible_after_eexist() {
    race(
        r#"
for n in range(20):
    # The longer a directory is unchanged, the longer its short TTL.
    time.sleep(0.3)
    together()
    os.makedirs(f"out{n}", exist_ok=True)
    write(f"out{n}/{rank}")
"#,
    );
}

#[test]
fn o_creat_succeeds_while_others_unlink() {
    race(
        r#"
together()
for _ in range(300):
    os.close(os.open("lock", os.O_CREAT | os.O_RDWR))
    try: os.unlink("lock")
    except FileNotFoundError: pass
"#,
    );
}

#[test]
fn constantly_replaced_file_is_never_stale() {
    race(
        r#"
if rank == 0: write("latest")
together()
for _ in range(300 if rank % 2 else 1500):
    if rank % 2:
        write(f"next{rank}")
        os.rename(f"next{rank}", "latest")
    else:
        assert os.stat("latest").st_size == 3 and open("latest").read() == "abc"
"#,
    );
}

#[test]
fn long_constantly_replaced_symlink_is_never_stale() {
    race(
        r#"
if rank == 0: os.symlink("checkpoint", "latest")
together()
for _ in range(300 if rank % 2 else 1500):
    if rank % 2:
        os.symlink("checkpoint", f"next{rank}")
        os.rename(f"next{rank}", "latest")
    else:
        assert os.readlink("latest") == "checkpoint"
"#,
    );
}

/// Rank 0 calls `change(file, n)` for n = 1, 2, ... The other ranks call `check(file, n)` in a loop, with an n whose
/// change has completed. The first file gets many changes, so it is contended and not leased. The other 100 get few, so
/// leases are granted and revoked.
fn follow_changes(functions: &str) {
    race(&format!(
        r#"{functions}
import mmap
board = os.open("/run/lab/shared/board", os.O_CREAT | os.O_RDWR)
os.ftruncate(board, 4096)
done = memoryview(mmap.mmap(board, 4096)).cast("q")
for k, changes in enumerate([600] + [4] * 100):
    file = os.open(f"file{{k}}", os.O_CREAT | os.O_RDWR)
    together()
    end = time.time() + 120
    while done[k] < changes:
        assert time.time() < end
        if rank == 0:
            change(file, done[k] + 1)
            done[k] += 1
        elif done[k]: check(file, done[k])
"#
    ));
}

/// Cached pages around an in-flight request must not stay stale until its reply.
#[test]
fn read_during_local_write_sees_remote_write() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 0)
def check(file, n):
    if rank == 3: os.pwrite(file, b"beside", 20000)
    else: assert int(os.pread(file, 8, 0)) >= n
"#,
    );
}

/// A page written without a lease must not stay in the page cache until the file's mtime changes.
#[test]
fn long_mapping_sees_remote_overwrite_of_contended_page() {
    race(
        r#"
import mmap
file = os.open("file", os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 4096)
together()
page = mmap.mmap(file, 4096, prot=mmap.PROT_READ)
for n in range(1, 100):
    if rank == n % 2 * 2: os.pwrite(file, bytes([n]) * 4096, 0)
    together()
    assert rank != 2 - n % 2 * 2 or page[0] == n
    together()
"#,
    );
}

/// Given two concurrent replies with a file's size, the kernel keeps the first, which may be the stale one.
#[test]
fn long_all_readers_see_remote_file_growth() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 8 * n)
def check(file, n): assert os.pread(file, 8, 8 * n) == b"%8d" % n and os.lseek(file, 0, os.SEEK_END) > 8 * n
"#,
    );
}

/// Pages of a contended file are read without a lease. Invalidating them only a short time later would expose stale
/// data.
#[test]
fn mmap_and_sendfile_see_remote_writes() {
    follow_changes(
        r#"
pages, pipe = {}, os.pipe()
def change(file, n): os.pwrite(file, b"%8d" % n, 0)
def check(file, n):
    if file not in pages: pages[file] = mmap.mmap(file, 8, prot=mmap.PROT_READ)
    assert int(pages[file][:]) >= n
    assert os.sendfile(pipe[1], file, 0, 8) == 8 and int(os.read(pipe[0], 8)) >= n
"#,
    );
}

/// If `fstat` returns a size that the kernel itself has discarded, touching the new pages raises SIGBUS.
#[test]
fn long_file_is_mappable_up_to_its_fstat_size() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 4096 * n)
def check(file, n):
    with mmap.mmap(file, 0, prot=mmap.PROT_READ) as all: assert int(all[-8:]) >= n
"#,
    );
}

/// The write has seen the size from before the append, and waits for the page that the store reads, to zero its rest.
#[test]
fn store_and_write_after_a_remote_append_keep_its_bytes() {
    race(
        r#"
import mmap
for n in range(80):
    if rank == 2: os.pwrite(file := os.open(f"f{n}", os.O_CREAT | os.O_RDWR), b"a" * 5000, 0)
    together()
    if rank < 2: file = os.open(f"f{n}", os.O_RDWR)
    if rank == 0: pages = mmap.mmap(file, 5000)
    together()
    if rank == 2: os.pwrite(file, b"b" * 15000, 5000)
    together()
    if rank == 0:
        pages[4999] = ord("c")
        pages.flush()
    if rank == 1:
        # The store comes first, by a varying time.
        time.sleep(n / 30000)
        if n % 4 == 2: os.ftruncate(file, 20000)
        elif n % 4 == 3: os.posix_fallocate(file, 0, 20000)
        else: os.pwrite(file, b"b", [7000, 15000][n % 4])
    together()
    if rank < 3:
        found = os.pread(file, 30000, 0)
        assert found == b"a" * 4999 + b"c" + b"b" * 15000, (n, len(found), found.count(0))
"#,
    );
}

/// Mapped pages around an in-flight write must not stay stale until its reply.
#[test]
fn long_mapping_during_local_write_sees_remote_write() {
    follow_changes(
        r#"
pages = {}
def change(file, n): os.pwrite(file, b"%8d" % n, 0)
def check(file, n):
    if file not in pages: pages[file] = mmap.mmap(file, 8, prot=mmap.PROT_READ)
    if rank == 3: os.pwrite(file, b"beside", random.choice([100, 20000]))
    else: assert int(pages[file][:]) >= n
"#,
    );
}

/// If the kernel discards the smaller size, it pads reads with zeros up to its old size. The same can happen when a
/// READ uses up its retries under one lease.
#[test]
fn long_all_readers_see_remote_truncation() {
    follow_changes(
        r#"
def change(file, n):
    if n == 1: os.pwrite(file, b"x" * 8000, 0)
    os.ftruncate(file, 8000 - 8 * n)
def check(file, n):
    if rank == 1: return os.sched_yield()
    assert (found := os.pread(file, 64, 8000 - 8 * n - 8)) in (b"x" * 8, b""), (n, found)
    assert os.lseek(file, 0, os.SEEK_END) <= 8000 - 8 * n
"#,
    );
}

/// Through the page cache, the kernel would split an append that crosses a page boundary into two requests.
#[test]
fn appended_lines_stay_whole() {
    race(
        r#"
def lines(rank): return [f"{rank} {n} ".encode().ljust(1500, b".") + b"\n" for n in range(200)]
log = open("log", "ab", 0)
for n, line in enumerate(lines(rank)):
    if n % 5 == 0: together()
    log.write(line)
together()
found = open("log", "rb").readlines()
assert len(found) == 800 and [line for line in found if line.startswith(b"%d " % rank)] == lines(rank)
"#,
    );
}

/// The kernel ends a request at 256 pieces of memory, which are the pages that each buffer touches.
#[test]
fn the_largest_appends_stay_whole_from_unaligned_buffers() {
    race(
        r#"
LARGE, log = 1020 << 10, os.open("log", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
def line(rank, size): return b"%d" % rank * (size - 1) + b"\n"
for n in range(4):
    together()
    os.write(log, memoryview(b"x" + line(rank, LARGE))[1:])
    os.writev(log, [line(rank, 1280)[at:at + 10] for at in range(0, 1280, 10)])
together()
found = open("log", "rb").readlines()
assert sorted(found) == sorted(line(rank, size) for rank in range(4) for size in (LARGE, 1280) for n in range(4))
"#,
    );
}

/// A reader at the end of a log must not see zeros, or its own node's lines in place of the other node's.
#[test]
fn tailing_a_log_reads_correct_data() {
    follow_a_log("rb");
}

/// A read-write descriptor reads through the page cache, as all do before Linux 6.6. The last page must not stay stale
/// during an append.
#[test]
fn long_tailing_a_log_through_page_cache_reads_correct_data() {
    follow_a_log("r+b");
}

/// On each node, one rank appends lines and the other reads them through a descriptor opened with `mode`.
fn follow_a_log(mode: &str) {
    race(&format!(
        r#"
log, seen, end = open("log", "ab", 0), b"", time.time() + 60
together()
if rank % 2:
    for n in range(400):
        log.write(b"%d%048d\n" % (rank, n))
        # Readers are to be at the end when the next line comes.
        time.sleep(0.002)
else:
    log = open("log", "{mode}", 0)
    while len(seen) < 40000 and time.time() < end: seen += log.read(65536)
    whole = open("log", "rb").read()
    wrong = [(at, seen[at:at + 50], whole[at:at + 50]) for at in range(0, len(seen), 50) if seen[at:at + 50] != whole[at:at + 50]]
    assert seen == whole, (len(seen), len(whole), len(wrong), wrong[:1])
"#
    ));
}

/// The kernel adds an append to the size that it has, which can be from before the other node's append or truncation.
///
/// On each node, one rank changes files and reads them through the page cache. Both take turns under a lock outside the
/// mount, so each read has one correct result. The other ranks keep calling `read` and `stat`, which makes the kernel
/// discard replies.
#[test]
fn long_cached_reader_sees_the_size_after_appends_and_truncations_of_both_nodes() {
    race(
        r#"
import contextlib, fcntl, threading
failures, done = [], "/run/lab/shared/done-"
@contextlib.contextmanager
def turn(k):
    with open(f"/run/lab/shared/model{k}", "a") as model:
        fcntl.flock(model, fcntl.LOCK_EX)
        yield model, os.fstat(model.fileno()).st_size
def change(k):
    with turn(k) as (model, size):
        if size > 20000 if k % 2 else size > 500000 or random.random() < 0.2:
            os.ftruncate(writers[k], size := random.randint(0, min(size, 10000) if k % 2 else size))
        else: size += os.write(writers[k], b"x" * random.randint(1, 70000 if k % 2 else random.choice([100, 5000])))
        model.truncate(size)
def check(k):
    with turn(k) as (_, size):
        found = os.pread(readers[k], 1 << 20, 0)
        if found != b"x" * size: failures.append((size, len(found), found.count(0)))
def read(k): os.pread(readers[k], 1 << 20, random.choice([0, 20000]))
def stat(k): os.fstat(readers[k])
def repeat(work, k):
    rounds = range(500) if rank % 2 else iter(lambda: os.path.exists(done + "1") and os.path.exists(done + "3"), True)
    for _ in rounds:
        try: work(k)
        except OSError as error: failures.append(error)
        # Without pauses, some reply would nearly always correct the kernel before the check.
        time.sleep(random.random() * 0.01)
# A descriptor that is opened before the appenders uses the page cache.
readers = [os.open(f"file{k}", os.O_CREAT | os.O_RDONLY) for k in range(6)]
together()
writers = [os.open(f"file{k}", os.O_WRONLY | os.O_APPEND) for k in range(6)]
works = [change, check] if rank % 2 else [read, read, stat]
threads = [threading.Thread(target=repeat, args=(work, k)) for k in range(6) for work in works]
for thread in threads: thread.start()
for thread in threads: thread.join()
write(f"{done}{rank}")
assert not failures, (len(failures), failures[:5])
"#,
    );
}

/// A thread applies the reply to its `stat` when it runs again. A reply from between a truncation and an append must not
/// shrink the file then, although the kernel's size was too large for the mount's notification to change it.
#[test]
fn long_late_stat_reply_does_not_hide_a_remote_append() {
    race(
        r#"
import mmap
board, file = (os.open(path, os.O_CREAT | os.O_RDWR) for path in ("/run/lab/shared/board", "file"))
os.ftruncate(board, 4096)
steps, end, ROUNDS = memoryview(mmap.mmap(board, 4096)).cast("q"), time.time() + 120, 60
def reach(step):
    while steps[0] < step and time.time() < end: time.sleep(0.001)
    assert steps[0] >= step
together()
if rank == 0:
    # One process keeps a processor busy, on which the others seldom run.
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    for _ in range(12):
        if os.fork() == 0:
            os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
            while steps[0] < 4 * ROUNDS and time.time() < end: os.fstat(file)
            os._exit(0)
    while steps[0] < 4 * ROUNDS and time.time() < end: pass
elif rank == 1:
    short = []
    for n in range(2 * ROUNDS):
        reach(2 * n + 1)
        if (size := len(os.pread(file, 1 << 20, 0))) != steps[1]: short.append((n, size, steps[1]))
        steps[0] += 1
    assert not short, short
elif rank == 2:
    for n in range(2 * ROUNDS):
        reach(2 * n)
        if n % 2 == 0: os.pwrite(file, b"x" * 3000, 0)
        else:
            os.ftruncate(file, 100)
            # Some calls are to start before the append, and some after it.
            time.sleep(random.random() * 0.02)
            os.pwrite(file, b"x" * 100, 100)
            time.sleep(random.random() * 0.05)
        steps[1] = 200 if n % 2 else 3000
        steps[0] += 1
"#,
    );
}

/// A page can be dropped and read again after the kernel has modified it but before it sends the write. The writer must
/// still read its own data.
#[test]
fn long_writers_sharing_a_page_read_their_own_writes() {
    race(
        r#"
file = os.open(f"of-node-{rank // 2}", os.O_CREAT | os.O_RDWR)
os.ftruncate(file, 8192)
together()
for n in range(20000):
    os.pwrite(file, b"%8d" % n, 8 * rank)
    assert os.pread(file, 8, 8 * rank) == b"%8d" % n
"#,
    );
}

/// A page that was read again during a write must be invalidated before the write returns, not after.
#[test]
fn long_mapping_sees_local_writes_while_pages_are_dropped() {
    race(
        r#"
import mmap
board, file = (os.open(path, os.O_CREAT | os.O_RDWR) for path in ("/run/lab/shared/board", f"of-node-{rank // 2}"))
os.ftruncate(board, 4096), os.pwrite(file, b"%8d" % 0, 0)
together()
done, page = memoryview(mmap.mmap(board, 4096)).cast("q"), mmap.mmap(file, 8, prot=mmap.PROT_READ)
end, dropped = time.time() + 120, None
while (n := done[rank // 2]) < 30000:
    assert time.time() < end
    if rank % 2:
        assert int(page[:]) >= n
        # A page that lacks a write has to stay until that has returned.
        if n == dropped: continue
        dropped = n
        page.madvise(mmap.MADV_DONTNEED), os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
    else:
        os.pwrite(file, b"%8d" % (n + 1), 0)
        done[rank // 2] = n + 1
"#,
    );
}

/// Uses sticky directories that another user owns, like a site's shared ones, on different shards.
#[test]
fn long_cross_directory_replacement_is_atomic() {
    race_after(
        "mkdir -m 1777 d0 d1 d2 d3",
        r#"
if rank == 0: write("d0/file"), os.mkdir("d0/folder")
together()
for _ in range(150 if rank % 2 else 1000):
    if rank % 2:
        write(f"d{rank}/file"), os.mkdir(f"d{rank}/folder")
        for name in "file", "folder": os.rename(f"d{rank}/{name}", f"d0/{name}")
    else:
        assert open("d0/file").read() == "abc" and os.stat("d0/folder")
"#,
    );
}

/// A node that keeps entries cached which others exchanged just before or after its own exchange would find one file in
/// two places.
#[test]
fn rename_exchange_never_loses_or_duplicates_files() {
    let at = race(
        r#"
import ctypes, errno
AT_FDCWD, RENAME_EXCHANGE, libc, done = -100, 2, ctypes.CDLL(None, use_errno=True), 0
for round in range(24):
    slots = [f"{round}-{n}/slot" for n in range(4)]
    if rank == 0:
        for slot in slots: os.mkdir(os.path.dirname(slot)), (write if round % 3 else os.mkdir)(slot)
    together()
    for _ in range(random.choice([1, 2, 3, 10])):
        one, other = random.sample(slots, 2)
        if libc.renameat2(AT_FDCWD, one.encode(), AT_FDCWD, other.encode(), RENAME_EXCHANGE) == 0: done += 1
        else: assert ctypes.get_errno() == errno.ESTALE, ctypes.get_errno()
    together()
    found = [os.stat(slot).st_ino for slot in slots]
    assert len(set(found)) == 4, (round, found)
assert done > 12
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn long_nodes_agree_after_random_renames_and_removals() {
    let at = race(
        r#"
import errno
together()
for n in range(1000):
    def folder(): return f"{n // 100}-{random.choice([rank] * 8 + [0, 1, 2, 3])}" + random.choice(["", "", "/a", "/b"])
    def file(): return f"{folder()}/{random.randrange(4)}"
    call, *paths = random.choice([(os.mkdir, folder), (write, file)] * 3 + [(os.rename, folder, folder), (os.rename, file, file),
        (os.link, file, file), (os.unlink, file), (os.rmdir, folder), (os.listdir, folder), (os.stat, file)])
    try: call(*[path() for path in paths])
    except OSError as error:
        # ESTALE: a kernel cannot follow a directory that has moved while it is at a rename itself.
        assert error.errno in (errno.ENOENT, errno.EEXIST, errno.ENOTEMPTY, errno.EINVAL, errno.ESTALE), error
"#,
    );
    let [first, second] = [0, 1].map(|place| at.run(place, r"find . -printf '%p %i %n %s\n' | sort").unwrap());
    assert!(first.lines().count() > 20, "{first}");
    assert_eq!(first, second);
}

/// Each rank looks up each path, which exercises its node's cache. A listing would come from the shard.
#[test]
fn long_lookups_agree_after_random_changes() {
    race(
        r#"
import ctypes, errno, json, stat
def exchange(one, other): ctypes.CDLL(None).renameat2(-100, one.encode(), -100, other.encode(), 2)
def append(path):
    with open(path, "a") as file: file.write(str(random.random()) * random.choice([1, 100, 2000]))
def chmod(path): os.chmod(path, random.choice([0o700, 0o755, 0o777]))
def truncate(path): os.truncate(path, random.randrange(5000))
def label(path): os.setxattr(path, "user.label", b"%d" % random.randrange(1000))
def list_beside(path): [entry.stat() for entry in os.scandir(os.path.dirname(path))]
def look(path):
    for _ in range(10):
        try:
            found = os.stat(path)
            content = open(path).read() if stat.S_ISREG(found.st_mode) else sorted(os.listdir(path))
            labels = [os.getxattr(path, name).decode() for name in os.listxattr(path)]
            return [found.st_ino, found.st_mode, found.st_nlink, found.st_size, found.st_ctime_ns, labels, content]
        except OSError as error:
            # A kernel follows one directory at a time that has moved.
            if error.errno != errno.ESTALE: return error.errno
    raise AssertionError(f"{path} stays stale")
calls = [(call, 1) for call in (os.mkdir, os.rmdir, os.unlink, write, write, append, chmod, truncate, label, list_beside, look)]
calls += [(call, 2) for call in (os.rename, os.rename, exchange, exchange, os.link)]
for round in range(45):
    tops = [f"{round // 3}-{n}" for n in range(3)]
    paths = [f"{top}/{name}" for top in tops for name in ("a", "b", "0", "1", "a/0", "b/0")]
    if round % 3 == 0 and rank == round // 3 % 4:
        for top in tops: os.makedirs(f"{top}/a"), write(f"{top}/0"), write(f"{top}/1")
    together()
    for call, count in random.choices(calls, k=random.choice([0, 1, 3, 10, 30])):
        try: call(*random.choices(paths, k=count))
        except OSError as error:
            refusals = "ENOENT", "EEXIST", "ENOTDIR", "EISDIR", "EINVAL", "ENOTEMPTY", "EPERM", "ESTALE"
            assert errno.errorcode[error.errno] in refusals, error
    together()
    seen = {path: look(path) for path in paths + tops}
    with open(f"/run/lab/shared/seen-{rank}", "w") as file: json.dump(seen, file)
    together()
    for path, first in json.load(open("/run/lab/shared/seen-0")).items():
        assert seen[path] == first, (round, path, str(seen[path])[:200], str(first)[:200])
"#,
    );
}

/// Without the lock the kernel can drop a call, as the manual says.
#[test]
fn exchanges_under_a_lock_all_take_effect() {
    race_after(
        "echo a >a; echo b >b; touch lock; chown alice a b lock",
        r#"
import ctypes, fcntl
lock = open("lock")
for _ in range(75 + (rank == 0)):
    fcntl.flock(lock, fcntl.LOCK_EX)
    before = open("a").read()
    assert ctypes.CDLL(None).renameat2(-100, b"a", -100, b"b", 2) == 0 and open("b").read() == before
    fcntl.flock(lock, fcntl.LOCK_UN)
together()
assert open("a").read() == "b\n"
"#,
    );
}
