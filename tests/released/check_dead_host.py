"""check_dead_host.py ARCHIVE: upgrades the state of release 0.2.0, whose host h3 never returns.

A dead host blocks `finish`, so it has to be replaced while the hosts serve nothing.
"""

import shutil
from typing import Any

from check import (
    FINISH,
    check_trees,
    expect,
    expect_no_service,
    expect_refusal,
    finish,
    main,
    wait_hosts_reply,
)
from cluster import PORTS, Cluster, forebay
from s3 import Services


def check(manifest: dict[str, Any]) -> None:
    shutil.rmtree("h3")
    cluster = Cluster({"h1": [48], "h2": [48], "h4": [48]}, ("scratch", "clone", "burst"))
    # Scrub lists the uploads in the bucket of a tier, and hosts start one as soon as they serve.
    Services()
    cluster.launch_hosts("h1", "h2")
    wait_hosts_reply(cluster)
    expect_refusal(FINISH, "host h3")

    # Three hosts cannot spare one, so another takes its metadata replicas.
    cluster.launch_hosts("h4")
    forebay(f"cluster host add 127.0.0.1:{PORTS['h4']}")
    forebay("cluster host drain h3")
    cluster.wait("h3 is removed", lambda: forebay("cluster host remove h3 --force"))
    expect_no_service(cluster, 2)
    finish(cluster)

    cluster.wait("its chunks are rebuilt", lambda: forebay("status")["redundancy"]["whole"])
    expect("a scrub", {"clean": True}, forebay("scrub"))
    cluster.fsck()
    cluster.stop("h1")
    check_trees(cluster, "without h3 and h1", manifest["trees"])


if __name__ == "__main__":
    main(check)
