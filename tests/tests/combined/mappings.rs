//! Stores through shared mappings on two mounts.

use crate::scenario::{run, start};

/// `both` returns a file's path on each mount. `mapped` opens and maps one.
const PRELUDE: &str = r#"
import fcntl, mmap, os, random, struct, threading
def both(name, size):
    paths = [f"/mnt/forebay/{name}", f"/mnt/second/{name}"]
    with open(paths[0], "wb") as file: file.truncate(size)
    return paths
def mapped(path):
    fd = os.open(path, os.O_RDWR)
    return fd, mmap.mmap(fd, 0)
def read(path):
    with open(path, "rb") as file: return file.read()
def together(*works):
    threads = [threading.Thread(target=work) for work in works]
    for thread in threads: thread.start()
    for thread in threads: thread.join()
"#;

fn check(program: &str) {
    let at = start();
    run(&at, &format!("mount_fs demo /mnt/second; python3 - <<'END'\n{PRELUDE}{program}\nEND"));
    at.check_sound().unwrap();
}

#[test]
fn stores_to_different_bytes_of_a_page_all_survive() {
    check(
        r#"
random.seed(1)
for row, rows in (3072, 1000), (8, 50000), (1, 20001):
    for start in "holes", "old data", "written here":
        paths, want = both(f"{row}-{start}", row * rows), random.randbytes(row * rows)
        if start == "old data":
            with open(paths[0], "r+b") as file: file.write(random.randbytes(row * rows))
            for path in paths: read(path)
        nodes = [mapped(path) for path in paths]
        if start == "written here": os.pwrite(nodes[0][0], random.randbytes(row * rows), 0)
        for n in range(rows): nodes[n % 2][1][n * row : (n + 1) * row] = want[n * row : (n + 1) * row]
        if start == "holes": together(*[mapping.flush for _, mapping in nodes])
        for fd, mapping in nodes: mapping.flush(), mapping.close(), os.close(fd)
        assert all(read(path) == want for path in paths), (row, start)

# A store beside another node's write, and one that restores the bytes which a truncation has zeroed.
paths = both("mixed", 8192)
fd, mapping = mapped(paths[0])
mapping[0:4] = b"ours"
with open(paths[1], "r+b") as file: file.seek(4), file.write(b"them")
mapping.flush()
assert read(paths[1])[:8] == b"oursthem"
assert mapping[:8] == b"oursthem"
os.ftruncate(fd, 2), os.ftruncate(fd, 8192), read(paths[1])
mapping[2:4] = b"rs"
mapping.flush()
assert read(paths[1])[:8] == b"ours\0\0\0\0"
"#,
    );
}

#[test]
fn releasing_a_lock_publishes_mapped_stores() {
    check(
        r#"
for lock in fcntl.lockf, fcntl.flock:
    for release in fcntl.LOCK_UN, fcntl.LOCK_SH:
        nodes = [mapped(path) for path in both(f"{lock.__name__}-{release}", 4096)]
        for turn, (fd, mapping) in enumerate(nodes * 10):
            lock(fd, fcntl.LOCK_EX)
            mapping[0] += 1
            lock(fd, release)
            assert nodes[1 - turn % 2][1][0] == turn + 1, (lock, release, turn)
            lock(fd, fcntl.LOCK_UN)

# Closing any descriptor releases the process's locks.
paths = both("closed", 4096)
nodes = [mapped(path) for path in paths]
for turn in range(10):
    fd, mapping = nodes[turn % 2]
    fcntl.lockf(fd, fcntl.LOCK_EX)
    mapping[0] += 1
    os.close(os.open(paths[turn % 2], os.O_RDONLY))
assert nodes[0][1][0] == 10

# The lock of another file, released in each way.
paths, locks = both("counter", 4096), both("counter.lock", 0)
maps = [mapped(path)[1] for path in paths]
ways = [(lock, unlocks) for lock in (fcntl.flock, fcntl.lockf) for unlocks in (True, False)]
for turn, (lock, unlocks) in enumerate(way for way in ways for _ in range(10)):
    fd = os.open(locks[turn % 2], os.O_RDWR)
    lock(fd, fcntl.LOCK_EX)
    assert maps[turn % 2][0] == turn, (lock, unlocks, turn)
    maps[turn % 2][0] += 1
    lock(fd, fcntl.LOCK_UN) if unlocks else os.close(fd)

def count(path):
    fd, mapping = mapped(path)
    for _ in range(100):
        fcntl.flock(fd, fcntl.LOCK_EX)
        mapping[0] += 1
        fcntl.flock(fd, fcntl.LOCK_UN)
paths = both("racing", 4096)
together(*[lambda path=path: count(path) for path in paths])
assert read(paths[0])[0] == 200
"#,
    );
}

