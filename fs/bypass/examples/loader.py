"""A PyTorch-style dataset that reads each batch of files at once, through Forebay's C API.

With PyTorch, `DataLoader` calls `__getitems__` once per batch:

    dataset = FileDataset(os.environ["FOREBAY_IN_TRAIN"])
    loader = DataLoader(dataset, batch_size=64, shuffle=True, num_workers=8, collate_fn=decode_images)

`GpuReader` pins its channel's buffer for CUDA, so the GPU fetches the data from where the client has put it:

    weights = torch.empty(path.stat().st_size, dtype=torch.uint8, device="cuda")
    GpuReader(path.parent).read_into(weights, path)

Without PyTorch, `python3 loader.py FOLDER` reads two shuffled epochs in worker processes and prints a digest of each.
The dynamic linker must find libforebay_bypass.so: install it, or set LD_LIBRARY_PATH.
"""

import contextlib
import ctypes
import functools
import hashlib
import multiprocessing
import os
import random
import sys
from collections.abc import Iterator, Sequence
from ctypes import POINTER, c_int, c_size_t, c_uint, c_void_p
from pathlib import Path
from typing import Any

FOREBAY_READ = 1
FOREBAY_QUEUE_DEPTH = 256
BUFFER_BYTES = 32 << 20
PIECE_BYTES = 4 << 20


class Request(ctypes.Structure):
    _fields_ = (
        ("op", ctypes.c_uint32),
        ("file", ctypes.c_int32),
        ("offset", ctypes.c_uint64),
        ("buffer", c_void_p),
        ("length", ctypes.c_uint64),
        ("user_data", ctypes.c_uint64),
    )


class Completion(ctypes.Structure):
    _fields_ = (("user_data", ctypes.c_uint64), ("result", ctypes.c_int64))


api = ctypes.CDLL("libforebay_bypass.so")
api.forebay_channel_create.argtypes = (c_int, c_size_t, POINTER(c_void_p))
api.forebay_buffer_alloc.argtypes = (c_void_p, c_size_t)
api.forebay_buffer_alloc.restype = c_void_p
api.forebay_register.argtypes = api.forebay_unregister.argtypes = (c_void_p, c_int)
api.forebay_submit.argtypes = (c_void_p, POINTER(Request), c_uint)
api.forebay_wait.argtypes = (c_void_p, POINTER(Completion), c_uint, c_uint, c_int)


def check(result: int, path: Path) -> int:
    if result < 0:
        raise OSError(-result, os.strerror(-result), str(path))
    return result


