//! What the ranks of a job do to the same names at the same time, two on each of two nodes: none of them hears of the others but as on a
//! local filesystem.

use forebay_tests::{ClusterSettings, Mounted};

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
    let at = Mounted::start(2, &ClusterSettings::default()).expect("a cluster, mounted on two nodes");
    // The first command makes the user's folder, which is the superuser's alone until that is done.
    at.run(0, "true").unwrap();
    std::thread::scope(|scope| {
        for (rank, place) in RANKS.into_iter().enumerate() {
            let at = &at;
            scope.spawn(move || at.run(place, &format!("python3 -c '{PRELUDE}{program}' {rank}")).unwrap());
        }
    });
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
    race(
        r#"
log, seen, end = open("log", "ab", 0), b"", time.time() + 60
together()
if rank % 2:
    for n in range(400):
        log.write(b"%d%048d\n" % (rank, n))
        # Readers are to be at the end when the next line comes.
        time.sleep(0.002)
else:
    log = open("log", "rb", 0)
    while len(seen) < 40000 and time.time() < end: seen += log.read(65536)
    assert seen == open("log", "rb").read()
"#,
    );
}

/// A page was dropped and read again between the kernel's changing it and its sending the write.
#[test]
fn who_shares_a_page_reads_what_he_has_written() {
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

#[test]
fn both_nodes_see_one_tree_after_all_have_moved_and_removed_at_random() {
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
