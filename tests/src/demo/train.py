#!/usr/bin/python3
"""The demo's training job: one task per node.

It reads the dataset in shuffled order for two epochs, writes a checkpoint and verifies the other nodes' checkpoints.
Its last line, `CHECK {...}`, holds what it counted.

usage: train.py CHECKSUMS SIGNALS
  CHECKSUMS  the dataset's checksums, as sha256sum writes them
  SIGNALS    a folder through which the task and the demo wait for each other
"""

import hashlib
import json
import os
import random
import sys
import time
from pathlib import Path

EPOCHS = 2
WRITE_BYTES = 8 << 20
CHECKPOINT_WRITES = 8
WAIT_SECONDS = 180

NODE = os.environ["SLURMD_NODENAME"]
RANK = int(os.environ["SLURM_PROCID"])
RANKS = int(os.environ["SLURM_NTASKS"])
DATASET = Path(os.environ["FOREBAY_IN_DATASET"])
RESULTS = Path(os.environ["FOREBAY_WORK"]) / "results"


def wait_for(path: Path) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not path.exists():
        if time.monotonic() > deadline:
            sys.exit(f"{NODE}: {path} did not appear within {WAIT_SECONDS} s")
        time.sleep(0.1)


def read_file(path: Path) -> tuple[str, int]:
    """Returns the file's SHA-256 and the number of bytes read."""
    digest, size = hashlib.sha256(), 0
    with path.open("rb", buffering=0) as file:
        while block := file.read(1 << 20):
            digest.update(block)
            size += len(block)
    return digest.hexdigest(), size


def publish(path: Path, text: str) -> None:
    """Writes a file that other nodes see whole or not at all."""
    partial = path.with_name(f"{path.name}.partial")
    partial.write_text(text)
    partial.rename(path)


def run_epoch(epoch: int, expected: dict[str, str], signals: Path) -> tuple[int, int, int]:
    """Reads every file once. Returns the files and bytes read, and the number of wrong, extra or missing files."""
    names = sorted(str(Path(top, name).relative_to(DATASET)) for top, _, files in os.walk(DATASET) for name in files)
    random.Random(epoch * RANKS + RANK).shuffle(names)
    total, errors = 0, len(expected.keys() - set(names))
    for index, name in enumerate(names):
        if epoch == 0 and index == len(names) // 4:
            # The demo kills two storage hosts here, when most of the dataset is not in this node's cache yet.
            (signals / f"training.{NODE}").touch()
            wait_for(signals / "hosts-killed")
        checksum, size = read_file(DATASET / name)
        total += size
        errors += checksum != expected.get(name)
    publish(RESULTS / f"epoch-{epoch}-rank-{RANK}.txt", f"{len(names)} files, {total} bytes, {errors} errors\n")
    return len(names), total, errors


def write_checkpoint(signals: Path) -> None:
    """Large sequential writes to a new file, which is what the bypass library takes over."""
    weights, digest = random.Random(RANK), hashlib.sha256()
    with (RESULTS / f"checkpoint-{RANK}.bin").open("xb") as file:
        for index in range(CHECKPOINT_WRITES):
            if index == CHECKPOINT_WRITES // 2:
                # The demo kills a node's client here, when nothing of this file has been synced.
                (signals / f"checkpointing.{NODE}").touch()
                wait_for(signals / "client-killed")
            block = weights.randbytes(WRITE_BYTES)
            digest.update(block)
            file.write(block)
        file.flush()
        os.fsync(file.fileno())
    publish(RESULTS / f"checkpoint-{RANK}.sha256", digest.hexdigest())


def is_checkpoint_intact(rank: int) -> bool:
    recorded = RESULTS / f"checkpoint-{rank}.sha256"
    wait_for(recorded)
    return read_file(RESULTS / f"checkpoint-{rank}.bin")[0] == recorded.read_text()


def main() -> int:
    checksums, signals = map(Path, sys.argv[1:])
    expected = {line[66:]: line[:64] for line in checksums.read_text().splitlines()}
    RESULTS.mkdir(exist_ok=True)
    epochs = [run_epoch(epoch, expected, signals) for epoch in range(EPOCHS)]
    write_checkpoint(signals)
    errors = sum(epoch[2] for epoch in epochs)
    errors += sum(not is_checkpoint_intact(rank) for rank in range(RANKS) if rank != RANK)
    files, total, _ = epochs[-1]
    print("CHECK", json.dumps({"node": NODE, "files": files, "bytes": total, "checksum_errors": errors}))
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
