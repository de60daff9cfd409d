"""Writes through the preload library, in a folder where another node has made the file `existing`."""

import ctypes
import errno
import fcntl
import mmap
import os
import resource
import signal
import subprocess
import sys
import threading
import time

from harness import (
    KIB,
    MIB,
    SYS_CLOSE,
    channels,
    content,
    data,
    fails,
    libc,
    run,
    succeeds_in_child,
    through_kernel,
)

A, B, C = (data(seed, MIB) for seed in range(3))
PAGE = mmap.PAGESIZE


def create(path: str, flags: int = 0) -> int:
    return os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR | flags, 0o644)


def every_form_of_write_bypasses_after_a_small_header() -> None:
    fd, large = create("forms"), data(3, 9 * MIB + 13)
    parts = [A[:5], b"", A[5:], B]
    with through_kernel(PAGE):
        assert os.write(fd, b"header") == 6
        assert os.write(fd, large) == len(large)
        assert os.writev(fd, parts) == 2 * MIB
        end = os.lseek(fd, 0, os.SEEK_CUR)
        assert os.pwrite(fd, C, end) == MIB
        assert os.pwritev(fd, parts, end + MIB) == 2 * MIB
    expected = b"header" + large + A + B + C + A + B
    assert end == os.lseek(fd, 0, os.SEEK_CUR) == len(expected) - 3 * MIB
    assert os.fstat(fd).st_size == os.lseek(fd, 0, os.SEEK_END) == len(expected)
    assert content("forms") == expected


def the_library_keeps_no_descriptor_and_starts_no_thread() -> None:
    fd = create("quiet")
    before = os.listdir("/proc/self/fd")
    assert channels() == 0
    os.write(fd, A)
    assert channels() == 1 and os.listdir("/proc/self/fd") == before and len(os.listdir("/proc/self/task")) == 1


def writes_bypass_from_256_kib() -> None:
    fd = create("threshold")
    with through_kernel(0):
        os.write(fd, A[: 256 * KIB])
    with through_kernel(256 * KIB - 1):
        os.write(fd, A[: 256 * KIB - 1])


def an_overwrite_changes_the_modification_time() -> None:
    fd = create("times")
    os.write(fd, A)
    os.fsync(fd)
    os.utime(fd, (1, 1))
    assert os.fstat(fd).st_mtime == 1
    with through_kernel(0):
        os.pwrite(fd, B, 0)
    assert os.fstat(fd).st_mtime > 1


def cached_pages_are_written_through_the_kernel() -> None:
    fd = create("cached")
    os.write(fd, A)
    assert os.pread(fd, MIB, 0) == A
    with through_kernel(MIB):
        os.pwrite(fd, B + C, 0)
    assert os.pread(fd, 2 * MIB, 0) == B + C


def the_mark_outlasts_a_close() -> None:
    with open("reopened", "wb") as file:
        file.write(b"header")
    with through_kernel(PAGE):
        os.write(os.open("reopened", os.O_WRONLY), A)
    assert content("reopened") == A


def an_existing_file_bypasses_and_leaves_no_old_page() -> None:
    assert content("existing") == b"old\n"
    # The kernel releases the reader's handle after `close` has returned.
    time.sleep(0.5)
    fd = os.open("existing", os.O_WRONLY)
    with through_kernel(0):
        os.write(fd, A + C)
    assert content("existing") == A + C


def a_reader_sees_a_mapped_store_that_is_not_written_back() -> None:
    fd = create("stored")
    os.write(fd, A + B)
    mapping, reader = mmap.mmap(fd, 2 * MIB), os.open("stored", os.O_RDONLY | os.O_DIRECT)
    mapping[MIB : MIB + 3] = b"new"
    buffer = mmap.mmap(-1, 2 * MIB)
    assert os.preadv(reader, [buffer], 0) == 2 * MIB and buffer[:] == A + b"new" + B[3:]


