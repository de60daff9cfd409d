"""A job that keeps every kind of state in its mount, and a rival on another node. Each exits with 0 if all was right.

Usage: job.py job|rival FLAGS [DATASET...]. Both run in one directory of the filesystem, which has the `listed` directory
that `prepare` makes. FLAGS is a local directory that both nodes see. Each activity is a process, which creates
FLAGS/ready-NAME once it has its state, and works until FLAGS/stop exists. The job needs the preload library.
"""

import contextlib
import ctypes
import fcntl
import hashlib
import mmap
import os
import random
import signal
import struct
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

MIB = 1 << 20
# The names are long, so that few files fill more than one `getdents` buffer.
LISTED = [f"{number:0240}" for number in range(200)]
SLOTS = 1024
role, flags = sys.argv[1], Path(sys.argv[2])


def data(seed: int, size: int) -> bytes:
    return (random.Random(seed).randbytes(4099) * (size // 4099 + 1))[:size]


def wait_for(name: str) -> str:
    while not (flags / name).exists():
        time.sleep(0.02)
    return (flags / name).read_text()


def announce(name: str, value: object = "") -> None:
    (flags / f".{name}").write_text(str(value))
    (flags / f".{name}").rename(flags / name)


def rounds(name: str, pause: float) -> Iterator[int]:
    """Counts until the test stops the job, and once more. Then announces the count."""
    number, is_last = 0, False
    while not is_last:
        is_last = (flags / "stop").exists() and number > 0
        yield number
        if number == 0:
            announce(f"ready-{name}")
        number += 1
        time.sleep(pause)
    announce(f"count-{name}", number)


def idle(name: str) -> None:
    announce(f"ready-{name}")
    wait_for("stop")


def append() -> None:
    log = os.open("records", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    for number in rounds("append", 0.005):
        os.write(log, b"record %d\n" % number)
    os.close(log)


def unpacked_size(number: int) -> int:
    return (0, 100, 5000, 70_000)[number % 4]


def unpack() -> None:
    for number in rounds("unpack", 0.02):
        if number % 20 == 0:
            os.makedirs(f"tree/{number // 20}")
        with open(f"tree/{number // 20}/{number}", "xb") as file:
            file.write(data(number, unpacked_size(number)))


def checkpoint() -> None:
    os.mkdir("checkpoints")
    for number in rounds("checkpoint", 0.2):
        Path("checkpoints/next").write_bytes(data(number, MIB + 77))
        os.rename("checkpoints/next", "checkpoints/last")


def hold_locks() -> None:
    with open("fcntl-lock", "w") as by_range, open("flock-lock", "w") as whole:
        fcntl.lockf(by_range, fcntl.LOCK_EX, 100, 50)
        fcntl.flock(whole, fcntl.LOCK_EX)
        idle("hold_locks")
        wait_for("count-compete")
        os.write(by_range.fileno(), b"a lost lock would fail this")
        os.write(whole.fileno(), b"a lost lock would fail this")
    announce("unlocked")


def wait_for_lock() -> None:
    wait_for("ready-hold_wanted")
    with open("wanted", "w") as wanted:
        announce("ready-wait_for_lock")
        fcntl.lockf(wanted, fcntl.LOCK_EX)
        assert (flags / "released").exists(), "got a lock that the rival holds"


def interrupt_wait() -> None:
    def check(*_: object) -> None:
        raise InterruptedError

    wait_for("ready-hold_wanted")
    with open("wanted", "w") as wanted, contextlib.suppress(InterruptedError):
        signal.signal(signal.SIGUSR1, check)
        waiter = os.getpid()
        if os.fork() == 0:
            idle("interrupt_wait")
            os.kill(waiter, signal.SIGUSR1)
            os._exit(0)
        fcntl.flock(wanted, fcntl.LOCK_EX)
        raise AssertionError("got a lock that the rival holds")
    announce("interrupted")


def store(name: str, parity: int, pause: float) -> None:
    """Counts in every second slot of a mapping. The other node has the slots between them, in the same pages."""
    with open("mapped", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        for number in rounds(name, pause):
            at = (number * 74 + parity) % SLOTS * 8
            struct.pack_into("Q", mapping, at, struct.unpack_from("Q", mapping, at)[0] + 1)
        mapping.flush()
    announce(f"flushed-{name}")


def store_even() -> None:
    store("store_even", 0, 0.005)


def watch_cached() -> None:
    """Keeps pages in the kernel, of a mapped file and of a closed one, and reads a third all the time."""
    assert Path("closed").read_bytes() == b"before"
    with open("quiet", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapping:
        assert mapping[:] == b"before" and not os.path.exists("later")
        for _ in rounds("watch_cached", 0.005):
            assert Path("reread").read_bytes() in (b"before", b"after!")
        wait_for("overwritten")
        assert mapping[:] == Path("closed").read_bytes() == Path("reread").read_bytes() == b"after!"
        assert os.path.exists("later")


def keep_unlinked() -> None:
    os.mkdir("private")
    with open("private/unlinked", "w+b", buffering=0) as unlinked, open("private/taken", "w+b", buffering=0) as taken:
        unlinked.write(data(1, 300_000))
        taken.write(data(2, 100))
        os.unlink("private/unlinked")
        idle("keep_unlinked")
        wait_for("overwritten")
        assert os.pread(unlinked.fileno(), MIB, 0) == data(1, 300_000)
        assert os.pread(taken.fileno(), MIB, 0) == data(2, 100) and not os.path.exists("private/taken")


def half_read() -> None:
    """Keeps a half-read directory, an open file and a working directory in the live tree, a snapshot and datasets."""
    here = Path.cwd()
    places = [here, here.parent / ".snapshots/before" / here.name, *map(Path, sys.argv[3:])]
    listings = [os.scandir(place / "listed") for place in places]
    seen = [[next(listing).name for _ in range(10)] for listing in listings]
    files = [os.open(place / "listed/big", os.O_RDONLY) for place in places]
    tops = [os.open(place, os.O_PATH) for place in places]
    os.chdir(places[-1] / "listed")
    idle("half_read")
    for listing, names, file, top in zip(listings, seen, files, tops, strict=True):
        assert sorted(names + [entry.name for entry in listing]) == sorted(["big", *LISTED])
        assert os.pread(file, MIB, 0) == data(3, 200_000)
        assert os.stat(f"listed/{LISTED[7]}", dir_fd=top).st_size == 0
    assert Path("big").read_bytes() == data(3, 200_000)


def preloaded() -> None:
    stream = os.open("preloaded", os.O_CREAT | os.O_EXCL | os.O_RDWR)
    for number in rounds("preloaded", 0.2):
        assert os.write(stream, data(number, MIB)) == MIB
    os.close(stream)


def churn() -> None:
    """Makes calls that fail, or leave a trace, if they run twice. The rival keeps this node from holding `shared`."""
    os.mkdir("own")
    wait_for("ready-disturb")
    log = os.open("shared/records", os.O_WRONLY | os.O_APPEND)
    for number in rounds("churn", 0.002):
        for top in ["own", "shared"]:
            os.mkdir(f"{top}/dir")
            file = os.open(f"{top}/file", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o400 if number % 2 else 0o600)
            assert os.write(file, b"%d" % number)
            os.close(file)
            os.link(f"{top}/file", f"{top}/dir/link")
            os.symlink("link", f"{top}/dir/symlink")
            os.rename(f"{top}/dir", f"{top}/moved")
            os.setxattr(f"{top}/moved", "user.mark", b"1", os.XATTR_CREATE)
            os.removexattr(f"{top}/moved", "user.mark")
            assert Path(f"{top}/moved/symlink").read_bytes() == b"%d" % number
            for name in ["file", "moved/link", "moved/symlink"]:
                os.unlink(f"{top}/{name}")
            os.rmdir(f"{top}/moved")
        os.write(log, b"churn %d\n" % number)
    os.close(log)


def disturb() -> None:
    os.mkdir("shared")
    log = os.open("shared/records", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    for number in rounds("disturb", 0.02):
        os.write(log, b"disturb %d\n" % number)
        assert "records" in os.listdir("shared")
    os.close(log)


def c_api() -> None:
    api, channel = ctypes.CDLL(None), ctypes.c_void_p()
    api.forebay_buffer_alloc.restype = ctypes.c_void_p
    stream, size = os.open("c_api", os.O_CREAT | os.O_EXCL | os.O_RDWR), MIB // 16
    assert api.forebay_channel_create(stream, ctypes.c_size_t(MIB), ctypes.byref(channel)) == 0
    buffer, file = api.forebay_buffer_alloc(channel, ctypes.c_size_t(size)), api.forebay_register(channel, stream)
    completion, source = ctypes.create_string_buffer(16), os.open("listed/big", os.O_RDONLY)
    read_only = api.forebay_register(channel, source)

    def channel_bytes() -> int:
        stats = ctypes.create_string_buffer(64)
        assert api.forebay_channel_stats(channel, stats) == 0
        return int(struct.unpack_from("Q", stats.raw)[0])

    def transfer(operation: int, number: int, of: int = file) -> None:
        assert api.forebay_submit(channel, struct.pack("IiQQQQ", operation, of, number * size, buffer, size, 0), 1) == 1
        assert api.forebay_wait(channel, completion, 1, 1, -1) == 1
        assert struct.unpack("Qq", completion.raw)[1] == size

    for number in rounds("c_api", 0.03):
        ctypes.memmove(buffer, data(number, size), size)
        transfer(2, number)
        transfer(1, number // 2)
        assert ctypes.string_at(buffer, size) == data(number // 2, size)
    before, deadline = channel_bytes(), time.monotonic() + 30
    while channel_bytes() == before:
        assert time.monotonic() < deadline, "the channel was not attached again"
        transfer(1, 0, read_only)
        assert ctypes.string_at(buffer, size) == data(3, size)
    os.close(stream)


def hold_wanted() -> None:
    with open("wanted", "w") as wanted:
        fcntl.lockf(wanted, fcntl.LOCK_EX)
        fcntl.flock(wanted, fcntl.LOCK_EX)
        idle("hold_wanted")
        wait_for("interrupted")
        announce("released")
        fcntl.lockf(wanted, fcntl.LOCK_UN)


def compete() -> None:
    wait_for("ready-hold_locks")
    with open("fcntl-lock", "r+") as by_range, open("flock-lock") as whole:
        for _ in rounds("compete", 0.02):
            with contextlib.suppress(BlockingIOError):
                fcntl.lockf(by_range, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 149)
                raise AssertionError("got the job's fcntl lock")
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(whole, fcntl.LOCK_SH | fcntl.LOCK_NB)
                raise AssertionError("got the job's flock lock")
        wait_for("unlocked")
        fcntl.lockf(by_range, fcntl.LOCK_EX)
        fcntl.flock(whole, fcntl.LOCK_EX)


def store_odd() -> None:
    store("store_odd", 1, 0.1)
    wait_for("flushed-store_even")
    expected = [0] * SLOTS
    for parity, name in enumerate(["store_even", "store_odd"]):
        for number in range(int(wait_for(f"count-{name}"))):
            expected[(number * 74 + parity) % SLOTS] += 1
    assert list(struct.unpack(f"{SLOTS}Q", Path("mapped").read_bytes())) == expected


def overwrite() -> None:
    """Changes what the job has cached. Sizes and times stay, so only an invalidation shows the change."""
    idle("overwrite")
    for name in ["quiet", "closed", "reread"]:
        before = os.stat(name)
        with open(name, "r+b") as file:
            file.write(b"after!")
        os.utime(name, ns=(before.st_atime_ns, before.st_mtime_ns))
    Path("later").touch()
    os.unlink("private/taken")
    announce("overwritten")


def compare() -> None:
    idle("compare")
    wait_for("job-ended")
    counted = ["append", "unpack", "checkpoint", "preloaded", "c_api", "churn", "disturb"]
    counts = {name: int(wait_for(f"count-{name}")) for name in counted}
    shared = Path("shared/records").read_text().splitlines()
    for name in ["churn", "disturb"]:
        assert [line for line in shared if line.startswith(name)] == [f"{name} {n}" for n in range(counts[name])]
    assert os.listdir("own") == [] and os.listdir("shared") == ["records"]
    assert Path("records").read_bytes() == b"".join(b"record %d\n" % number for number in range(counts["append"]))
    assert sum(len(files) for _, _, files in os.walk("tree")) == counts["unpack"]
    for number in range(counts["unpack"]):
        assert Path(f"tree/{number // 20}/{number}").read_bytes() == data(number, unpacked_size(number))
    assert os.listdir("checkpoints") == ["last"]
    assert Path("checkpoints/last").read_bytes() == data(counts["checkpoint"] - 1, MIB + 77)
    for name, size in [("preloaded", MIB), ("c_api", MIB // 16)]:
        expected = b"".join(data(number, size) for number in range(counts[name]))
        assert hashlib.sha256(Path(name).read_bytes()).digest() == hashlib.sha256(expected).digest(), name


def prepare() -> None:
    os.mkdir("listed")
    for name in LISTED:
        os.mknod(f"listed/{name}", 0o100644)
    Path("listed/big").write_bytes(data(3, 200_000))
    Path("mapped").write_bytes(bytes(SLOTS * 8))
    for name in ["quiet", "closed", "reread"]:
        Path(name).write_bytes(b"before")


def start(activity: Callable[[], None]) -> int:
    pid = os.fork()
    if pid == 0:
        try:
            activity()
        except BaseException:  # noqa: BLE001 - a child must not return into its parent's code
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return pid


ACTIVITIES: dict[str, list[Callable[[], None]]] = {
    "prepare": [prepare],
    "job": [
        *(append, unpack, checkpoint, hold_locks, wait_for_lock, interrupt_wait),
        *(store_even, watch_cached, keep_unlinked, half_read, preloaded, c_api, churn),
    ],
    "rival": [hold_wanted, compete, store_odd, overwrite, disturb, compare],
}
for _ in [start(activity) for activity in ACTIVITIES[role]]:
    if os.wait()[1] != 0:
        sys.exit(1)
announce(f"{role}-ended")
