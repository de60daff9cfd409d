"""What the checks of all releases share: unpacking a stored state, upgrading it, and comparing it with its manifest.

tests/tests/release/stores.rs runs the checks as root in namespaces of their own. docs/internals/formats.md describes
the archives.
"""

import contextlib
import grp
import hashlib
import json
import os
import pwd
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cluster import (
    COLD,
    MOUNTS,
    PANIC,
    WAIT_SECONDS,
    Cluster,
    CommandError,
    client_command,
    forebay,
    run,
)

# The attributes that a copy of a file does not keep.
NOT_COPIED = ("ino", "ctime_ns")
# Where every user can load the library that sets the clock.
CLOCK = Path("/run/clock.so")
DAY = 24 * 3600
NEWEST_LEVEL = 5
FINISH = "cluster upgrade finish"

Tree = dict[str, dict[str, Any]]


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def differences(where: str, released: Any, found: Any) -> Iterator[str]:
    """Compares JSON values. The current programs may report more keys than the release did."""
    if isinstance(released, dict) and isinstance(found, dict):
        for key, value in released.items():
            yield from differences(f"{where} {key}", value, found[key]) if key in found else [f"{where}: no {key}"]
    elif isinstance(released, list) and isinstance(found, list) and len(released) == len(found):
        for index, value in enumerate(released):
            yield from differences(f"{where} {index}", value, found[index])
    elif released != found:
        yield f"{where}: was {released!r}, is {found!r}"


def expect(where: str, released: Any, found: Any) -> None:
    wrong = list(differences(where, released, found))
    assert not wrong, f"{len(wrong)} differences:\n" + "\n".join(wrong[:20])


def expect_data(path: Path, checksum: str) -> None:
    expect(str(path), checksum, sha256(path.read_bytes()))


def refusal(*words: str) -> str:
    """What a command that must fail has printed."""
    try:
        output = run(*words)
    except CommandError as error:
        return error.output
    raise AssertionError(f"{' '.join(words)} has succeeded: {output}")


def expect_refusal(arguments: str, reason: str) -> None:
    said = refusal("forebay", "--json", *arguments.split())
    assert reason in said, f"{arguments}: {said}"


def expect_level(cluster: Cluster, level: int) -> None:
    hosts = [{"level": NEWEST_LEVEL, "store_level": level}] * len(cluster.drives)
    expect("the upgrade", {"level": level, "hosts": hosts}, forebay("cluster upgrade status"))


def wait_hosts_reply(cluster: Cluster) -> None:
    """Waits until exactly the hosts that run report their versions."""

    def replying() -> set[str]:
        return {host["name"] for host in forebay("cluster upgrade status")["hosts"] if host["version"]}

    cluster.wait("the hosts reply", lambda: replying() == cluster.drives.keys() & cluster.daemons.keys())


def expect_no_service(cluster: Cluster, level: int) -> None:
    name = cluster.filesystems[0]
    commands = [["forebay", *line.split()] for line in ("fs create new", f"fsck {name}", "events")]
    for command in (*commands, client_command("refused", name, cluster.keys.get(name, "cluster"))):
        said = refusal(*command)
        assert f"level {level}" in said and f"forebay {FINISH}" in said, f"{command}: {said}"


def kill_during_finish(cluster: Cluster, host: str) -> None:
    """Kills the host as soon as its write-ahead log has the new format, which is mostly before it has replied."""
    log = max(Path(host, "meta").glob("*.log"))
    with log.open("rb") as records:
        records.seek(0, os.SEEK_END)
        command = ["forebay", *FINISH.split()]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as finishing:
            written = b""
            while b"h/format" not in written and finishing.poll() is None:
                written += records.read()
            cluster.kill(host)
            said = finishing.communicate(timeout=WAIT_SECONDS)[0]
        assert b"h/format" in written + records.read(), f"{host} has not converted its store: {said}"
    assert PANIC not in said, said
    print(f"{host} was killed during finish: {said.strip()}")


def finish(cluster: Cluster) -> None:
    """Finishes the upgrade, and waits until the hosts serve."""
    wait_hosts_reply(cluster)
    expect("finish", {"level": NEWEST_LEVEL}, forebay(FINISH))
    expect("a second finish", {"level": NEWEST_LEVEL, "changed": False}, forebay(FINISH))
    cluster.start_hosts()
    expect_level(cluster, NEWEST_LEVEL)
    assert any(f"level {NEWEST_LEVEL}" in event["text"] for event in forebay("events")), "the upgrade has no event"


def upgrade_stopped(cluster: Cluster, level: int, killed: str) -> None:
    """Starts the three hosts of a store that is too old to be served, and upgrades it."""
    cluster.launch_hosts("h1", "h2")
    wait_hosts_reply(cluster)
    expect_refusal(FINISH, "host h3")
    cluster.launch_hosts("h3")
    wait_hosts_reply(cluster)
    expect_no_service(cluster, level)
    expect_level(cluster, level)
    kill_during_finish(cluster, killed)
    cluster.launch_hosts(killed)
    finish(cluster)


