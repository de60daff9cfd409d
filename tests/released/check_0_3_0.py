"""check_0_3_0.py ARCHIVE: opens the state of release 0.3.0 with the programs in PATH, and builds on it.

The cluster is under `enforce`.
"""

import contextlib
import json
import os
import shutil
import ssl
import threading
import time
from http.client import HTTPSConnection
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
    sha256,
    upgrade_stopped,
)
from cluster import (
    ALICE,
    BOB,
    COLD,
    MOUNTS,
    ROOT,
    STRANGER,
    WAIT_SECONDS,
    Cluster,
    CommandError,
    as_user,
    client_command,
    exit_code,
    forebay,
    forebay_as_alice,
    job,
    listens,
    run,
    set_jobs,
)
from s3 import GATEWAY_PORT, Client, Services

SCRATCH, COPIES = MOUNTS / "scratch", MOUNTS / "copies"
DRIVES = {"h1": [96], "h2": [96], "h3": [96]}
FILESYSTEMS = ("scratch", "clone", "burst", "copies", "sealed")
CREDENTIALS = {"scratch": "nodes", "clone": "nodes", "burst": "nodes", "copies": "bio-nodes"}
ADMIN_PORT = 7400
ADMIN = f"""[admin]
listen = "127.0.0.1:{ADMIN_PORT}"
certificate = "{Path.cwd()}/admin.crt"
key = "{Path.cwd()}/admin.pem"
tokens = "{Path.cwd()}/tokens.json"
state = "{Path.cwd()}/admin"
"""


def readers(path: Path, *uids: int) -> list[int]:
    """Those of the users who can read the file."""
    return [uid for uid in uids if exit_code(*as_user(uid), "sha256sum", str(path)) == 0]


def settings() -> dict[str, Any]:
    return {
        "cluster": forebay("status")["id"],
        "auth": [forebay("cluster auth status")],
        "filesystems": [forebay(f"fs show {filesystem['name']}") for filesystem in forebay("fs list")],
        "organizations": forebay("org list"),
        "groups": forebay("fs group list"),
        "credentials": forebay("credential list --all"),
        "group_rules": forebay("fs group access list projects"),
        "rules": {name: forebay(f"fs access list {name}") for name in FILESYSTEMS},
        "tiers": {name: forebay(f"fs tier list {name}") for name in FILESYSTEMS},
        "buckets": forebay("s3 bucket list"),
        "s3_keys": forebay("s3 key list"),
        "tokens": forebay("admin token list"),
        "seen_by_physics": sorted(filesystem["name"] for filesystem in forebay("--key physics.key fs list")),
    }


def pause_compaction() -> None:
    """Succeeds as soon as the hosts serve. 10 s later they would move the release's blocks, whose hints then die."""
    while exit_code("forebay", "cluster", "set", "--pause", "rewrite") != 0:
        time.sleep(0.5)


def check_stored(cluster: Cluster, services: Services, manifest: dict[str, Any]) -> None:
    """Upgrades the hosts and reads all their data. h3 was stopped early, and catches up from the release's log."""
    pausing = threading.Thread(target=pause_compaction, daemon=True)
    pausing.start()
    upgrade_stopped(cluster, 3, killed="h3")
    pausing.join(WAIT_SECONDS)
    assert not pausing.is_alive(), "compaction cannot be paused"
    expect("settings", manifest["settings"], settings())
    for key, events in manifest["events"].items():
        expect(f"events for {key}.key", events, forebay(f"--key {key}.key events --limit 1000")[: len(events)])
    expect("a scrub", {"clean": True}, forebay("scrub"))
    cluster.fsck()
    check_trees(cluster, "with all hosts", manifest["trees"])
    # The bucket refuses writes; only the wrapped secret matters here.
    with contextlib.suppress(CommandError):
        forebay("fs tier check scratch s3")
    assert services.has_seen("released-key", "dummy-of-the-site"), f"the tier's secret signed none of {services.signed}"


