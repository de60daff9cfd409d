//! What the ranks of a job do to the same names at the same time, two on each of two nodes: none of them hears of the others but as on a
//! local filesystem.

use forebay_tests::{ClusterSettings, LabError, Mounted, User};

/// The node of each rank.
const RANKS: [usize; 4] = [0, 0, 1, 1];

/// What all programs begin with. `together` waits for all ranks, by files outside the mount.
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

/// Runs a Python program as each rank; all must end well.
fn race(program: &str) -> Mounted {
    race_after("true", program)
}

/// [`race`], after a script of the superuser in the same folder.
fn race_after(script: &str, program: &str) -> Mounted {
    let at = Mounted::start(2, &ClusterSettings::default()).expect("a cluster, mounted on two nodes");
    // The first command makes the user's folder, which is the superuser's alone until that is done.
    let folder = at.run(0, "pwd").unwrap();
    at.client(0).shell(&User::root(), &format!("cd {} && {script}", folder.trim())).unwrap();
    let run = |rank: usize| match at.run(RANKS[rank], &format!("python3 -c '{PRELUDE}{program}' {rank}")) {
        Ok(_) => None,
        // Without the program, which would hide it.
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
fn who_hears_that_a_directory_exists_finds_it() {
    race(
        r#"
for n in range(20):
    # The longer a directory is left alone, the longer it is believed without a lease.
    time.sleep(0.3)
    together()
    os.makedirs(f"out{n}", exist_ok=True)
    write(f"out{n}/{rank}")
"#,
    );
}

#[test]
fn a_lock_file_that_others_remove_is_opened_or_made() {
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
fn a_file_that_is_replaced_without_pause_is_never_stale() {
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
fn long_a_symlink_that_is_replaced_without_pause_is_never_stale() {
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

/// Rank 0 calls `change(file, n)` with n = 1, 2, ...; the others call `check(file, n)` without pause, with an n whose change has ended.
/// Files are in dispute and nobody has a lease where there is one of them, and leases come and go where there are many.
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

/// Pages around a request under way stayed until it was answered.
#[test]
fn a_read_beside_a_write_of_its_node_sees_what_another_node_has_written() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 0)
def check(file, n):
    if rank == 3: os.pwrite(file, b"beside", 20000)
    else: assert int(os.pread(file, 8, 0)) >= n
"#,
    );
}

/// What was written without a lease stayed in the kernel, which only a new time of the file made it forget.
#[test]
fn long_who_has_written_a_page_in_dispute_sees_in_a_mapping_what_another_node_writes_over_it() {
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

/// Of two answers with a file's size the kernel kept the first.
#[test]
fn long_all_readers_of_a_node_get_to_the_end_of_what_another_node_has_written() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 8 * n)
def check(file, n): assert os.pread(file, 8, 8 * n) == b"%8d" % n and os.lseek(file, 0, os.SEEK_END) > 8 * n
"#,
    );
}

/// Pages of a file in dispute were read without a lease, and forgotten a moment later.
#[test]
fn mappings_and_sendfile_see_what_another_node_has_written() {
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

/// `fstat` told a size that the kernel had dropped, and who touched what was new got SIGBUS.
#[test]
fn long_a_file_can_be_mapped_as_far_as_fstat_says() {
    follow_changes(
        r#"
def change(file, n): os.pwrite(file, b"%8d" % n, 4096 * n)
def check(file, n):
    with mmap.mmap(file, 0, prot=mmap.PROT_READ) as all: assert int(all[-8:]) >= n
"#,
    );
}

/// Pages around a write under way stayed until it was answered.
#[test]
fn long_a_mapping_beside_a_write_of_its_node_sees_what_another_node_has_written() {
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

/// The kernel dropped the smaller size, and filled up with zeros to the one that it had. So it did where a READ had spent its tries under one lease.
#[test]
fn long_all_readers_of_a_node_find_the_end_where_another_node_has_cut_a_file_off() {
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

/// The kernel sent an append that crossed the end of a page in two parts.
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

/// It saw zeros, and lines of its own node where the other's were.
#[test]
fn who_follows_a_log_reads_what_is_in_it() {
    follow_a_log("rb");
}

/// Who may write too reads from the kernel's pages, as everybody does before Linux 6.6. The last one stayed as it was beside an append.
#[test]
fn long_who_follows_a_log_through_pages_reads_what_is_in_it() {
    follow_a_log("r+b");
}

/// One rank of each node appends lines, and the other reads them by a file that it has opened in this mode.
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

/// A page was dropped and read again between the kernel's changing it and its sending the write.
#[test]
fn long_who_shares_a_page_reads_what_he_has_written() {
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

/// Such a page was forgotten only after the write had been answered.
#[test]
fn long_a_mapping_has_what_its_node_has_written_though_pages_are_dropped_without_pause() {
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

/// In directories of different shards that belong to somebody else and are sticky, as a site's own are.
#[test]
fn long_what_is_replaced_from_other_directories_is_there_all_the_while() {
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

/// Nodes went on believing names that others had exchanged just before or after them, and found one file in two places.
#[test]
fn what_is_exchanged_between_directories_is_never_lost_or_doubled() {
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
fn long_both_nodes_see_one_tree_after_all_have_moved_and_removed_at_random() {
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

/// Each rank asks by name, so that what its node believes shows: a listing would come from the shard.
#[test]
fn long_all_ranks_find_the_same_by_every_name_after_all_have_changed_things_at_random() {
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
