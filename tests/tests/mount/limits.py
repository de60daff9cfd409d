"""Workloads that exceed the filesystem's limits. `limits.rs` runs them.

    python3 limits.py GROUP SEED TIMES DIRECTORY...

Runs each workload of a group in each directory with the same random choices, at TIMES the limits that it names.
$LIMITS has the text of `fs/types/src/limits.rs`.
"""

import errno
import fcntl
import mmap
import os
import re
import struct
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random

Workload = Callable[[Random, int], None]

PAGE = 4096
group, seed, TIMES = sys.argv[1], sys.argv[2], int(sys.argv[3])
IS_FULL = TIMES >= 10
LIMITS: dict[str, int] = {}
for name, value in re.findall(r"pub const (\w+): \w+ = (.*);", os.environ["LIMITS"]):
    value = re.sub(r"i(\d+)::MAX", r"(2**\1 // 2 - 1)", re.sub(r" as \w+", "", value).replace("/", "//"))
    LIMITS[name] = eval(value, {}, LIMITS)
workloads: list[tuple[Workload, int]] = []


def drives(of_group: str, *names: str) -> Callable[[Workload], Workload]:
    """Declares a workload, which gets a random generator and TIMES the largest of the limits."""

    def declare(work: Workload) -> Workload:
        if of_group == group:
            workloads.append((work, TIMES * max(LIMITS[name] for name in names)))
        return work

    return declare


def create(name: str) -> int:
    return os.open(name, os.O_CREAT | os.O_RDWR, 0o644)


def finish(*files: int) -> None:
    for file in files:
        os.fsync(file)
        os.close(file)


def mark(rng: Random, file: int, count: int, stride: int, first: int = 0) -> None:
    """Writes a few bytes in each of `count` records."""
    for n in range(count):
        os.pwrite(file, rng.randbytes(rng.randint(1, min(8, stride - 1))), first + n * stride)


def in_threads(work: Callable[[int, int], None], count: int = 8) -> None:
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(work, range(count), [count] * count))


def refused(number: int, call: Callable[..., object], *arguments: object) -> None:
    try:
        call(*arguments)
    except OSError as error:
        assert error.errno == number, (call, error)
    else:
        raise AssertionError(f"{call} was not refused")


# The shapes of data. These files go through snapshots, copies and the tiers.