def check_export_rules(cluster: Cluster) -> None:
    for key in ("revoked", "gone", "elsewhere", "bio-nodes", "visitors"):
        expect(f"the exit code of a mount with {key}.key", 32, exit_code(*client_command("refused", "scratch", key)))
    for key, source in (("visitors", "scratch/tree/hot"), ("squashed", "scratch")):
        cluster.start(key, *client_command(key, source, key))
    cluster.wait_mounted("visitors", "squashed")
    expect("readers on the visitors' mount", [ALICE], readers(MOUNTS / "visitors/1", ALICE, ROOT))
    assert os.statvfs(MOUNTS / "visitors").f_flag & os.ST_RDONLY, "the visitors' mount is writable"
    expect("readers with root squash", [ALICE], readers(MOUNTS / "squashed/tree/private", ALICE, ROOT))
    cluster.stop("visitors", "squashed")


def check_organization(cluster: Cluster, token: str) -> None:
    expect_refusal("--key biology.key fs create more --capacity 5MiB", "left, and the filesystem needs")
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "admin.pem"]
    names = ["-subj", "/CN=check", "-addext", "subjectAltName=IP:127.0.0.1"]
    run("openssl", "req", "-x509", *key, *names, "-out", "admin.crt")
    cluster.start("admin", "forebay", "admin", "serve")
    cluster.wait("the admin daemon listens", lambda: listens(ADMIN_PORT))
    context = ssl.create_default_context(cafile="admin.crt")
    with contextlib.closing(HTTPSConnection("127.0.0.1", ADMIN_PORT, timeout=WAIT_SECONDS, context=context)) as api:
        api.request("GET", "/api/v1/filesystems", headers={"Authorization": f"Bearer {token}"})
        expect("the filesystems of an organization's token", [{"name": "copies"}], json.load(api.getresponse()))
    cluster.stop("admin")


def check_deduplication(cluster: Cluster, name: str) -> None:
    """The release's hints still find the release's blocks."""
    original, copy = MOUNTS / name / "tree/twin-b/0", MOUNTS / name / "again"
    before = forebay(f"fs show {name}")["deduplicated_bytes"]
    with cluster.mounted(name):
        run("dd", f"if={original}", f"of={copy}", "bs=4M", "conv=fsync")
    with cluster.mounted(name):
        expect_data(copy, sha256(original.read_bytes()))
    assert forebay(f"fs show {name}")["deduplicated_bytes"] > before, f"{copy} shares no block"


def check_block_image(checksum: str) -> None:
    image = COPIES / "tree/image"
    device = run("forebay", "block", "attach", str(image), "--ro").strip()
    # A loop device would outlive the test's node.
    try:
        expect_data(Path(device), checksum)
    finally:
        forebay(f"block detach {image}")


def check_s3(cluster: Cluster, released: dict[str, Any]) -> None:
    cluster.start_gateway(GATEWAY_PORT)
    clients = {name: Client(key["id"], key["secret"]) for name, key in released["keys"].items()}
    alice, objects = clients["alice"], released["objects"]
    expect("objects", objects, {target: alice.describe(target) for target in objects})
    for name, method, bucket, status in (
        ("reader", "GET", "data", 200),
        ("reader", "PUT", "data", 403),
        ("reader", "GET", "monday", 403),
        ("revoked", "GET", "data", 403),
    ):
        expect(f"{method} in {bucket} as {name}", status, clients[name].call(method, f"/{bucket}/run/small").status)

    assert released["upload"].encode() in alice.call("GET", "/data?uploads").body, "the unfinished upload is not listed"
    expect("completing it", 200, alice.complete("/data/run/unfinished", released["upload"], released["etags"]).status)
    same_parts = {name: value for name, value in objects["/data/joined"].items() if name != "last-modified"}
    expect("the completed upload", same_parts, alice.describe("/data/run/unfinished"))
    cluster.stop("s3")


def check_workspace(released: dict[str, Any]) -> None:
    del released["workspaces"][0]["remaining_s"]
    expect("workspaces", released["workspaces"], forebay_as_alice("workspace list"))
    kept = SCRATCH / "workspace/alice/run-7/kept"
    expect_data(kept, released["kept"])
    expect("readers of the workspace", [BOB], readers(kept, BOB, STRANGER))
    expect("an allocation past its size", 1, exit_code(*as_user(ALICE), "fallocate", "-l", "3M", f"{kept}-large"))