class Reader:
    """Reads whole files through one channel, for one thread at a time."""

    def __init__(self, folder: Path) -> None:
        self.channel = c_void_p()
        fd = os.open(folder, os.O_RDONLY)
        try:
            check(api.forebay_channel_create(fd, BUFFER_BYTES, ctypes.byref(self.channel)), folder)
        finally:
            os.close(fd)
        self.buffer: int = api.forebay_buffer_alloc(self.channel, BUFFER_BYTES)

    def read(self, paths: Sequence[Path]) -> list[bytes]:
        contents: list[bytes] = []
        while len(contents) < len(paths):
            rest = paths[len(contents) :]
            contents += self._read_some(rest[:FOREBAY_QUEUE_DEPTH]) or [self._read_large(rest[0])]
        return contents

    def pieces(self, path: Path, offset: int, size: int) -> Iterator[tuple[int, int, int]]:
        """Streams a range of a file through the buffer. Yields each piece's start in the range, its start in the buffer
        and its length, in any order. Other pieces arrive while the caller uses one.
        """
        starts, running, done = iter(range(0, size, PIECE_BYTES)), {}, Completion()
        with path.open("rb", buffering=0) as opened:
            file = check(api.forebay_register(self.channel, opened.fileno()), path)

            def submit(slot: int) -> None:
                if (start := next(starts, None)) is not None:
                    running[slot] = start, min(PIECE_BYTES, size - start)
                    request = Request(FOREBAY_READ, file, offset + start, self.buffer + slot, running[slot][1], slot)
                    check(api.forebay_submit(self.channel, request, 1), path)

            try:
                for slot in range(0, BUFFER_BYTES, PIECE_BYTES):
                    submit(slot)
                while check(api.forebay_wait(self.channel, done, 1, 1, -1), path):
                    start, length = running[done.user_data]
                    if check(done.result, path) < length:
                        raise EOFError(f"{path} ends before byte {offset + size}")
                    yield start, done.user_data, length
                    submit(done.user_data)
            finally:
                while api.forebay_wait(self.channel, done, 1, 1, -1) > 0:
                    pass
                api.forebay_unregister(self.channel, file)

    def _read_large(self, path: Path) -> bytes:
        content = bytearray(path.stat().st_size)
        for start, slot, length in self.pieces(path, 0, len(content)):
            content[start : start + length] = ctypes.string_at(self.buffer + slot, length)
        return bytes(content)

    def _read_some(self, paths: Sequence[Path]) -> list[bytes]:
        """Reads as many of the first files as fit the buffer."""
        requests: list[Request] = []
        used = 0
        with contextlib.ExitStack() as cleanup:
            for number, path in enumerate(paths):
                fd = os.open(path, os.O_RDONLY)
                cleanup.callback(os.close, fd)
                size = os.fstat(fd).st_size
                if used + size > BUFFER_BYTES:
                    break
                file = check(api.forebay_register(self.channel, fd), path)
                cleanup.callback(api.forebay_unregister, self.channel, file)
                requests.append(Request(FOREBAY_READ, file, 0, self.buffer + used, size, number))
                used += size
            count = len(requests)
            completions = (Completion * count)()
            check(api.forebay_submit(self.channel, (Request * count)(*requests), count), paths[0])
            check(api.forebay_wait(self.channel, completions, count, count, -1), paths[0])
        lengths = {done.user_data: check(done.result, paths[done.user_data]) for done in completions}
        return [ctypes.string_at(request.buffer, lengths[request.user_data]) for request in requests]


class GpuReader(Reader):
    """Reads into GPU memory. To destroy the channel of such a reader, first call `cudaHostUnregister`."""

    def __init__(self, folder: Path) -> None:
        import torch  # type: ignore[import-not-found]

        super().__init__(folder)
        torch.cuda.check_error(torch.cuda.cudart().cudaHostRegister(self.buffer, BUFFER_BYTES, 0))
        self.pinned = torch.frombuffer((ctypes.c_char * BUFFER_BYTES).from_address(self.buffer), dtype=torch.uint8)

    def read_into(self, tensor: Any, path: Path, offset: int = 0) -> None:
        """Fills a flat tensor of bytes from `offset` on."""
        for start, slot, length in self.pieces(path, offset, len(tensor)):
            # The copy has ended when this returns, so the next read may overwrite the slot.
            tensor[start : start + length].copy_(self.pinned[slot : slot + length])


@functools.cache
def reader_of(pid: int, folder: Path) -> Reader:
    """A forked worker inherits no channel, so each process creates its own."""
    return Reader(folder)


class FileDataset:
    """A map-style dataset whose samples are the contents of the files below a folder."""

    def __init__(self, folder: str) -> None:
        self.folder = Path(folder)
        self.paths = sorted(path for path in self.folder.rglob("*") if path.is_file())

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> bytes:
        return self.__getitems__([index])[0]

    def __getitems__(self, indices: Sequence[int]) -> list[bytes]:
        return reader_of(os.getpid(), self.folder).read([self.paths[index] for index in indices])


def main(folder: str, batch_size: int = 32) -> None:
    dataset = FileDataset(folder)
    with multiprocessing.Pool(2) as workers:
        for epoch in range(2):
            order = random.Random(epoch).sample(range(len(dataset)), len(dataset))
            batches = [order[start : start + batch_size] for start in range(0, len(order), batch_size)]
            samples = (sample for batch in workers.imap(dataset.__getitems__, batches) for sample in batch)
            hashes = {index: hashlib.sha256(sample).hexdigest() for index, sample in zip(order, samples, strict=True)}
            digest = hashlib.sha256("".join(hashes[index] for index in range(len(dataset))).encode())
            print(f"epoch {epoch}: {len(hashes)} samples, digest {digest.hexdigest()}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: python3 loader.py FOLDER")
    main(sys.argv[1])