@drives("data", "EXTENTS_PER_MESSAGE", "EXTENTS_PER_COMMIT")
def flags_in_records(rng: Random, count: int) -> None:
    for name in "flags", "flags-compressed":
        file, stride = create(name), 4 * rng.randint(4, 60)
        os.write(file, rng.randbytes(count * stride) if name == "flags" else b"text" * (count * stride // 4))
        os.fsync(file)
        mark(rng, file, count, stride)
        finish(file)


@drives("data", "EXTENTS_PER_MESSAGE", "EXTENTS_PER_EXCHANGE", "BLOCK_BYTES")
def fragments_between_holes(rng: Random, count: int) -> None:
    # The first is evicted together with other small files, and the second alone.
    for name, stride in ("sparse-small", rng.randint(2, 20)), ("sparse", (5 << 20) // count + rng.randrange(100)):
        file = create(name)
        mark(rng, file, count, stride)
        finish(file)


@drives("data", "EXTENTS_PER_MESSAGE")
def matrix_by_columns(rng: Random, rows: int) -> None:
    file, columns = create("matrix"), 3
    for column in rng.sample(range(columns), columns):
        for row in range(rows):
            os.pwrite(file, rng.randbytes(8), 8 * (row * columns + column))
        if rng.random() < 0.5:
            os.fsync(file)
    finish(file)


@drives("data", "EXTENTS_PER_COMMIT")
def threads_mark_pages(rng: Random, pages: int) -> None:
    file, (written, stored) = create("pages"), rng.sample(range(PAGE), 2)
    os.ftruncate(file, pages * PAGE)
    with mmap.mmap(file, 0) as mapped:

        def work(first: int, step: int) -> None:
            for page in range(first, pages, step):
                os.pwrite(file, bytes([1 + page % 251]), page * PAGE + written)
                # Every other page, so that the kernel's write-back is scattered too.
                if page % 2:
                    mapped[page * PAGE + stored] = 1 + page % 241

        in_threads(work)
        mapped.flush()
    finish(file)


@drives("pages", "EXTENTS_PER_COMMIT")
def threads_mark_256_mib(rng: Random, _: int) -> None:
    threads_mark_pages(rng, (256 << 20) // PAGE)


@drives("data", "INLINE_MAX", "INLINE_BYTES_PER_EXCHANGE", *["BODY_MAX_BYTES"] * IS_FULL)
def synced_appends(rng: Random, size: int) -> None:
    file = create("appended")
    while size > 0:
        size -= os.write(file, rng.randbytes(LIMITS["INLINE_MAX"] - rng.choice([0, 0, 1, 99])))
        os.fsync(file)
    finish(file)


@drives("data", "CHUNK_MAX_BYTES", "COMPRESSION_BLOCK_BYTES", "FRAME_MAX_BYTES", "PAYLOAD_MAX_BYTES", "COLD_READ_BYTES")
def one_large_write(rng: Random, size: int) -> None:
    file = create("large")
    data = rng.randbytes(size // 2) + b"text" * (size // 8)
    assert os.pwrite(file, data, rng.randrange(PAGE)) == len(data)
    finish(file)


@drives("copies", "EXTENTS_PER_COPY")
def copy_and_cut(rng: Random, _: int) -> None:
    os.mkdir("copies")
    for name, to in ("flags", "flags-copy"), ("sparse", "copies/sparse"), ("matrix", "copies/matrix"):
        source, file = os.open(name, os.O_RDONLY), create(to)
        while os.copy_file_range(source, file, 1 << 30):
            pass
        os.close(source)
        os.ftruncate(file, int(os.fstat(file).st_size * rng.uniform(0.3, 0.7)))
        finish(file)


@drives("overwrites", "EXTENTS_PER_MESSAGE")
def flags_in_cold_files(rng: Random, count: int) -> None:
    for name in "large", "appended":
        file = create(name)
        mark(rng, file, count, os.fstat(file).st_size // count - 1, first=rng.randrange(50))
        finish(file)


# Two mounts of one directory.


@drives("shared", "RANGES_AHEAD")
def interleaved_writers(rng: Random, count: int) -> None:
    other = os.getcwd().replace(os.environ["M"], "/mnt/other", 1)
    files, size = [create("shared"), create(f"{other}/shared")], rng.randint(100, 5000)
    for n in range(2 * count):
        os.pwrite(files[n % 2], rng.randbytes(size), n * size)
    finish(*files)


# Names and attributes.


@drives("names", "OPS_PER_LOG_MESSAGE", "INODES_PER_ADOPTION", "INODES_PER_STAT", "CLOSED_PER_MESSAGE",
        "FILES_PER_OPENING", "FILES_PER_COMMIT", "ACCESSES_PER_MESSAGE")
def small_files_with_long_names(rng: Random, count: int) -> None:
    os.mkdir("small")
    for n in range(count):
        name = f"small/{n:x<{LIMITS['NAME_MAX']}}"
        with open(name, "wb") as file:
            file.write(rng.randbytes(rng.choice([1, 900, 3000])))
        if n % 4 == 0:
            os.rename(name, name.replace("x", "y"))


@drives("names", "FILES_PER_COMMIT")
def caller_with_many_groups(rng: Random, count: int) -> None:
    os.mkdir("groups")
    os.setgroups(range(LIMITS["GROUPS_MAX"]))
    # The client keeps a caller's groups for a second.
    time.sleep(1.1)
    for n in range(count):
        os.close(create(f"groups/{n}"))
    os.setgroups([])


# The limits that POSIX lets a caller see. Each holds, and fails with its own error.


@drives("visible", "NAME_MAX")
def longest_names(rng: Random, _: int) -> None:
    name, target = "n" * LIMITS["NAME_MAX"], "n" * LIMITS["SYMLINK_MAX"]
    for more in "n", TIMES * name:
        refused(errno.ENAMETOOLONG, os.mkdir, name + more)
    for more in "n", TIMES * target:
        refused(errno.ENAMETOOLONG, os.symlink, target + more, "link")
    os.mkdir(name)
    os.symlink(target, "link")
    assert len(os.readlink("link")) == LIMITS["SYMLINK_MAX"]


@drives("visible", "FILE_SIZE_MAX")
def largest_file(rng: Random, _: int) -> None:
    file, last = create("largest"), LIMITS["FILE_SIZE_MAX"] - 1
    os.pwrite(file, b"x", last)
    refused(errno.EINVAL, os.pwrite, file, b"xx", last)
    os.fsync(file)
    assert os.fstat(file).st_size == last + 1
    os.close(file)
    os.unlink("largest")


@drives("visible", "XATTR_VALUE_MAX")
def largest_attributes(rng: Random, size: int) -> None:
    def name(n: int) -> str:
        return f"user.{n}".ljust(LIMITS["XATTR_NAME_MAX"], "n")

    file, value = create("attributes"), rng.randbytes(LIMITS["XATTR_VALUE_MAX"])
    refused(errno.E2BIG, os.setxattr, file, name(0), bytes(size))
    refused(errno.ERANGE, os.setxattr, file, name(0) * TIMES, b"")
    count = LIMITS["XATTR_LIST_MAX"] // (LIMITS["XATTR_NAME_MAX"] + 1)
    for n in range(count):
        os.setxattr(file, name(n), value)
    refused(errno.ENOSPC, os.setxattr, file, name(count), b"")
    os.fsync(file)
    assert all(os.getxattr(file, name(n)) == value for n in range(count))
    os.close(file)


@drives("visible", "ACL_ENTRIES_MAX")
def largest_acl(rng: Random, count: int) -> None:
    def acl(users: int) -> bytes:
        entries = [(1, 6, -1), *((2, 4, 1000 + n) for n in range(users)), (4, 4, -1), (16, 4, -1), (32, 0, -1)]
        return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)

    file = create("acl")
    refused(errno.E2BIG, os.setxattr, file, "system.posix_acl_access", acl(count))
    os.setxattr(file, "system.posix_acl_access", acl(507))
    finish(file)


# Those that take minutes.


@drives("links", "LINK_MAX")
def most_links(rng: Random, _: int) -> None:
    os.mkdir("links")
    os.close(create("links/0"))
    for n in range(1, LIMITS["LINK_MAX"]):
        os.link("links/0", f"links/{n}")
    refused(errno.EMLINK, os.link, "links/0", "links/more")


@drives("locks", "LOCKS_PER_SESSION")
def most_locks(rng: Random, _: int) -> None:
    files, lock = [create(f"locks{n}") for n in range(128)], fcntl.LOCK_EX | fcntl.LOCK_NB
    for n in range(LIMITS["LOCKS_PER_SESSION"]):
        fcntl.lockf(files[n % 128], lock, 1, 2 * n)
    refused(errno.ENOLCK, fcntl.lockf, files[0], lock, 1, 1 << 30)
    # This joins two of them, which makes room for another.
    fcntl.lockf(files[0], lock, 2 * 128, 0)
    fcntl.lockf(files[0], lock, 1, 1 << 30)
    refused(errno.ENOLCK, fcntl.lockf, files[0], fcntl.LOCK_UN, 1, 1)
    fcntl.lockf(files[0], fcntl.LOCK_UN, 1, 0)
    finish(*files)


@drives("entries", "NAMES_PER_DELEGATION", "NAMES_PER_DIRECTORY_PART", "DIRENTS_PER_REPLY", "INODES_PER_RESERVATION",
        "UNHEARD_OPS")
def large_directory(rng: Random, count: int) -> None:
    os.mkdir("directory")
    # The first ones alone take more than a delegation may carry.
    long_names = LIMITS["NAME_BYTES_PER_DELEGATION"] // (LIMITS["NAME_MAX"] + LIMITS["BYTES_BESIDE_NAME"]) + 1
    names = [str(n).ljust(LIMITS["NAME_MAX"] if n < long_names else 0, "x") for n in range(count)]
    for name in names:
        os.close(create(f"directory/{name}"))
    assert sorted(os.listdir("directory")) == sorted(names)


@drives("owners", "OWNERS_PER_MESSAGE")
def many_owners(rng: Random, count: int) -> None:
    os.mkdir("owners")
    for n in range(count):
        file = create(f"owners/{n}")
        os.fchown(file, 2000 + n, 2000 + n)
        os.close(file)
    assert all(os.stat(f"owners/{n}").st_uid == 2000 + n for n in range(count))


@drives("space", "UNHEARD_BYTES", "LOGGED_RESERVE_FREE_BYTES")
def preallocated_files(rng: Random, size: int) -> None:
    os.mkdir("preallocated")
    for n in range(size // LIMITS["LOGGED_RESERVE_BYTES"]):
        file, length = create(f"preallocated/{n}"), LIMITS["LOGGED_RESERVE_BYTES"] * (TIMES if n == 0 else 1)
        os.posix_fallocate(file, 0, length)
        os.write(file, rng.randbytes(length))
        os.close(file)


@drives("space", "STRIPES_PER_QUESTION", "STRIPES_PER_ALLOCATION")
def a_stripe_for_each_write(rng: Random, count: int) -> None:
    size = LIMITS["INLINE_MAX"] + 1
    data, files = rng.randbytes(size + count), [create(f"stripes{n}") for n in range(8)]

    def work(first: int, step: int) -> None:
        for n in range(first, count, step):
            os.write(files[first], data[n : n + size])
            os.fsync(files[first])

    in_threads(work, len(files))
    finish(*files)


@drives("space", "LEASE_MS")
def idle_writer(rng: Random, idle_ms: int) -> None:
    file = create("idle")
    os.write(file, b"before")
    time.sleep(idle_ms / 1000 if os.getcwd().startswith(os.environ["M"]) else 0)
    os.write(file, b"after")
    finish(file)


assert workloads, group
for directory in sys.argv[4:]:
    os.makedirs(directory, exist_ok=True)
    os.chdir(directory)
    for work, count in workloads:
        began = time.monotonic()
        work(Random(f"{seed} {work.__name__}"), count)
        print(f"{work.__name__} in {directory}: {time.monotonic() - began:.1f} s")
