"""check_0_2_0.py ARCHIVE [TABLES]: opens the state of release 0.2.0 with the programs in PATH, and builds on it.

With TABLES, the hosts' metadata folders come from that archive, and the check ends when it has read everything once.
"""

import contextlib
import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from check import (
    NOT_COPIED,
    check_tree,
    check_trees,
    check_upload,
    expect,
    expect_data,
    expect_refusal,
    main,
    unpack,
    upgrade_stopped,
)
from cluster import COLD, MOUNTS, Cluster, CommandError, forebay, job, set_jobs
from s3 import Services

SCRATCH = MOUNTS / "scratch"
DRIVES = {"h1": [48], "h2": [48], "h3": [48]}
FILESYSTEMS = ("scratch", "clone", "burst")
ACCESS = f'access = [{{ tier = "file://{COLD}", read = ["dataset/"], write = ["out/"] }}]'


def settings() -> dict[str, Any]:
    return {
        "cluster": forebay("status")["id"],
        "background": forebay("cluster set"),
        "filesystems": [forebay(f"fs show {filesystem['name']}") for filesystem in forebay("fs list")],
        "tiers": {name: forebay(f"fs tier list {name}") for name in (*FILESYSTEMS, "remote")},
        "snapshots": {name: forebay(f"fs snapshot list {name}") for name in FILESYSTEMS},
        "schedules": forebay("fs snapshot schedule list scratch"),
        "policy": forebay("fs tier policy show scratch"),
        "quotas": forebay("fs quota list scratch"),
        "keys": forebay("cluster key status")["keys"],
        "tokens": forebay("admin token list --tokens tokens.json"),
    }


def check_stored(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """Upgrades the hosts and reads all their data. h3 was stopped early, and catches up from the release's log."""
    services = Services()
    upgrade_stopped(cluster, 2, killed="h2")
    expect("settings", manifest["settings"], settings())
    expect("events", manifest["events"], forebay("events --limit 1000")[: len(manifest["events"])])
    expect("garbage", {**manifest["garbage"], "dry_run": False}, forebay("fs tier collect scratch"))
    expect("a scrub", {"clean": True}, forebay("scrub"))
    cluster.fsck()
    # The bucket refuses writes; only the stored key and region matter here.
    with contextlib.suppress(CommandError):
        forebay("fs tier check remote s3")
    requests = [request for request, _ in services.signed]
    assert any(each.key_id == "released-key" and "/test-1/" in each.scope for each in requests), f"requests: {requests}"
    attached = forebay(f"fs tier attach remote old file://{COLD}/detached")
    expect("the id of the detached tier", manifest["detached"], attached["id"])
    check_trees(cluster, "with all hosts", manifest["trees"])


def check_space() -> None:
    assert (SCRATCH / "tree/reserved").stat().st_blocks >= 4096, "the reserved space is gone"
    with (SCRATCH / "too-large").open("wb") as file:
        try:
            os.posix_fallocate(file.fileno(), 0, 25 << 20)
        except OSError as error:
            expect("an allocation past the capacity", errno.ENOSPC, error.errno)
        else:
            raise AssertionError("an allocation past the capacity succeeded")


def check_jobs(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """Job 102 was running, with a frozen dataset and a snapshot as its inputs, when the release's stager stopped."""
    set_jobs({102: "RUNNING"})
    cluster.start_stager()
    expect("job 102", manifest["job"], job("102"))
    pinned = [dataset for dataset in forebay("dataset list")["datasets"] if dataset["pinned"]]
    expect("pinned datasets", manifest["pinned"], pinned)
    inputs = SCRATCH / "job/102/in"
    expect_data(inputs / "data/part0", manifest["dataset"])
    expect_data(inputs / "old/16385", manifest["trees"]["scratch/.snapshots/first"]["hot/16385"]["sha256"])
    touch = subprocess.run(["touch", inputs / "data/part0"], user=2001, group=2001, extra_groups=[], check=False)
    expect("touching the frozen dataset", 1, touch.returncode)
    expect_refusal("fs snapshot delete scratch first", "102")

    Path("103.sh").write_text(f"#!/bin/sh\n#FOREBAY in file://{COLD}/source/ as=data\ntrue\n")
    set_jobs({102: "COMPLETED", 103: "PENDING"})
    cluster.wait("the access rules refuse job 103", lambda: job("103")["phase"] == "WAIT_USER")
    cluster.wait("job 102 is staged out", lambda: job("102")["outputs"][0]["committed"])
    expect_data(COLD / "out/102/model", manifest["result"])
    cluster.wait("job 102 releases its snapshot", lambda: not forebay("fs snapshot list scratch")[0]["jobs"])
    cluster.stop("stager")
    print("the running job's results were delivered")


def check_snapshot_changes(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """The current programs build on the release's uploads and snapshots, and delete some of them."""
    trees, uploads = dict(manifest["trees"]), manifest["uploads"]
    late = forebay("fs snapshot upload scratch late")
    forebay(f"snapshot delete {uploads['first']}")
    check_upload("late", late["locator"], trees["scratch/.snapshots/late"])

    again = forebay(f"fs download again {uploads['second']}")
    assert again["id"] > manifest["deleted"], f"the id of a deleted filesystem is used again: {again}"
    with cluster.mounted("again"):
        check_tree("a new download", MOUNTS / "again", trees["scratch/.snapshots/second"], NOT_COPIED)

    forebay("fs snapshot restore scratch first --yes")
    forebay("fs snapshot delete scratch first")
    trees["scratch"] = trees.pop("scratch/.snapshots/first")
    forebay("fs tier collect scratch")
    check_trees(cluster, "after a restore", trees, NOT_COPIED)
    cluster.fsck()


def check(manifest: dict[str, Any]) -> None:
    trees, uploads = manifest["trees"], manifest["uploads"]
    cluster = Cluster(DRIVES, FILESYSTEMS, ACCESS)

    # Uploads are readable without a cluster.
    expect("uploads", manifest["upload_list"], forebay(f"snapshot list {uploads['first']}"))
    for name, locator in uploads.items():
        check_upload(name, locator, trees[f"scratch/.snapshots/{name}"])

    check_stored(cluster, manifest)
    with cluster.mounted("scratch"):
        check_space()
        forebay(f"fs import scratch file://{COLD}/exported/ /exported")
        expect_data(SCRATCH / "exported/used", trees["scratch"]["quota/used"]["sha256"])
        check_jobs(cluster, manifest)

    # Now reads need parity, and every shard needs the replica that caught up.
    cluster.stop("h1")
    check_trees(cluster, "without h1", trees, ("ctime_ns",))
    cluster.stop("h2", "h3")
    cluster.start_hosts()
    check_snapshot_changes(cluster, manifest)


def check_tables(manifest: dict[str, Any]) -> None:
    folders = [Path(host, "meta") for host in DRIVES]
    for folder in folders:
        shutil.rmtree(folder)
    unpack(sys.argv[2])
    for folder in folders:
        tables, logs = (sum(file.stat().st_size for file in folder.glob(names)) for names in ("*.sst", "*.log"))
        assert tables > 10 * logs, f"{folder} has {tables} bytes in tables and {logs} in write-ahead logs"
    cluster = Cluster(DRIVES, FILESYSTEMS, ACCESS)
    check_stored(cluster, manifest)
    cluster.stop("h1", "h2", "h3")
    cluster.start_hosts()
    check_trees(cluster, "after a restart", manifest["trees"], ("ctime_ns",))
    expect("a scrub that compares the replicas", {"clean": True}, forebay("scrub"))


if __name__ == "__main__":
    main(check_tables if sys.argv[2:] else check)