#[test]
fn a_mapping_made_after_much_io_undoes_no_other_store() {
    check(
        r#"
size = 80 << 20
paths = both("late", size)
fd = os.open(paths[0], os.O_RDWR)
for offset in range(0, size, 1 << 20): os.pwrite(fd, b"." * (1 << 20), offset)
os.fsync(fd), os.pread(fd, size, 0)
late, other = mmap.mmap(fd, 0), mapped(paths[1])[1]
for offset in 0, size - 4096: late[offset], other[offset + 1] = b"ab"
other.flush(), late.flush()
assert [other[offset : offset + 3] for offset in (0, size - 4096)] == [b"ab."] * 2
"#,
    );
}

/// Most bytes of 1.0 are zeros. Writing only the changed ones would leave a million extents with holes between them.
#[test]
fn array_of_numbers_is_not_cut_into_small_extents() {
    let at = start();
    let program = r#"
paths = both("ones", 8 << 20)
maps = [mapped(path)[1] for path in paths]
for node in 0, 1:
    for row in range(node, 1024, 2): maps[node][row * 8192 : (row + 1) * 8192] = struct.pack("d", 1.0) * 1024
for mapping in maps: mapping.flush()
assert read(paths[0]) == struct.pack("d", 1.0) * (1 << 20)
fd = os.open(paths[0], os.O_RDONLY)
assert os.lseek(fd, 0, os.SEEK_HOLE) == 8 << 20
"#;
    run(&at, &format!("mount_fs demo /mnt/second; python3 - <<'END'\n{PRELUDE}{program}\nEND"));
}

#[test]
fn stores_under_a_lost_lock_do_not_overwrite_the_next_holder() {
    let at = start();
    at.lab.expect_logged(&["lost a file lock", "lost a lease", "lost unsynced writes"]);
    let program = r#"
import signal, subprocess
client = int(subprocess.check_output(["pgrep", "-o", "-x", "forebay-client"]))
files = [both(f"f{n}", 4096) for n in range(24)]
os.fsync(os.open("/mnt/forebay", os.O_RDONLY))
for paths in files: read(paths[1])
held = [mapped(paths[0]) for paths in files]
for fd, mapping in held:
    fcntl.flock(fd, fcntl.LOCK_EX)
    mapping[:4] = b"AAAA"
os.kill(client, signal.SIGSTOP)
def take_over(path):
    fd = os.open(path, os.O_WRONLY)
    fcntl.flock(fd, fcntl.LOCK_EX), os.write(fd, b"BBBBBBBB"), os.fsync(fd), os.close(fd)
together(*[lambda paths=paths: take_over(paths[1]) for paths in files])
os.kill(client, signal.SIGCONT)
for fd, mapping in held:
    try: mapping.flush(), os.fsync(fd)
    except OSError: pass
    else: assert False, "the loss is not reported"
assert [read(paths[1])[:8] for paths in files] == [b"BBBBBBBB"] * len(files)
"#;
    run(&at, &format!("mount_fs demo /mnt/second; python3 - <<'END'\n{PRELUDE}{program}\nEND"));
}
