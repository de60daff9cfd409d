"""Waits until all files at or below a path have entered the page cache, and then keeps them there until it is killed."""

import ctypes
import mmap
import os
import signal
import sys
import time
from pathlib import Path

SYS_CACHESTAT = 451
libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_void_p


def pages_entered(fd: int, address: ctypes.c_void_p, pages: int) -> int:
    """Counts evicted pages too, from Linux 6.5 on. Pages that the filesystem has invalidated never count."""
    counts, resident = (ctypes.c_uint64 * 5)(), ctypes.create_string_buffer(pages)
    if libc.syscall(SYS_CACHESTAT, fd, bytes(16), counts, 0) == 0:
        cached, _, _, evicted, _ = counts
        return int(cached + evicted)
    libc.mincore(address, ctypes.c_size_t(pages * mmap.PAGESIZE), resident)
    return sum(state & 1 for state in resident.raw)


def pin(path: Path, size: int) -> None:
    fd, length, pages = os.open(path, os.O_RDONLY), ctypes.c_size_t(size), -(-size // mmap.PAGESIZE)
    address = ctypes.c_void_p(libc.mmap(None, length, mmap.PROT_READ, mmap.MAP_PRIVATE, fd, ctypes.c_long(0)))
    while (entered := pages_entered(fd, address, pages)) < pages:
        print(f"{path}: {entered} of {pages} pages", flush=True)
        time.sleep(1)
    if libc.madvise(address, length, mmap.MADV_RANDOM) or libc.mlock(address, length):
        sys.exit(f"cannot lock {path}: {os.strerror(ctypes.get_errno())}")
    os.close(fd)


for file in [Path(sys.argv[1]), *Path(sys.argv[1]).rglob("*")]:
    if file.is_file() and file.stat().st_size:
        pin(file, file.stat().st_size)
print("pinned", flush=True)
signal.pause()
