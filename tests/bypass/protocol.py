"""Gives the daemon bad input on channels made without the library. Runs as root, and acts as alice and as bob.

The argument is a frozen file of alice on the dataset mount.
"""

import ctypes
import errno
import fcntl
import mmap
import os
import random
import struct
import sys
import time
from collections.abc import Callable

from harness import ALICE, BOB, MIB, SYS_FUTEX, content, fails, libc, run

COMMAND, MAGIC, ATTACH, BIND = 0xC030FBA1, int.from_bytes(b"Fbay?001", "little"), 1, 2
READ, WRITE, READ_FROZEN, CHAINED = 1, 2, 3, 1 << 32
REFUSED = -(2**63)
SUBMITTED, COMPLETED, DAEMON_FUTEX, SUBMISSIONS, COMPLETIONS, DATA, ENTRIES = 0, 128, 132, 256, 12544, 65536, 256
SEALED = fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_SEAL
FROZEN = sys.argv[1]


def become(uid: int) -> None:
    os.seteuid(0)
    os.seteuid(uid)


def control(fd: int, kind: int, argument: int) -> tuple[int, ...]:
    return struct.unpack("6Q", fcntl.ioctl(fd, COMMAND, struct.pack("6Q", MAGIC, kind, argument, 0, 0, 0)))


def memfd(seals: int = SEALED) -> int:
    fd = os.memfd_create("test", os.MFD_ALLOW_SEALING)
    os.ftruncate(fd, DATA + MIB)
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, seals)
    fcntl.flock(fd, fcntl.LOCK_SH)
    return fd


def wait_until(is_true: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < deadline
        time.sleep(0.0005)


class Channel:
    def __init__(self, fd: int) -> None:
        self.memfd = memfd()
        self.memory = mmap.mmap(self.memfd, 0)
        self.id = control(fd, ATTACH, self.memfd)[1]
        self.count = 0

    def word(self, offset: int) -> ctypes.c_uint32:
        return ctypes.c_uint32.from_buffer(self.memory, offset)

    def bind(self, fd: int) -> int | None:
        """Returns the handle, if the daemon serves this channel for the caller."""
        _, flags, handle, *_ = control(fd, BIND, self.id)
        return handle if flags & 1 else None

    def publish(self, count: int) -> None:
        self.word(SUBMITTED).value = count << 1
        self.word(DAEMON_FUTEX).value = 0
        libc.syscall(SYS_FUTEX, ctypes.byref(self.word(DAEMON_FUTEX)), 1, 1)

    def call(self, operation: int, inode: int, handle: int | None, offset: int = 0, place: int = 5) -> int:
        """Submits one entry and returns its result. `place` is the length, plus the buffer's offset times 2^32."""
        slot = self.count % ENTRIES
        struct.pack_into("6Q", self.memory, SUBMISSIONS + 48 * slot, 99, operation, inode, handle or 0, offset, place)
        self.count += 1
        self.publish(self.count)
        wait_until(lambda: self.word(COMPLETED).value == self.count)
        tag, result = struct.unpack_from("Qq", self.memory, COMPLETIONS + 16 * slot)
        assert tag == 99
        return int(result)


def new_file(name: str) -> tuple[int, int]:
    become(ALICE)
    fd = os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
    return fd, os.fstat(fd).st_ino


def only_a_sealed_memfd_is_attached() -> None:
    fd, _ = new_file("attach")
    for wrong in (memfd(seals=0), fd, os.pipe()[0], os.open("/dev/zero", os.O_RDWR), 999):
        try:
            control(fd, ATTACH, wrong)
        except PermissionError:
            continue
        raise AssertionError(f"descriptor {wrong} was attached")
    fails(errno.ENOTTY, lambda: control(fd, 3, 0))


def bad_entries_get_errors_and_the_channel_goes_on() -> None:
    fd, inode = new_file("entries")
    channel = Channel(fd)
    handle = channel.bind(fd)
    for operation, offset, place in [(0, 0, 5), (WRITE, 0, MIB + 1), (WRITE, 0, 5 + (MIB << 32)), (WRITE, 2**63, 5)]:
        assert channel.call(operation, inode, handle, offset, place) == -errno.EINVAL
    assert channel.call(WRITE | CHAINED, inode, handle) == REFUSED, "its predecessor failed"
    numbers = random.Random(1)
    for _ in range(600):
        operation, node, guess, offset = numbers.randrange(6), numbers.getrandbits(64), numbers.randrange(9), 0
        assert channel.call(operation, numbers.choice([node, 0, 1]), guess, offset, numbers.randrange(2 * MIB)) < 0
    channel.memory[DATA : DATA + 5] = b"valid"
    assert channel.call(WRITE, inode, handle) == 5 and content("entries") == b"valid"


def an_overrun_closes_the_channel() -> None:
    fd, _ = new_file("overrun")
    channel = Channel(fd)
    channel.publish(ENTRIES + 1)
    wait_until(lambda: channel.bind(fd) is None)
    assert channel.word(SUBMITTED).value & 1 and channel.word(COMPLETED).value == 0


def a_binding_has_its_open_mode_and_ends_with_the_handle() -> None:
    fd, inode = new_file("modes")
    channel, reader = Channel(fd), os.open("modes", os.O_RDONLY)
    assert channel.call(WRITE, inode, control(fd, BIND, 0)[2]) == REFUSED, "not bound yet"
    assert channel.call(WRITE, inode, channel.bind(reader)) == REFUSED
    handle = channel.bind(fd)
    assert channel.call(WRITE, inode, handle) == 5
    os.close(fd)
    wait_until(lambda: channel.call(WRITE, inode, handle) == REFUSED)
    assert channel.call(READ, inode, channel.bind(reader)) == 5


def another_user_gets_nothing() -> None:
    writer, written = new_file("private")
    with open("secret", "wb") as file:
        file.write(b"hush!")
    reader, frozen = os.open("secret", os.O_RDONLY), os.open(FROZEN, os.O_RDONLY)
    secret, dataset = os.fstat(reader).st_ino, os.fstat(frozen).st_ino
    alices = Channel(writer)
    write_handle, read_handle = alices.bind(writer), alices.bind(reader)
    wait_until(lambda: alices.call(READ, secret, read_handle) == 5)
    assert alices.call(READ_FROZEN, dataset, 0) == 5
    assert alices.call(READ_FROZEN, secret, 0) == REFUSED, "it is not frozen"

    become(BOB)
    mount = os.open("/mnt/forebay", os.O_RDONLY)
    assert alices.bind(mount) is None
    fails(errno.EPERM, lambda: control(mount, ATTACH, alices.memfd))
    bobs = Channel(mount)
    assert bobs.call(WRITE, written, write_handle) == bobs.call(READ, secret, read_handle) == REFUSED
    assert bobs.call(READ_FROZEN, dataset, 0) == bobs.call(READ_FROZEN, secret, 0) == REFUSED
    assert bobs.memory[DATA:] == bytes(MIB) and os.fstat(writer).st_size == 0


def a_channel_ends_when_it_is_unmapped() -> None:
    fd, _ = new_file("unmapped")
    channel = Channel(fd)
    assert channel.bind(fd) is not None
    channel.memory.close()
    os.close(channel.memfd)
    wait_until(lambda: channel.bind(fd) is None)


run(
    only_a_sealed_memfd_is_attached,
    bad_entries_get_errors_and_the_channel_goes_on,
    an_overrun_closes_the_channel,
    a_binding_has_its_open_mode_and_ends_with_the_handle,
    another_user_gets_nothing,
    a_channel_ends_when_it_is_unmapped,
)
