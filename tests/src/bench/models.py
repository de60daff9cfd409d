"""The benchmark's workloads on models. Each checks its data, and prints the bytes and the times of its timed part."""

import ctypes
import importlib
import itertools
import json
import mmap
import os
import random
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

Figures = dict[str, float]
Range = tuple[int, int]

MIB = 1 << 20
# Five layers of Llama 3 with 8 billion parameters. Two norms keep the large tensors from being aligned.
SIZES = [*(mib * MIB for mib in (32, 8, 8, 32, 112, 112, 112)), 8192, 8192] * 5
TENSORS = list(zip(itertools.accumulate(SIZES, initial=0), SIZES, strict=False))
MODEL_BYTES, THREADS, RANKS = sum(SIZES), 16, 8
# The mapped model repeats after a prime number of bytes, so that a misplaced piece is noticed.
PERIOD = 4_194_301
CONTENT = random.Random(1).randbytes(PERIOD) * 2
PIECE_BYTES = 4 * MIB

libc = ctypes.CDLL(None)
libc.memcmp.argtypes = (ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t)


def timed(size: int, work: Callable[[], object]) -> Figures:
    start, before = time.perf_counter(), time.process_time()
    work()
    return {"bytes": size, "seconds": time.perf_counter() - start, "cpu_seconds": time.process_time() - before}


def address(memory: mmap.mmap) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(memory))


def compare(at: int, offset: int, size: int) -> None:
    """Touches memory from front to back, without the interpreter's lock."""
    content = ctypes.cast(ctypes.c_char_p(CONTENT), ctypes.c_void_p).value or 0
    for done in range(0, size, MIB):
        assert libc.memcmp(at + done, content + (offset + done) % PERIOD, min(MIB, size - done)) == 0, offset + done


def make_model(folder: Path) -> Figures:
    with (folder / "model").open("wb") as file:
        pieces = (CONTENT[: min(PERIOD, MODEL_BYTES - done)] for done in range(0, MODEL_BYTES, PERIOD))
        return timed(MODEL_BYTES, lambda: file.writelines(pieces))


def stream(folder: Path) -> Figures:
    def read() -> None:
        with (folder / "model").open("rb", buffering=0) as file:
            for offset in range(0, MODEL_BYTES, MIB):
                compare(address(buffer), offset, file.readinto(buffer))

    buffer = mmap.mmap(-1, MIB)
    return timed(MODEL_BYTES, read)


def touch(folder: Path, tasks: Sequence[Sequence[Range]], mappings: int) -> Figures:
    """Runs the tasks on a pool of threads. They take turns with the mappings."""

    def run(number: int) -> None:
        for offset, size in tasks[number]:
            compare(address(mapped[number % mappings]) + offset, offset, size)

    mapped = []
    for _ in range(mappings):
        with (folder / "model").open("rb") as file:
            mapped.append(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    with ThreadPoolExecutor(THREADS) as pool:
        return timed(sum(size for task in tasks for _, size in task), lambda: list(pool.map(run, range(len(tasks)))))


def slices(rank: int) -> list[Range]:
    return [(offset + size // RANKS * rank, size // RANKS) for offset, size in TENSORS]


def tensors(folder: Path) -> Figures:
    return touch(folder, [[tensor] for tensor in random.Random(2).sample(TENSORS, len(TENSORS))], 1)


def all_ranks(folder: Path) -> Figures:
    return touch(folder, [slices(rank) for rank in range(RANKS)], RANKS)


def one_rank(folder: Path) -> Figures:
    return touch(folder, [slices(3)], 1)


class Gpu:
    """The workloads on a GPU. Each returns the work to time, which must leave `found` equal to `weights`."""

    def __init__(self, folder: Path) -> None:
        self.torch = torch = importlib.import_module("torch")
        self.file, self.checkpoint = folder / "weights", folder / "checkpoint"
        torch.manual_seed(1)
        self.weights = torch.randint(256, (MODEL_BYTES,), dtype=torch.uint8, device="cuda")
        self.found = [torch.zeros_like(self.weights)]

    def measure(self, name: str) -> Figures:
        work = getattr(self, name)()
        self.torch.cuda.synchronize()
        figures = timed(MODEL_BYTES, lambda: (work(), self.torch.cuda.synchronize()))
        assert self.torch.equal(self.torch.cat(self.found), self.weights)
        return figures

    def make_weights(self) -> Callable[[], Any]:
        self.found = [self.weights]
        return lambda: self.file.write_bytes(self.weights.cpu().numpy())

    def read(self) -> Callable[[], Any]:
        """The usual way at its best: `read` into pinned memory."""

        def work() -> None:
            with self.file.open("rb", buffering=0) as file:
                for piece in self.found[0].split(PIECE_BYTES):
                    piece.copy_(pinned[: file.readinto(pinned.numpy())])

        pinned = self.torch.empty(PIECE_BYTES, dtype=self.torch.uint8, pin_memory=True)
        return work

    def channel(self) -> Callable[[], Any]:
        reader = importlib.import_module("loader").GpuReader(self.file.parent)
        return lambda: reader.read_into(self.found[0], self.file)

    def cufile(self) -> Callable[[], Any]:
        os.environ["CUFILE_FORCE_COMPAT_MODE"] = "true"
        file = self.torch.cuda.gds.GdsFile(str(self.file), os.O_RDONLY)
        return lambda: file.load_storage(self.found[0].untyped_storage())

    def save(self) -> Callable[[], Any]:
        def work() -> None:
            self.torch.save(self.found, self.checkpoint)
            with self.checkpoint.open("rb") as file:
                os.fsync(file.fileno())

        self.checkpoint.unlink(missing_ok=True)
        self.found = [tensor.clone() for tensor in self.weights.split(SIZES)]
        return work

    def load(self) -> Callable[[], Any]:
        self.found = []
        return lambda: self.found.extend(self.torch.load(self.checkpoint, map_location="cuda"))


def main(name: str, folder: Path) -> None:
    workloads = {work.__name__: work for work in (make_model, stream, tensors, all_ranks, one_rank)}
    print(json.dumps(workloads[name](folder) if name in workloads else Gpu(folder).measure(name)))


main(sys.argv[1], Path(sys.argv[2]))
