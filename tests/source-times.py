"""source-times.py restore|confirm TARGET: lets several checkouts share Cargo's target folder.

Cargo decides by modification times. In a new clone it would compile every crate again, and in an older checkout it would
take another checkout's build for its own. Before a build, `restore` gives each file of the current directory the time
that it had in the last build if its content is the same, and the present time if not. After the build, `confirm` notes
that the record describes the target folder. A build that does not go through these two voids the record.
"""

import hashlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path


def sources() -> Iterator[Path]:
    for folder, folders, names in os.walk("."):
        folders[:] = [name for name in folders if name not in (".git", "target")]
        paths = (Path(folder, name) for name in names)
        yield from (path for path in paths if path.is_file() and not path.is_symlink())


def last_compilation_ns(target: Path) -> int:
    return max((path.stat().st_mtime_ns for path in target.glob("*/build/forebay-*/*/fingerprint/*")), default=0)


def checkout() -> str:
    return f"{Path.cwd()} {Path.cwd().stat().st_ino}"


def save(path: Path, record: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_suffix(f".{os.getpid()}")
    partial.write_text(json.dumps(record))
    partial.replace(path)


def main(action: str, target: Path) -> None:
    record_path = target / "source-times.json"
    try:
        record = json.loads(record_path.read_text())
    except (FileNotFoundError, ValueError):
        record = {"checkout": None, "compiled_ns": None, "files": {}}
    is_same_checkout = record["checkout"] == checkout()

    if action == "confirm":
        if is_same_checkout:
            # The build may have seen either content of a file that was edited meanwhile.
            times = {str(path): path.stat().st_mtime_ns for path in sources()}
            kept = {name: entry for name, entry in record["files"].items() if times.get(name) == entry[1]}
            save(record_path, {**record, "compiled_ns": last_compilation_ns(target), "files": kept})
        return

    is_valid = record["compiled_ns"] == last_compilation_ns(target)
    files = {}
    for path in sources():
        digest = hashlib.sha256(path.read_bytes()).hexdigest()
        known_digest, known_ns = record["files"].get(str(path), (None, 0))
        if is_valid and digest == known_digest:
            if path.stat().st_mtime_ns != known_ns:
                os.utime(path, ns=(known_ns, known_ns))
        elif is_valid or not is_same_checkout:
            os.utime(path)
        files[str(path)] = (digest, path.stat().st_mtime_ns)
    save(record_path, {"checkout": checkout(), "compiled_ns": None, "files": files})


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("restore", "confirm"):
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]))
