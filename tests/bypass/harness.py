"""What the checks of the preload library share. They run with the library preloaded, in a folder of a mount."""

import contextlib
import ctypes
import os
import platform
import random
import sys
import traceback
from collections.abc import Callable, Iterator

KIB, MIB = 1 << 10, 1 << 20
ALICE, BOB = 2001, 2002
SYS_CLOSE, SYS_FUTEX = {"x86_64": (3, 202), "aarch64": (57, 98)}[platform.machine()]
libc = ctypes.CDLL(None, use_errno=True)
libc.fdopen.restype = libc.freopen.restype = libc.mmap.restype = ctypes.c_void_p

Check = Callable[[], None]


def data(seed: int, size: int) -> bytes:
    return random.Random(seed).randbytes(size)


def content(path: str) -> bytes:
    """Reads a file with sendfile, which the library does not replace."""
    with open(path, "rb") as source, open(os.memfd_create("copy"), "rb") as copy:
        while os.sendfile(copy.fileno(), source.fileno(), None, 64 * MIB):
            pass
        return os.pread(copy.fileno(), os.fstat(copy.fileno()).st_size, 0)


def kernel_bytes() -> int:
    """The bytes that this process has read and written with system calls."""
    with open("/proc/self/io") as counters:
        return sum(int(line.split()[1]) for line in counters if line.startswith(("rchar", "wchar")))


@contextlib.contextmanager
def through_kernel(expected: int) -> Iterator[None]:
    """Asserts how many bytes the body moves with system calls. Reading the counters adds about 100."""
    before = kernel_bytes()
    yield
    moved = kernel_bytes() - before
    assert expected <= moved < expected + 512, f"{moved} bytes went through the kernel, not {expected}"


def fails(errno: int, call: Callable[[], object]) -> None:
    try:
        call()
    except OSError as error:
        assert error.errno == errno, error
    else:
        raise AssertionError(f"no {os.strerror(errno)}")


def channels() -> int:
    """The channels that this process has mapped."""
    with open("/proc/self/maps") as maps:
        return maps.read().count("memfd:forebay-channel")


def succeeds_in_child(check: Check) -> bool:
    pid = os.fork()
    if pid == 0:
        try:
            check()
            os._exit(0)
        finally:
            traceback.print_exc()
            os._exit(1)
    return os.waitpid(pid, 0)[1] == 0


def run(*checks: Check) -> None:
    """Runs each check in a process of its own, and names those that fail."""
    failed = [check.__name__ for check in checks if not succeeds_in_child(check)]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)
