#!/usr/bin/python3
"""Prints a JSON object that maps each path of a tree to its attributes and the checksum of its data.

Inode numbers and change times are left out, because a download does not keep them.

usage: describe.py DIRECTORY
"""

import errno
import hashlib
import json
import os
import stat
import sys
from pathlib import Path

BLOCK_BYTES = 1 << 20


def is_hole(fd: int, start: int) -> bool:
    """Whether the block at `start` has no data."""
    try:
        return os.lseek(fd, start, os.SEEK_DATA) >= start + BLOCK_BYTES
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return True


def describe(path: Path, found: os.stat_result) -> dict[str, object]:
    names = [name for name in os.listxattr(path, follow_symlinks=False) if not name.startswith("trusted.forebay.")]
    entry: dict[str, object] = {
        "mode": stat.filemode(found.st_mode),
        "owner": [found.st_uid, found.st_gid],
        "links": found.st_nlink,
        "mtime_ns": found.st_mtime_ns,
        "atime_ns": found.st_atime_ns,
        "device": found.st_rdev,
        "xattrs": {name: os.getxattr(path, name, follow_symlinks=False).hex() for name in names},
    }
    if stat.S_ISLNK(found.st_mode):
        entry["target"] = str(path.readlink())
    if stat.S_ISREG(found.st_mode):
        entry["size"] = found.st_size
        with path.open("rb", buffering=0) as file:
            entry["sha256"] = hashlib.sha256(file.readall()).hexdigest()
            entry["holes"] = [at for at in range(0, found.st_size, BLOCK_BYTES) if is_hole(file.fileno(), at)]
    return entry


def main() -> None:
    top = Path(sys.argv[1])
    entries: dict[str, dict[str, object]] = {}
    first_names: dict[int, str] = {}
    waiting = [top]
    while waiting:
        path = waiting.pop()
        found, name = path.lstat(), str(path.relative_to(top))
        entries[name] = describe(path, found) | {"first_name": first_names.setdefault(found.st_ino, name)}
        if stat.S_ISDIR(found.st_mode):
            waiting.extend(sorted(path.iterdir(), reverse=True))
    json.dump(entries, sys.stdout)


if __name__ == "__main__":
    main()
