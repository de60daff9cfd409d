"""Large reads through the preload library, in a folder of either mount whose files this node has not read yet.

The argument is a folder with the same files: `large` and `other`, of several MiB each. If the copies here
start with a hole that is larger than the node's memory, buffered reads must bypass. Otherwise they must not.
"""

import mmap
import os
import sys

from harness import KIB, MIB, content, kernel_bytes, run, through_kernel

LARGE, OTHER = content(f"{sys.argv[1]}/large"), content(f"{sys.argv[1]}/other")
HOLE = os.stat("large").st_size - len(LARGE)


def uncached(name: str) -> int:
    fd = os.open(name, os.O_RDONLY)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    os.lseek(fd, HOLE, os.SEEK_SET)
    return fd


def a_file_that_fits_in_memory_uses_the_kernel() -> None:
    fd = uncached("large")
    with through_kernel(len(LARGE)):
        assert os.read(fd, 64 * MIB) == LARGE
    assert os.lseek(fd, 0, os.SEEK_CUR) == len(LARGE) and os.read(fd, MIB) == b""


def uncached_data_bypasses_and_stays_uncached() -> None:
    fd = uncached("large")
    with through_kernel(0):
        assert os.read(fd, 64 * MIB) == LARGE
        assert os.lseek(fd, 0, os.SEEK_CUR) == HOLE + len(LARGE) and os.read(fd, MIB) == b""
        assert os.pread(fd, 64 * MIB, HOLE) == LARGE


def a_stream_bypasses_after_a_look_at_the_head_and_the_tail() -> None:
    fd = uncached("other")
    assert os.pread(fd, 128 * KIB, HOLE) == OTHER[: 128 * KIB]
    assert os.pread(fd, MIB, HOLE + len(OTHER) - 22) == OTHER[-22:]
    before = kernel_bytes()
    assert b"".join(iter(lambda: os.read(fd, 100_000), b"")) == OTHER
    assert kernel_bytes() - before < len(OTHER) // 10


def vectors_and_odd_offsets_get_the_right_bytes() -> None:
    fd, first, second = uncached("large"), bytearray(MIB + 3), bytearray(8 * MIB)
    with through_kernel(0):
        count = os.preadv(fd, [first, second], HOLE + 12_345)
    assert (first + second)[:count] == LARGE[12_345:]


def small_reads_use_the_kernel() -> None:
    fd = uncached("large")
    with through_kernel(31 * KIB):
        assert os.read(fd, 31 * KIB) == LARGE[: 31 * KIB]


def a_reopened_descriptor_reads_its_new_file() -> None:
    for name, expected in [("large", LARGE), ("large", LARGE), ("other", OTHER)]:
        fd = uncached(name)
        with through_kernel(0):
            assert os.pread(fd, MIB, HOLE + MIB) == expected[MIB : 2 * MIB]
        os.close(fd)


def direct_reads_bypass_even_if_cached() -> None:
    fd, buffer = os.open("large", os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 16 * MIB)
    os.lseek(fd, HOLE + 4 * KIB, os.SEEK_SET)
    with through_kernel(0):
        count = os.readv(fd, [buffer])
        assert buffer[:count] == LARGE[4 * KIB :] and os.lseek(fd, 0, os.SEEK_CUR) == HOLE + len(LARGE)
        assert os.preadv(fd, [memoryview(buffer)[: 4 * KIB]], HOLE + MIB) == 4 * KIB
    assert buffer[: 4 * KIB] == LARGE[MIB:][: 4 * KIB]


BYPASSING = [
    uncached_data_bypasses_and_stays_uncached,
    a_stream_bypasses_after_a_look_at_the_head_and_the_tail,
    vectors_and_odd_offsets_get_the_right_bytes,
    a_reopened_descriptor_reads_its_new_file,
    # Last, because the kernel's read-ahead outlasts it.
    small_reads_use_the_kernel,
]
run(*(BYPASSING if HOLE else [a_file_that_fits_in_memory_uses_the_kernel]), direct_reads_bypass_even_if_cached)