def restore_cold_tier(entries: list[dict[str, Any]]) -> None:
    """An object's entity tag includes its inode number, so each file takes the blank of that number."""
    COLD.mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", str(COLD))
    last = max(entry["ino"] for entry in entries)
    blanks: dict[int, Path] = {}
    for _ in range(last):
        descriptor, name = tempfile.mkstemp(dir=COLD)
        blanks[os.fstat(descriptor).st_ino] = Path(name)
        os.close(descriptor)
    for entry in sorted(entries, key=lambda entry: str(entry["path"])):
        path = COLD / entry["path"]
        if entry["dir"]:
            path.mkdir()
        else:
            assert entry["ino"] in blanks, "tmpfs must number its inodes in order, as it does since Linux 5.9"
            blanks.pop(entry["ino"]).rename(path).write_bytes(Path("cold", entry["path"]).read_bytes())
        os.chown(path, entry["uid"], entry["gid"])
        path.chmod(entry["mode"])
        os.utime(path, ns=(entry["mtime_ns"], entry["mtime_ns"]))
    for blank in blanks.values():
        blank.unlink()


def below(path: Path) -> Iterator[Path]:
    yield path
    if stat.S_ISDIR(path.lstat().st_mode):
        for child in path.iterdir():
            yield from below(child)


def attributes(path: Path) -> dict[str, Any]:
    """An entry as the manifest describes it, without its data."""
    status = path.lstat()
    fields = ("ino", "nlink", "uid", "gid", "rdev", "size", "mtime_ns", "ctime_ns")
    xattrs = {}
    for name in os.listxattr(path, follow_symlinks=False):
        if not name.startswith("trusted.forebay."):
            value = os.getxattr(path, name, follow_symlinks=False)
            xattrs[name] = f"sha256:{sha256(value)}" if len(value) > 64 else value.hex()
    target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else None
    numbers = {field: getattr(status, f"st_{field}") for field in fields}
    return {**numbers, "mode": f"{status.st_mode:o}", "xattrs": xattrs, "target": target}


def check_tree(where: str, top: Path, released: Tree, ignored: tuple[str, ...]) -> None:
    root = top / "tree"
    found = {str(path.relative_to(root)): attributes(path) for path in below(root)}
    expect(f"{where}: missing or extra paths", [], sorted(found.keys() ^ released.keys()))
    files = [name for name, entry in released.items() if "sha256" in entry]
    # Reads of evicted files mostly wait.
    with ThreadPoolExecutor(16) as pool:
        for name, data in zip(files, pool.map(Path.read_bytes, [root / name for name in files]), strict=True):
            found[name]["sha256"] = sha256(data)
    for name, entry in released.items():
        expect(f"{where}: attribute names of {name}", sorted(entry["xattrs"]), sorted(found[name]["xattrs"]))
        expect(f"{where} {name}", {key: value for key, value in entry.items() if key not in ignored}, found[name])


def check_trees(cluster: Cluster, when: str, trees: dict[str, Tree], ignored: tuple[str, ...] = ()) -> None:
    with cluster.mounted():
        for top, released in trees.items():
            # A mount makes up the inode numbers in a snapshot.
            check_tree(f"{when}: {top}", MOUNTS / top, released, (*ignored, "ino") if ".snapshots" in top else ignored)
    print(f"{when}: {sum(map(len, trees.values()))} entries are as released")


def check_upload(name: str, locator: str, released: Tree, options: str = "") -> None:
    folder = Path.cwd() / f"upload-{name}"
    forebay(f"snapshot extract {locator} {folder} {options}")
    check_tree(f"the upload {name}", folder, released, NOT_COPIED)


def owner_here(owner: str) -> str:
    """The release listed quota owners by number, because its machine had no names for them."""
    kind, _, number = owner.partition(" ")
    with contextlib.suppress(KeyError):
        if kind == "user":
            return f"user {pwd.getpwuid(int(number)).pw_name}"
        if kind == "group":
            return f"group {grp.getgrgid(int(number)).gr_name}"
    return owner


def unpack(archive: str) -> None:
    run("tar", "--extract", "--numeric-owner", "--use-compress-program=zstd --long=27", "--file", archive)


def check_no_panic() -> None:
    for log in sorted(Path.cwd().glob("*.log")):
        _, panic, rest = log.read_text(errors="replace").partition(PANIC)
        assert not panic, f"{log.name}: {panic}{rest[:1000]}"


def restart_at(wall_clock: float) -> None:
    """Runs this script again. It and all its programs then see a wall clock that starts at that time."""
    source = Path(__file__).with_name("clock.c")
    run("cc", "-shared", "-fPIC", f"-DCLOCK_OFFSET_S={int(wall_clock - time.time())}", "-o", str(CLOCK), str(source))
    os.execve(sys.executable, sys.orig_argv, {**os.environ, "LD_PRELOAD": str(CLOCK)})


def main(check: Callable[[dict[str, Any]], None]) -> None:
    """Unpacks the archive that the first argument names, and calls `check` with its manifest.

    Records of ended jobs, idle uploads and other state expire, so the clock is set to the day after the archive's.
    """
    if os.environ.get("LD_PRELOAD") != str(CLOCK):
        unpack(sys.argv[1])
        restart_at(Path("manifest.json").stat().st_mtime + DAY)
    age = time.time() - Path("manifest.json").stat().st_mtime
    assert abs(age - DAY) < DAY / 24, f"{CLOCK} has not set the clock: the archive is {age:.0f} s old"
    manifest = json.loads(Path("manifest.json").read_text())
    restore_cold_tier(manifest["cold"])
    try:
        check(manifest)
    except Exception:
        for log in sorted(Path.cwd().glob("*.log")):
            for line in log.read_text(errors="replace").splitlines()[-8:]:
                print(f"{log.name}: {line}", file=sys.stderr)
        raise
    finally:
        check_no_panic()
    print("the state is complete")
