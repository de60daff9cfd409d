//! What a lock protects, and when it ends.

use forebay_tests::logs::provoked;

use crate::outages::with_two_mounts;
use crate::scenario::start;

#[test]
fn a_closed_file_is_never_locked_and_an_open_one_stays_so() {
    with_two_mounts(
        &start(),
        r#"
import struct
def flock(f, writes): fcntl.flock(f, (fcntl.LOCK_EX if writes else fcntl.LOCK_SH) | fcntl.LOCK_NB)
def ofd(f, writes): fcntl.fcntl(f, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK if writes else fcntl.F_RDLCK, 0, 0, 0, 0))
def is_free(lock, f):
    try: lock(f, False)
    except BlockingIOError: return False
    finally: os.close(f)
    return True
os.close(create(A / "f"))
for lock in flock, ofd:
    for top in A, B:
        reader = lambda: os.open(top / "f", os.O_RDONLY)
        for turn in range(100):
            writer, waiting = os.open(A / "f", os.O_RDWR), reader()
            lock(writer, True), os.write(writer, b"x" * 5000), os.close(writer)
            assert is_free(lock, waiting), (lock, top, turn)

        writer = os.open(A / "f", os.O_RDWR)
        lock(writer, True), os.close(os.dup(writer))
        assert not is_free(lock, reader()), "a duplicate was closed"
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[writer])
        os.close(writer)
        assert not is_free(lock, reader()), "a child has it"
        waiting = reader()
        child.communicate()
        assert is_free(lock, waiting), "the child has exited"
"#,
    );
}

#[test]
fn a_file_whose_lock_was_lost_stays_as_its_next_holder_has_left_it() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
(A / "d").mkdir()
other, image, logged = create(A / "d/other"), create(A / "image"), create(A / "d/logged")
os.write(other, b"kept"), os.fsync(other)
fcntl.flock(logged, fcntl.LOCK_EX), fcntl.flock(image, fcntl.LOCK_EX)
# The close puts this write into the operation log.
os.write(logged, b"late"), os.close(os.dup(logged))
with paused():
    with open(B / "d/logged", "r+b") as taken:
        fcntl.flock(taken, fcntl.LOCK_EX)
        seen_under_lock = taken.read()
    with open(B / "image", "r+b") as taken:
        fcntl.flock(taken, fcntl.LOCK_EX), taken.write(b"b" * MIB)

# The first of these begins before the client knows that its lock is gone.
fails(os.ftruncate, image, 0), fails(os.posix_fallocate, image, 0, 2 * MIB), fails(os.pwrite, image, b"a", 0)
fails(os.copy_file_range, other, image, 4, 0, 0)
import ctypes
KEEP_SIZE_AND_PUNCH_HOLE = 3
assert ctypes.CDLL(None).fallocate(image, KEEP_SIZE_AND_PUNCH_HOLE, ctypes.c_long(0), ctypes.c_long(MIB)) == -1
assert (B / "image").read_bytes() == b"b" * MIB
subprocess.run(["forebay", "local", "sync"], stderr=subprocess.DEVNULL)
assert (B / "d/logged").read_bytes() == seen_under_lock
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn the_holders_of_a_lost_lock_change_nothing_more_and_others_lose_nothing() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
def fork(work):
    """Runs a generator in a child. Each call of the result runs it to its next `yield`."""
    (go, may_go), (is_done, done) = os.pipe(), os.pipe()
    if not os.fork():
        try:
            os.close(may_go), os.read(go, 1)
            for _ in work(): os.write(done, b"."), os.read(go, 1)
        except BaseException: sys.excepthook(*sys.exc_info())
        finally: os._exit(0)
    os.close(done)
    def step():
        os.write(may_go, b".")
        assert os.read(is_done, 1), work
    return step
(A / "d").mkdir()
for name in "lock", "d/list", "d/old", "d/kept", "open", "mapped": (A / name).write_bytes(b"old")
subprocess.run(["forebay", "local", "sync"], check=True)

def holder():
    lock, f = os.open(A / "lock", os.O_RDONLY), os.open(A / "open", os.O_RDWR)
    stores = mmap.mmap(os.open(A / "mapped", os.O_RDWR), 0)
    subprocess.run(["flock", str(lock)], pass_fds=[lock], check=True)
    yield
    subprocess.run("echo new >tmp; mv tmp list; mkdir made; rm old", shell=True, cwd=A / "d", check=True)
    os.write(f, b"new")
    stores[:] = b"new"
    yield
    fails(os.mkdir, A / "late"), fails(os.chmod, A / "d/kept", 0), fails(os.unlink, A / "d/kept"), fails(os.ftruncate, f, 0)
    fails(os.open, A / "d/kept", os.O_WRONLY), fails(os.fsync, f), fails(stores.flush), fails(fcntl.flock, lock, fcntl.LOCK_UN)
    assert subprocess.run(["touch", A / "late"], stderr=subprocess.DEVNULL).returncode == 1
    yield
    os.close(lock), os.mkdir(A / "afterwards")
    yield
def bystander():
    lock, f = os.open(A / "lock", os.O_RDONLY), os.open(A / "d/kept", os.O_WRONLY)
    yield
    os.write(f, b"new")
    yield
    fcntl.flock(lock, fcntl.LOCK_EX), os.fsync(f), os.mkdir(A / "innocent")
    yield
holder, bystander = fork(holder), fork(bystander)
def state(top): return {str(it.relative_to(top)): it.is_dir() or it.read_bytes() for it in top.rglob("*")}
holder(), bystander(), bystander(), holder()
with paused(), open(B / "lock") as taken:
    fcntl.flock(taken, fcntl.LOCK_EX)
    under_lock = state(B)
holder(), bystander(), holder()
subprocess.run(["forebay", "local", "sync"], stderr=subprocess.DEVNULL)
assert under_lock["open"] == under_lock["mapped"] == b"old", under_lock
for top in B, A:
    assert state(top) == under_lock | {"d/kept": b"new", "innocent": True, "afterwards": True}, (state(top), under_lock)
"#,
    );
}
