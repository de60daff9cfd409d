"""check_0_1_0.py ARCHIVE: opens the state of release 0.1.0 with the programs in PATH, and upgrades it."""

import errno
import os
import random
from pathlib import Path
from typing import Any

from check import (
    NEWEST_LEVEL,
    attributes,
    below,
    expect,
    expect_level,
    expect_refusal,
    main,
    owner_here,
    sha256,
    upgrade_stopped,
)
from cluster import COLD, MOUNTS, Cluster, forebay, job, set_jobs

SCRATCH = MOUNTS / "scratch"
NEW_DATA = random.Random(1).randbytes(300_000)


def check_files(when: str, files: dict[str, dict[str, Any]]) -> None:
    paths = {
        str(path.relative_to(MOUNTS)): path for top in (SCRATCH / "tree", MOUNTS / "packed") for path in below(top)
    }
    expect(f"{when}: missing or extra paths", [], sorted(paths.keys() ^ files.keys()))
    found = {name: attributes(path) for name, path in paths.items()}
    for name, released in files.items():
        expect(f"{when}: attribute names of {name}", sorted(released["xattrs"]), sorted(found[name]["xattrs"]))
        if "parts" in released:
            with paths[name].open("rb") as file:
                ranges = [part[:2] for part in released["parts"]]
                found[name]["parts"] = [[at, size, sha256(os.pread(file.fileno(), size, at))] for at, size in ranges]
    expect(when, files, found)
    print(f"{when}: {len(files)} entries are as released")


def check_settings(manifest: dict[str, Any]) -> None:
    expect("cluster id", manifest["cluster"], forebay("status")["id"])
    expect("settings", manifest["settings"], forebay("cluster set"))
    expect("tiers", manifest["tiers"], forebay("fs tier list scratch"))


def check_usage(manifest: dict[str, Any]) -> None:
    expect("filesystems", manifest["filesystems"], forebay("fs list"))
    quotas = [{**quota, "owner": owner_here(quota["owner"])} for quota in manifest["quotas"]]
    expect("quotas", quotas, forebay("fs quota list scratch"))


def write(path: Path, data: bytes) -> int | None:
    """Returns the error number if the write fails."""
    try:
        with path.open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        return error.errno
    return None


def check_writes(files: dict[str, dict[str, Any]]) -> None:
    """The directory quota and the seal still hold, and new data can be written beside the old."""
    too_large = SCRATCH / "tree/quota/too-large"
    expect("a write past the quota", errno.EDQUOT, write(too_large, bytes(2 << 20)))
    too_large.unlink()
    changed = attributes(too_large.parent)
    files["scratch/tree/quota"].update(mtime_ns=changed["mtime_ns"], ctime_ns=changed["ctime_ns"])
    expect("a write to a sealed file", errno.EPERM, write(SCRATCH / "tree/sealed/file", b"x"))
    expect("a new file", None, write(SCRATCH / "new", NEW_DATA))


def check_jobs(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """Job 102 was running when the release's stager stopped; the current one has to deliver its results."""
    set_jobs({101: "COMPLETED", 102: "RUNNING"})
    cluster.start_stager()
    expect("jobs", manifest["jobs"], {number: job(number) for number in manifest["jobs"]})
    expect("staged input", manifest["dataset"], sha256((SCRATCH / "job/102/in/data/part0").read_bytes()))
    set_jobs({101: "COMPLETED", 102: "COMPLETED"})
    cluster.wait("job 102 is staged out", lambda: job("102")["outputs"][0]["committed"])
    results = {number: sha256((COLD / "out" / number / "model").read_bytes()) for number in manifest["results"]}
    expect("results", manifest["results"], results)
    cluster.stop("stager")
    print("the running job's results were delivered")


def check_new_formats() -> None:
    """The release's filesystem and tier take frozen directories and objects with checksums."""
    (SCRATCH / "dataset").mkdir()
    os.setxattr(SCRATCH / "dataset", "trusted.forebay.frozen", b"1")
    before = set(COLD.rglob("*"))
    expect("a file to evict", None, write(SCRATCH / "evicted", NEW_DATA))
    forebay("fs evict scratch /evicted")
    objects = [path for path in set(COLD.rglob("*")) - before if path.is_file() and path.suffix != ".id"]
    expect("objects with checksums", [".1"], [path.suffix for path in objects])


def check(manifest: dict[str, Any]) -> None:
    files = manifest["files"]
    cluster = Cluster(drives={"h1": [48, 48], "h2": [48], "h3": [48]}, filesystems=("scratch", "packed"))

    # h3 was stopped early, so it catches up from log entries that the release wrote.
    upgrade_stopped(cluster, 1, killed="h1")
    check_settings(manifest)
    check_usage(manifest)
    expect("the release's last scrub", {"clean": True}, forebay("scrub --status"))
    expect("a new scrub", {"clean": True}, forebay("scrub"))
    cluster.fsck()
    expect("a recall", {"moved_bytes": 40960}, forebay("fs recall scratch /tree/imported/to-recall"))
    with cluster.mounted():
        check_files("with all hosts", files)
        check_writes(files)
        check_jobs(cluster, manifest)
        check_new_formats()
    cluster.wait("h1 may stop", lambda: forebay("cluster host ok-to-stop h1")["ok"])

    # Now reads need parity, and every shard needs the replica that caught up.
    cluster.stop("h1")
    with cluster.mounted():
        check_files("without h1", files)
    expect_refusal("cluster host ok-to-stop h2", "host h1 is down")

    # The second start reads the migrated records.
    cluster.stop("h2", "h3")
    cluster.start_hosts()
    expect_level(cluster, NEWEST_LEVEL)
    check_settings(manifest)
    with cluster.mounted():
        check_files("after a restart", files)
        for name in ("new", "evicted"):
            expect(f"the file {name}", sha256(NEW_DATA), sha256((SCRATCH / name).read_bytes()))
    cluster.fsck()


if __name__ == "__main__":
    main(check)
