"""The training workloads of the benchmark. Each command prints the seconds and the processor time of its timed part."""

import functools
import json
import os
import pathlib
import subprocess
import sys
import time
import zlib
from collections.abc import Callable

import torch  # type: ignore[import-not-found]

CHECKPOINT_TENSORS, TENSOR_BYTES = 64, 8 << 20
UNET3D_FILES, UNET3D_BYTES = 56, 16 << 20
SAMPLES, SAMPLE_BYTES = 4000, 100 << 10


def timed(work: Callable[[], object]) -> dict[str, float]:
    start, before = time.perf_counter(), sum(os.times()[:4])
    work()
    return {"seconds": time.perf_counter() - start, "cpu_seconds": sum(os.times()[:4]) - before}


def tensor(number: int) -> torch.Tensor:
    return torch.rand(TENSOR_BYTES // 4, generator=torch.Generator().manual_seed(number))


def save(path: str) -> dict[str, float]:
    state = {number: tensor(number) for number in range(CHECKPOINT_TENSORS)}
    return timed(lambda: torch.save(state, path)) | {"bytes": CHECKPOINT_TENSORS * TENSOR_BYTES}


def load(path: str) -> dict[str, float]:
    state: dict[int, torch.Tensor] = {}
    result = timed(lambda: state.update(torch.load(path)))
    assert all(torch.equal(state[number], tensor(number)) for number in range(CHECKPOINT_TENSORS))
    return result | {"bytes": CHECKPOINT_TENSORS * TENSOR_BYTES}


def dlio(folder: str, *settings: str) -> str:
    """Runs DLIO's unet3d with no time for computation, and returns the folder of its results."""
    results = f"/tmp/dlio-{os.getpid()}"
    workload = [
        f"dataset.data_folder={folder}",
        f"dataset.num_files_train={UNET3D_FILES}",
        f"dataset.record_length={UNET3D_BYTES}",
        "dataset.record_length_stdev=0",
        "reader.read_threads=1",
        "reader.batch_size=2",
        "train.computation_time=0",
        "workflow.checkpoint=False",
        *settings,
    ]
    command = [sys.executable, "-m", "dlio_benchmark.main", "workload=unet3d_a100", f"hydra.run.dir={results}"]
    subprocess.run(command + [f"++workload.{one}" for one in workload], check=True, stdout=sys.stderr, cwd="/tmp")
    return results


def make_unet3d(folder: str) -> dict[str, float]:
    return timed(lambda: dlio(folder, "workflow.generate_data=True", "workflow.train=False"))


def unet3d(folder: str) -> dict[str, float]:
    epochs = json.loads(pathlib.Path(dlio(folder, "train.epochs=2"), "per_epoch_stats.json").read_text())
    first, second = (float(epochs[number]["duration"]) for number in "12")
    return {"seconds": first, "second_seconds": second, "bytes": UNET3D_FILES * UNET3D_BYTES}


def sample_path(folder: str, number: int) -> pathlib.Path:
    return pathlib.Path(folder, str(number // 500), str(number))


def make_samples(folder: str) -> dict[str, float]:
    def write() -> None:
        for number in range(SAMPLES):
            sample_path(folder, number).parent.mkdir(parents=True, exist_ok=True)
            body = os.urandom(SAMPLE_BYTES - 4)
            sample_path(folder, number).write_bytes(zlib.crc32(body, number).to_bytes(4) + body)

    return timed(write)


def is_intact(folder: str, number: int) -> bool:
    sample = sample_path(folder, number).read_bytes()
    return zlib.crc32(memoryview(sample)[4:], number).to_bytes(4) == sample[:4]


def all_intact(folder: str, numbers: list[int]) -> bool:
    return all(is_intact(folder, number) for number in numbers)


def samples(folder: str) -> dict[str, float]:
    """One shuffled epoch, by two workers."""
    collate = functools.partial(all_intact, folder)
    loader = torch.utils.data.DataLoader(range(SAMPLES), 32, shuffle=True, num_workers=2, collate_fn=collate)

    def epoch() -> None:
        assert all(loader)

    return timed(epoch) | {"files": SAMPLES}


def main() -> None:
    """With a third argument, creates that file with `.ready` appended, and starts when the file itself exists."""
    commands = {command.__name__: command for command in (save, load, make_unet3d, unet3d, make_samples, samples)}
    for signal in sys.argv[3:]:
        pathlib.Path(f"{signal}.ready").touch()
        while not os.path.exists(signal):
            time.sleep(0.005)
    print(json.dumps(commands[sys.argv[1]](sys.argv[2])))


main()
