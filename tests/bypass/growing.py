"""`growing.py append` extends the file `growing`, while `growing.py read` follows it on another node with four threads."""

import array
import os
import sys
import threading
import time

DATA = array.array("q", range(3_000_000)).tobytes()
APPEND_BYTES, READ_BYTES = 800_000, 128 << 10


def append() -> None:
    fd = os.open("growing", os.O_WRONLY | os.O_APPEND)
    for start in range(0, len(DATA), APPEND_BYTES):
        # Each append finds the readers at the end of the file.
        while not os.path.exists(f"growing.{start}"):
            time.sleep(0.005)
        time.sleep(0.01)
        os.write(fd, DATA[start : start + APPEND_BYTES])


def read() -> None:
    fd, pieces, lock = os.open("growing", os.O_RDONLY | os.O_DIRECT), list[bytes](), threading.Lock()
    total = 0

    def follow() -> None:
        nonlocal total
        while total < len(DATA):
            piece = os.read(fd, READ_BYTES)
            with lock:
                total += len(piece)
                pieces.extend([piece] if piece else [])
                if piece and total % APPEND_BYTES == 0:
                    os.mknod(f"growing.{total}")

    os.mknod("growing.0")
    threads = [threading.Thread(target=follow) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert b"".join(sorted(pieces, key=lambda piece: memoryview(piece).cast("q")[0])) == DATA


{"append": append, "read": read}[sys.argv[1]]()
