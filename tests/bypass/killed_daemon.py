"""Kills the client daemon while the library and the C API wait for it. Runs as root, with the library preloaded.

The arguments are the daemon's pid and a folder of alice's small frozen files.
"""

import ctypes
import errno
import os
import signal
import struct
import sys
import threading
import time

from harness import ALICE, MIB, SYS_FUTEX, channels, libc

daemon, folder = int(sys.argv[1]), sys.argv[2]
GONE = (errno.ENOTCONN, errno.ECONNABORTED)


def states() -> set[str]:
    found = set()
    for task in os.listdir(f"/proc/{daemon}/task"):
        try:
            with open(f"/proc/{daemon}/task/{task}/stat") as stat:
                found.add(stat.read().rsplit(")", 1)[1].split()[0])
        except (FileNotFoundError, ProcessLookupError):
            pass
    return found


def kill_once_the_reader_waits() -> None:
    """The library's wait is the only one of this process on a shared futex."""
    futex_wait_bitset = "0x9"
    while True:
        with open(f"/proc/self/task/{os.getpid()}/syscall") as state:
            words = state.read().split()
        if words[0] == str(SYS_FUTEX) and words[2] == futex_wait_bitset:
            os.kill(daemon, signal.SIGKILL)
            return
        time.sleep(0.001)


os.seteuid(ALICE)
first, second = (os.open(f"{folder}/{number}", os.O_RDONLY) for number in range(2))
os.posix_fadvise(second, 0, 0, os.POSIX_FADV_DONTNEED)
written = os.open("killed", os.O_CREAT | os.O_EXCL | os.O_WRONLY)
assert os.read(first, 1) and os.write(written, bytes(MIB)) == MIB and channels() == 2
channel = ctypes.c_void_p()
assert libc.forebay_channel_create(written, ctypes.c_size_t(MIB), ctypes.byref(channel)) == 0
libc.forebay_buffer_alloc.restype = ctypes.c_void_p
buffer, file = libc.forebay_buffer_alloc(channel, ctypes.c_size_t(MIB)), libc.forebay_register(channel, written)
os.seteuid(0)

os.kill(daemon, signal.SIGSTOP)
while states() != {"T"}:
    time.sleep(0.001)
assert libc.forebay_submit(channel, struct.pack("IiQQQQ", 2, file, MIB, buffer, MIB, 0), 1) == 1
completion = ctypes.create_string_buffer(16)
assert libc.forebay_wait(channel, completion, 1, 1, 0) == 0
threading.Thread(target=kill_once_the_reader_waits, daemon=True).start()
# Frequent signals must not keep the library from noticing.
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)
byte = ctypes.create_string_buffer(1)
assert libc.read(second, byte, 1) == -1 and ctypes.get_errno() in (*GONE, errno.EIO), ctypes.get_errno()
signal.setitimer(signal.ITIMER_REAL, 0)
assert libc.forebay_wait(channel, completion, 1, 1, -1) == 1 and -struct.unpack("Qq", completion.raw)[1] in GONE
assert libc.write(written, bytes(MIB), MIB) == -1 and ctypes.get_errno() in GONE