def large_writes_of_stdio_bypass_and_keep_their_order() -> None:
    libc.fopen.restype, libc.ftell.restype = ctypes.c_void_p, ctypes.c_long
    stream = ctypes.c_void_p(libc.fopen(b"stdio", b"w+"))
    assert libc.fwrite(b"header", 1, 6, stream) == 6
    with through_kernel(PAGE):
        assert libc.fwrite(A, 8, MIB // 8, stream) == MIB // 8 and libc.fwrite_unlocked(B, MIB, 1, stream) == 1
    assert libc.ftell(stream) == 6 + 2 * MIB and libc.fwrite(b"end", 3, 1, stream) == 1
    assert libc.fseek(stream, 0, os.SEEK_SET) == 0 and libc.fgetc(stream) == ord("h")
    assert libc.fseek(stream, 0, os.SEEK_END) == 0 and libc.fwrite(C, 1, MIB, stream) == MIB
    assert libc.fclose(stream) == 0 and content("stdio") == b"header" + A + B + b"end" + C
    reader = ctypes.c_void_p(libc.fdopen(os.open("stdio", os.O_RDWR), b"r"))
    assert libc.fwrite(B, 1, MIB, reader) == 0 and libc.ferror(reader) and content("stdio")[:6] == b"header"


def a_file_that_a_reader_had_open_bypasses_only_once_it_is_emptied() -> None:
    os.open("existing", os.O_RDONLY)
    fd = os.open("existing", os.O_RDWR)
    with through_kernel(2 * MIB):
        os.write(fd, A + C)
    fd = os.open("existing", os.O_RDWR | os.O_TRUNC)
    with through_kernel(0):
        os.write(fd, B[: MIB // 2])
    assert content("existing") == B[: MIB // 2]


def a_write_is_ordered_after_a_truncation_by_another_thread() -> None:
    fd = create("truncated")
    os.write(fd, A + B)
    thread = threading.Thread(target=os.ftruncate, args=(fd, 0))
    thread.start()
    thread.join()
    with through_kernel(PAGE):
        os.pwrite(fd, C, 0)
    assert content("truncated") == C


def a_mapping_and_bypassed_writes_see_each_other() -> None:
    fd, size = create("mapped"), 16 * MIB
    os.ftruncate(fd, size)
    with mmap.mmap(fd, size) as mapping:
        mapping.madvise(mmap.MADV_RANDOM)
        mapping[MIB - 5 : MIB] = b"dirty"
        with through_kernel(MIB):
            os.pwrite(fd, A + B + C, 0)
        assert mapping[: 3 * MIB] == A + B + C
        mapping[2 * MIB : 2 * MIB + 5] = b"later"
    os.fsync(fd)
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    assert os.pread(fd, 3 * MIB, 0) == A + B + b"later" + C[5:]


def a_mapping_past_the_old_end_has_the_new_bytes() -> None:
    fd = create("grown")
    address = libc.mmap(None, ctypes.c_size_t(MIB), mmap.PROT_READ, mmap.MAP_SHARED, fd, ctypes.c_long(0))
    with through_kernel(0):
        os.write(fd, A)
    assert ctypes.string_at(address, MIB) == A


def appending_and_synchronous_writes_use_the_kernel() -> None:
    for flag in (os.O_APPEND, os.O_SYNC, os.O_DSYNC):
        with through_kernel(MIB):
            os.write(create(f"flag-{flag}", flag), A)
    fd = create("append-later")
    os.write(fd, A)
    fcntl.fcntl(fd, fcntl.F_SETFL, os.O_APPEND)
    os.lseek(fd, 0, os.SEEK_SET)
    os.write(fd, B)
    assert content("append-later") == A + B


def the_file_size_limit_holds() -> None:
    fd = create("limited")
    os.write(fd, A)
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (MIB + 10, MIB + 10))
    assert os.write(fd, B) == 10
    fails(errno.EFBIG, lambda: os.write(fd, B))


def a_write_clears_the_set_user_id_bit() -> None:
    fd = create("setuid")
    os.write(fd, A)
    os.fchmod(fd, 0o4755)
    os.write(fd, B)
    assert os.fstat(fd).st_mode & 0o7777 == 0o755


def errors_are_those_of_the_kernel() -> None:
    fd = create("errors")
    reader = os.open("errors", os.O_RDONLY)
    fails(errno.EBADF, lambda: os.write(reader, A))
    fails(errno.EINVAL, lambda: os.pwrite(fd, A, -2))
    end = 2**63 - 10
    os.lseek(fd, end, os.SEEK_SET)
    fails(errno.EINVAL, lambda: os.write(fd, A))
    assert os.lseek(fd, 0, os.SEEK_CUR) == end and os.fstat(fd).st_size == 0


def dup_fork_and_exec_share_the_position() -> None:
    fd = create("shared")
    os.write(fd, A)
    os.write(os.dup(fd), B)

    def child() -> None:
        assert channels() == 0, "a child inherits no channel"
        with through_kernel(0):
            os.write(fd, C)

    assert succeeds_in_child(child)
    program = "import harness, os\nwith harness.through_kernel(0): os.write(1, harness.data(1, harness.MIB))"
    subprocess.run([sys.executable, "-Bc", program], stdout=fd, cwd=os.path.dirname(__file__), check=True)
    with through_kernel(0):
        os.write(fd, A)
    assert content("shared") == A + B + C + B + A


def threads_that_share_a_position_never_overlap() -> None:
    fd, size = create("threads"), 300 * KIB

    def append(byte: int) -> None:
        for _ in range(5):
            os.write(fd, bytes([byte]) * size)

    threads = [threading.Thread(target=append, args=(byte,)) for byte in range(1, 5)]
    with through_kernel(0):
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    written = content("threads")
    blocks = sorted(written[start : start + size] for start in range(0, len(written), size))
    assert blocks == [bytes([byte]) * size for byte in range(1, 5) for _ in range(5)]


def a_reused_descriptor_writes_to_its_new_file() -> None:
    fd = create("first")
    keep = os.dup(fd)
    os.write(fd, A)
    libc.syscall(SYS_CLOSE, fd)
    assert create("second") == fd
    os.write(fd, B)
    assert libc.freopen(b"third", b"w", ctypes.c_void_p(libc.fdopen(fd, b"w")))
    os.write(fd, C)
    os.dup2(os.memfd_create("elsewhere"), fd)
    os.write(fd, A)
    assert os.pread(fd, 2 * MIB, 0) == A == os.pread(keep, 2 * MIB, 0)
    assert (content("second"), content("third")) == (B, C)


def the_variable_turns_the_library_off() -> None:
    program = "import harness, os\nwith harness.through_kernel(harness.MIB): os.write(1, bytes(harness.MIB))"
    environment, folder = {**os.environ, "FOREBAY_BYPASS": "0"}, os.path.dirname(__file__)
    subprocess.run([sys.executable, "-Bc", program], stdout=create("off"), cwd=folder, env=environment, check=True)


run(
    every_form_of_write_bypasses_after_a_small_header,
    the_library_keeps_no_descriptor_and_starts_no_thread,
    writes_bypass_from_256_kib,
    an_overwrite_changes_the_modification_time,
    cached_pages_are_written_through_the_kernel,
    the_mark_outlasts_a_close,
    an_existing_file_bypasses_and_leaves_no_old_page,
    a_reader_sees_a_mapped_store_that_is_not_written_back,
    large_writes_of_stdio_bypass_and_keep_their_order,
    a_file_that_a_reader_had_open_bypasses_only_once_it_is_emptied,
    a_write_is_ordered_after_a_truncation_by_another_thread,
    a_mapping_and_bypassed_writes_see_each_other,
    a_mapping_past_the_old_end_has_the_new_bytes,
    appending_and_synchronous_writes_use_the_kernel,
    the_file_size_limit_holds,
    a_write_clears_the_set_user_id_bit,
    errors_are_those_of_the_kernel,
    dup_fork_and_exec_share_the_position,
    threads_that_share_a_position_never_overlap,
    a_reused_descriptor_writes_to_its_new_file,
    the_variable_turns_the_library_off,
)
