"""check_0_4_0.py ARCHIVE: opens the state of release 0.4.0 with the programs in PATH, upgrades it, and builds on it.

Its five hosts are in three racks. The code was widened from 2+1 to 3+2, and the conversion is paused part of the way.
"""

import json
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from check import (
    DAY,
    check_trees,
    check_upload,
    expect,
    expect_data,
    expect_refusal,
    finish,
    main,
    refusal,
    sha256,
)
from cluster import (
    ALICE,
    BASE,
    BOB,
    COLD,
    MOUNTS,
    Cluster,
    CommandError,
    as_user,
    exit_code,
    forebay,
    forebay_as_alice,
    job,
    run,
    set_jobs,
)
from s3 import GATEWAY_PORT, Client

SCRATCH = MOUNTS / "scratch"
DRIVES = {"h1": [128], "h2": [128], "h3": [128], "h4": [128], "h5": [192]}
FILESYSTEMS = ("scratch", "clone", "late", "sealed")
SETTINGS = 's3 = { user_keys = "3650d" }\nworkspace = { max_lifetime = "3650d", max_extensions = 1 }'
LAB_GID = 3000
WORKSPACE = "lab-1 --owner @lab"
GENERATIONS = COLD / "out/run"
# The hosts have erased a freed stripe after this time.
ERASED_SECONDS = 40


def prepare_node() -> None:
    """The state names a group of users, and the paths of the warm drives."""
    with open("/etc/group", "a") as groups:
        groups.write(f"lab:x:{LAB_GID}:alice,bob\n")
    (BASE / "warm").mkdir()
    run("mount", "--bind", "warm", str(BASE / "warm"))


def stop_hosts(cluster: Cluster, *names: str) -> None:
    def down() -> set[str]:
        return {host["name"] for host in forebay("status")["hosts"] if not host["up"]}

    cluster.stop(*names)
    cluster.wait(f"{names} count as down", lambda: down() == set(names))


def expect_files(folder: Path, checksums: dict[str, str]) -> None:
    for name, checksum in checksums.items():
        expect_data(folder / name, checksum)


def unconverted_bytes() -> int:
    """Bytes that have another erasure code than the cluster."""
    rewrite = forebay("status")["background"]["rewrite"]
    return int(rewrite["code_bytes"]) if rewrite else 0


def locations(paths: Iterable[str]) -> dict[str, str]:
    return {path: forebay(f"fs tier location {MOUNTS / path}")[0]["location"] for path in paths}


def purge_files(which: str) -> list[dict[str, Any]]:
    return sorted(forebay(f"fs purge {which} scratch")["files"], key=lambda file: file["path"])


def settings() -> dict[str, Any]:
    return {
        "cluster": forebay("status")["id"],
        "level": forebay("cluster upgrade status")["level"],
        "background": forebay("cluster set"),
        "racks": forebay("cluster host list"),
        "drives": forebay("cluster drive list"),
        "filesystems": [forebay(f"fs show {name}") for name in FILESYSTEMS],
        "snapshots": {name: forebay(f"fs snapshot list {name}") for name in FILESYSTEMS},
        "policy": {**forebay("fs tier policy show scratch"), "last_pass": None},
        "tier_usage": forebay("fs tier usage scratch"),
        "purge": forebay("fs purge show scratch")["policy"],
        "purged": purge_files("list"),
        "due": purge_files("due"),
        "buckets": forebay("s3 bucket list"),
        "s3_keys": forebay("s3 key list"),
    }


def check_receipt(locator: str) -> None:
    """Before any other scrub, only the release's receipt can tell that an upload is gone."""
    upload = Path(locator.removeprefix("file://"))
    hidden = upload.rename(COLD / "hidden")
    report, _ = json.JSONDecoder().raw_decode(refusal("forebay", "--json", "scrub", "--no-cold-reads"))
    expect("a scrub without an upload", {"clean": False}, report)
    hidden.rename(upload)
    expect("a scrub", {"clean": True}, forebay("scrub"))