def check_stager(cluster: Cluster, services: Services, released: dict[str, Any]) -> None:
    """Job 102 was running, and used the workspace, when the release's stager stopped."""
    set_jobs({102: "RUNNING"})
    # A stager on a new host has only the journal's copy in the filesystem.
    local = Path("journal").rename("journal.released")
    cluster.start_stager("stager")
    expect("job 102 on a new host", released["job"], job("102"))
    cluster.stop("stager")
    shutil.rmtree("journal")
    local.rename("journal")
    cluster.start_stager("stager")
    expect("job 102", released["job"], job("102"))
    expect_data(SCRATCH / "job/102/in/data/part0", released["dataset"])
    check_workspace(released)

    expect("a user's keys", released["own_keys"], forebay_as_alice("job credentials list"))
    with contextlib.suppress(CommandError):
        forebay_as_alice("dataset prefetch s3://bucket/alice/set/")
    cluster.wait("a user's secret signs", lambda: services.has_seen("alice-key", "dummy-of-alice"))

    set_jobs({102: "COMPLETED"})
    cluster.wait("job 102 is staged out", lambda: job("102")["outputs"][0]["committed"])
    expect_data(COLD / "out/102/model", released["result"])
    cluster.stop("stager")
    print("the running job's results were delivered")


def check_new_master_key(cluster: Cluster, manifest: dict[str, Any]) -> None:
    """The current programs change the master key, build on the release's uploads, and restore a snapshot."""
    trees = dict(manifest["trees"])
    forebay("cluster keygen next.key")
    keys = [Path(name).read_text() for name in ("next.key", "master.key", "old-master.key")]
    Path("master.key").write_text("".join(keys))
    forebay("fs rewrap")
    forebay(f"fs download again {manifest['uploads']['first']}")
    with cluster.mounted("again"):
        check_tree("a new download", MOUNTS / "again", trees["scratch/.snapshots/first"], NOT_COPIED)
    forebay("fs snapshot create scratch late")
    late = forebay("fs snapshot upload scratch late --tier cold")
    check_upload("late", late["locator"], trees["scratch"], "--master-key next.key")

    forebay("fs snapshot restore scratch first --yes")
    forebay("fs snapshot delete scratch first")
    trees["scratch"] = trees.pop("scratch/.snapshots/first")
    cluster.stop("h1", "h2", "h3")
    Path("next.key").replace("master.key")
    cluster.start_hosts()
    check_trees(cluster, "after a restore, with only the new master key", trees, NOT_COPIED)
    cluster.fsck()


def check(manifest: dict[str, Any]) -> None:
    trees, uploads = manifest["trees"], manifest["uploads"]
    cluster = Cluster(DRIVES, FILESYSTEMS, ADMIN, host_option="--master-key=master.key", keys=CREDENTIALS)
    services = Services()

    # Uploads are readable without a cluster.
    expect("uploads", manifest["upload_list"], forebay(f"snapshot list {uploads['first']}"))
    for name, master_key in (("first", "old-master.key"), ("second", "master.key")):
        check_upload(name, uploads[name], trees[f"scratch/.snapshots/{name}"], f"--master-key {master_key}")

    check_stored(cluster, services, manifest)
    check_export_rules(cluster)
    check_organization(cluster, manifest["token"])
    for name in ("scratch", "copies"):
        check_deduplication(cluster, name)
    forebay("cluster set --resume rewrite")
    with cluster.mounted("scratch", "copies"):
        # Without loop devices, stores.rs reports this part as not tested.
        if Path("/dev/loop-control").exists():
            check_block_image(trees["copies"]["image"]["sha256"])
        check_s3(cluster, manifest["s3"])
        check_stager(cluster, services, manifest["stager"])

    # Now reads need parity, and every shard needs the replica that caught up.
    cluster.stop("h1")
    check_trees(cluster, "without h1", trees, ("ctime_ns",))
    cluster.stop("h2", "h3")
    cluster.start_hosts()
    check_new_master_key(cluster, manifest)


if __name__ == "__main__":
    main(check)
