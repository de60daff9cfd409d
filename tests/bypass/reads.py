"""Reads through the preload library, in a frozen dataset on a node that fetches small files whole.

The argument is a folder with the same files: `small/0` to `small/7` of 100 KiB.
"""

import ctypes
import errno
import os
import resource
import signal
import subprocess
import sys

from harness import (
    KIB,
    MIB,
    SYS_CLOSE,
    channels,
    content,
    fails,
    libc,
    run,
    succeeds_in_child,
    through_kernel,
)

SMALL = [content(f"{sys.argv[1]}/small/{number}") for number in range(8)]


def small(number: int) -> int:
    return os.open(f"small/{number}", os.O_RDONLY)


def every_form_of_read_bypasses_for_a_small_file() -> None:
    fd, expected = small(0), SMALL[0]
    first, second, checked = bytearray(3), bytearray(7), ctypes.create_string_buffer(8)
    with through_kernel(0):
        assert os.read(fd, 4 * KIB) == expected[: 4 * KIB]
        assert os.readv(fd, [first, second]) == 10 and first + second == expected[4 * KIB :][:10]
        assert os.preadv(fd, [first, second], 1) == 10 and first + second == expected[1:11]
        assert os.pread(fd, MIB, 50) == expected[50:] and os.pread(fd, 1, 2**40) == b""
        assert libc["__pread_chk"](fd, checked, 8, ctypes.c_long(2), 8) == 8 and checked.raw == expected[2:10]
        assert libc["__read_chk"](fd, checked, 8, 8) == 8 and checked.raw == expected[4 * KIB + 10 :][:8]
        assert os.read(fd, MIB) == expected[4 * KIB + 18 :] and os.read(fd, MIB) == b""
    assert os.lseek(fd, 0, os.SEEK_CUR) == len(expected), "a short read gives back what it reserved"
    fails(errno.EINVAL, lambda: os.pread(fd, 1, -1))
    fails(errno.EBADF, lambda: os.read(os.open("small/0", os.O_PATH), 1))


def an_overflow_is_still_detected() -> None:
    fd = small(0)
    if os.fork() == 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.close(2)
        libc["__read_chk"](fd, ctypes.create_string_buffer(16), 9, 8)
        os._exit(0)
    assert os.WTERMSIG(os.wait()[1]) == signal.SIGABRT


def a_reused_descriptor_reads_its_new_file() -> None:
    fd = small(1)
    assert os.read(fd, 10) == SMALL[1][:10]
    libc.syscall(SYS_CLOSE, fd)
    assert small(2) == fd and os.read(fd, 10) == SMALL[2][:10]
    assert libc.freopen(b"small/3", b"r", ctypes.c_void_p(libc.fdopen(fd, b"r")))
    assert os.read(fd, 10) == SMALL[3][:10]
    os.dup2(os.open("/etc/passwd", os.O_RDONLY), fd)
    assert os.read(fd, 4) == b"root"


def a_descriptor_that_was_not_ours_is_checked_again() -> None:
    fd = os.open("/etc/passwd", os.O_RDONLY)
    os.read(fd, 1)
    os.dup2(small(4), fd)
    assert b"".join(os.read(fd, 1) for _ in range(64)) == SMALL[4][:64]
    with through_kernel(0):
        assert os.read(fd, MIB) == SMALL[4][64:]


def alternating_files_are_not_fetched_again_and_again() -> None:
    first, second = small(5), small(6)
    with through_kernel(9 * KIB):
        for start in range(0, 10 * KIB, KIB):
            assert os.read(first, KIB) == SMALL[5][start:][:KIB] and os.read(second, KIB) == SMALL[6][start:][:KIB]


def dup_fork_and_exec_share_the_position() -> None:
    fd, expected = small(7), SMALL[7]
    assert os.read(fd, 10) + os.read(os.dup(fd), 10) == expected[:20]

    def child() -> None:
        with through_kernel(0):
            assert os.read(small(0), MIB) == SMALL[0]
        assert os.read(fd, 10) == expected[20:30]

    assert succeeds_in_child(child)
    assert subprocess.run(["head", "-c10"], stdin=fd, capture_output=True, check=True).stdout == expected[30:40]
    assert os.read(fd, MIB) == expected[40:]


def a_file_size_limit_below_a_channel_kills_nobody() -> None:
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_FSIZE, (MIB, MIB))
    assert os.read(small(0), MIB) == SMALL[0] and channels() == 0


run(
    every_form_of_read_bypasses_for_a_small_file,
    an_overflow_is_still_detected,
    a_reused_descriptor_reads_its_new_file,
    a_descriptor_that_was_not_ours_is_checked_again,
    alternating_files_are_not_fetched_again_and_again,
    dup_fork_and_exec_share_the_position,
    a_file_size_limit_below_a_channel_kills_nobody,
)