def check_stored(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """Starts the hosts and reads all their data. h5 was stopped early, and catches up from the release's log."""
    cluster.start_hosts()
    expect("settings", manifest["settings"], settings())
    expect("events", manifest["events"], forebay("events --limit 1000")[: len(manifest["events"])])
    with cluster.mounted("scratch", "clone"):
        expect("locations", manifest["locations"], locations(manifest["locations"]))
    cluster.wait("the conversion is still paused", lambda: unconverted_bytes() >= manifest["unconverted"])
    check_receipt(manifest["uploads"]["second"])
    cluster.fsck()
    check_trees(cluster, "at level 4", manifest["trees"])


def wait_phase(cluster: Cluster, number: int, state: str, *phases: str) -> None:
    set_jobs({number: state})
    cluster.wait(f"job {number} is {phases[0]}", lambda: job(str(number))["phase"] in phases)


def check_checkpoints(cluster: Cluster, released: dict[str, Any]) -> None:
    """Job 102 was running, with two published generations and one that waited, when the release's stager stopped."""
    expect("job 102", released["job"], job("102"))
    expect_data(SCRATCH / "job/102/in/data/part0", released["dataset"])
    large = SCRATCH / "job/102/work/large"
    expect("an allocation past its capacity", 1, exit_code(*as_user(ALICE), "fallocate", "-l", "3M", str(large)))

    listing = f"job generations file://{GENERATIONS}/"
    cluster.wait("the generation that waited is published", lambda: len(forebay(listing)) == 3)
    expect("the release's generations", released["generations"], forebay(listing)[1:])
    saved = released["saved"]
    for number, files in enumerate(saved, 1):
        expect_files(GENERATIONS / f"gen-{number:06}", files)
    large.unlink(missing_ok=True)
    wait_phase(cluster, 102, "COMPLETED", "DONE", "CLOSED")
    expect_data(COLD / "out/102/model", released["result"])

    for number, start, files in ((103, "from=1", saved[0]), (104, "", saved[2])):
        directive = f"#FOREBAY checkpoint work:ckpt/ file://{GENERATIONS}/ {start}"
        Path(f"{number}.sh").write_text(f"#!/bin/sh\n{directive}\ntrue\n")
        wait_phase(cluster, number, "PENDING", "READY")
        expect_files(SCRATCH / f"job/{number}/work/ckpt", files)
        wait_phase(cluster, number, "CANCELLED", "DONE", "CLOSED")


def check_workspace(cluster: Cluster, released: dict[str, Any]) -> None:
    (workspace,) = released["workspaces"]
    del workspace["remaining_s"]
    expect("workspaces", [workspace], forebay_as_alice("workspace list"))
    folder = Path(workspace["path"], "ref")
    expect_data(folder / "part0", released["dataset"])
    for groups, code in (("--clear-groups", 1), (f"--groups={LAB_GID}", 0)):
        write = [*as_user(BOB, groups), "dd", "if=/dev/zero", f"of={folder}/of-bob", "count=1"]
        expect(f"a write of bob with {groups}", code, exit_code(*write))
    try:
        forebay_as_alice(f"workspace extend {WORKSPACE} --lifetime 3650d")
    except CommandError as error:
        assert "exten" in error.output, error.output
    else:
        raise AssertionError("the workspace was extended a second time")
    forebay_as_alice(f"workspace delete {WORKSPACE}")
    cluster.wait("the workspace is archived", (COLD / "out/archive/_FOREBAY_SUCCESS").exists)
    expect_data(COLD / "out/archive/ref/part0", released["dataset"])


def check_purge(purged: dict[str, str]) -> None:
    for which in ("list", "due"):
        days = [file["left_s"] // DAY for file in purge_files(which)]
        assert days and min(days) >= 3590, f"days left in purge {which}: {days}"
    own = sorted(file["path"] for file in forebay_as_alice("fs purge list scratch")["files"])
    expect("a user's purged files", ["/users/alice/b", "/users/alice/run/a"], own)
    forebay_as_alice("fs purge restore scratch /users/alice")
    forebay("fs purge restore scratch /")
    for path, checksum in purged.items():
        expect_data(SCRATCH / path.lstrip("/"), checksum)


def check_s3(cluster: Cluster, released: dict[str, Any]) -> None:
    """Alice's own key is limited to a prefix, in a bucket that sets the modes of new files."""
    expect("a user's keys", released["own_keys"], forebay_as_alice("s3 key list"))
    cluster.start_gateway(GATEWAY_PORT)
    alice = Client(released["key"]["id"], released["key"]["secret"])
    expect("an object", released["objects"]["run7/object"], sha256(alice.call("GET", "/team/run7/object").body))
    expect("an object beside the prefix", 403, alice.call("GET", "/team/other/object").status)
    expect("a new object", 200, alice.call("PUT", "/team/run7/new/object", b"new").status)
    modes = [(SCRATCH / "bucket/run7" / path).stat().st_mode & 0o777 for path in ("new", "new/object")]
    expect("the bucket's modes", [0o750, 0o640], modes)
    cluster.stop("s3")


def check_space(cluster: Cluster) -> None:
    """Reserved space takes a write on a full filesystem, and a clone needs the capacity that its snapshot had."""
    fill = "fs update scratch --capacity {hot_bytes}"
    cluster.wait("no capacity is left", lambda: forebay(fill.format(**forebay("fs show scratch"))))
    reserved = SCRATCH / "tree/reserved"
    with cluster.mounted("scratch"):
        assert reserved.stat().st_blocks >= 4096, "the reserved space is gone"
        run("dd", "if=/dev/zero", f"of={reserved}", "bs=1M", "seek=1", "count=1", "conv=notrunc,fsync")
    forebay("fs update scratch --capacity 60MiB")
    expect_refusal("fs clone sealed@second sealed-copy", "capacity")
    forebay("fs update sealed --capacity 8MiB")
    forebay("fs clone sealed@second sealed-copy")


def check(manifest: dict[str, Any]) -> None:
    trees = manifest["trees"]
    prepare_node()
    cluster = Cluster(DRIVES, FILESYSTEMS, SETTINGS, host_option="--master-key=master.key")

    # Uploads are readable without a cluster.
    for name, locator in manifest["uploads"].items():
        check_upload(name, locator, trees[f"sealed/.snapshots/{name}"], "--master-key master.key")

    check_stored(cluster, manifest)
    finish(cluster)

    # Without a rack, reads need the parity of each code, and every shard needs the replica that caught up.
    stop_hosts(cluster, "h1", "h2")
    check_trees(cluster, "after the upgrade, without rack a", trees, ("ctime_ns",))
    cluster.start_hosts()

    # The current programs go on with the conversion. The large file is then only in the clone.
    forebay("fs snapshot delete scratch first")
    del trees["scratch/.snapshots/first"]
    forebay("cluster set --resume rewrite,balance")
    set_jobs({102: "RUNNING"})
    with cluster.mounted("scratch"):
        cluster.start_stager()
        check_checkpoints(cluster, manifest["stager"])
        cluster.wait("the conversion has ended", lambda: not unconverted_bytes())
        erased = time.monotonic() + ERASED_SECONDS
        check_workspace(cluster, manifest["stager"])
        check_purge(manifest["purged"])
        check_s3(cluster, manifest["stager"])
        cluster.stop("stager")
        forebay("fs recall scratch /tree/idle/kept")
        expect("a recalled warm file", ["hot"], list(locations(["scratch/tree/idle/kept"]).values()))
    check_space(cluster)
    del trees["scratch"]["reserved"]["mtime_ns"]
    forebay("fs tier collect scratch")
    time.sleep(max(0, erased - time.monotonic()))
    cluster.fsck()

    # Only 3+2 can lose hosts of two racks.
    stop_hosts(cluster, "h1", "h4")
    check_trees(cluster, "converted, without h1 and h4", trees, ("ctime_ns",))


if __name__ == "__main__":
    main(check)
