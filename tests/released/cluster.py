"""The hosts, mounts and stager that an archived state belongs to.

The state fixes the hosts' addresses and the paths below /run/released. Everything else is relative to the current
directory, and the programs come from PATH. Processes that are left end with the test's node.
"""

import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

BASE = Path("/run/released")
COLD = BASE / "cold"
MOUNTS = BASE / "mnt"
PORTS = {f"h{number}": 7440 + number for number in range(1, 6)}
ADDRESSES = [f"127.0.0.1:{PORTS[name]}" for name in ("h1", "h2", "h3")]
ROOT, ALICE, BOB, STRANGER = 0, 2001, 2002, 2003
WAIT_SECONDS = 90
PANIC = "panicked at"


class CommandError(Exception):
    """A command ended with an error."""

    def __init__(self, done: subprocess.CompletedProcess[str]) -> None:
        super().__init__(f"{' '.join(done.args)} ended with {done.returncode}: {done.stdout}{done.stderr}")
        self.code = done.returncode
        self.output = done.stdout + done.stderr


def run(*words: str) -> str:
    done = subprocess.run(words, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert PANIC not in done.stderr, f"{' '.join(words)}: {done.stderr}"
    if done.returncode != 0:
        raise CommandError(done)
    return done.stdout


def forebay(arguments: str) -> Any:
    return json.loads(run("forebay", "--json", *arguments.split()))


def exit_code(*words: str) -> int:
    try:
        run(*words)
    except CommandError as error:
        return error.code
    return 0


def as_user(uid: int, groups: str = "--clear-groups") -> list[str]:
    return ["setpriv", f"--reuid={uid}", f"--regid={uid}", groups]


def forebay_as_alice(arguments: str) -> Any:
    return json.loads(run(*as_user(ALICE), "forebay", "--site", f"{BASE}/site.toml", "--json", *arguments.split()))


def job(number: str) -> Any:
    answer = forebay(f"job status {number}")
    return answer[0] if isinstance(answer, list) else answer


def client_command(name: str, source: str, key: str) -> list[str]:
    """Creates the mount point `name`, and returns the command that mounts `source` there with the file KEY.key."""
    os.makedirs(MOUNTS / name, exist_ok=True)
    options = f"key={Path.cwd()}/{key}.key,node_socket=none,name=check"
    return ["forebay-client", "--foreground", f"{','.join(ADDRESSES)}/{source}", str(MOUNTS / name), "-o", options]


def is_mounted(name: str) -> bool:
    """Does not look at the mount itself, which an export rule may close to root."""
    return f" {MOUNTS / name} " in Path("/proc/self/mountinfo").read_text()


class Cluster:
    """Starts and stops the daemons."""

    def __init__(
        self,
        drives: dict[str, list[int]],
        filesystems: tuple[str, ...],
        more_settings: str = "",
        *,
        host_option: str = "--split-above=64",
        keys: dict[str, str] | None = None,
    ) -> None:
        """`drives` has the sizes of each host's --drive options, in MiB.

        `keys` names the credential of each filesystem that is not mounted with the cluster key.
        """
        self.drives = drives
        self.filesystems = filesystems
        self.host_option = host_option
        self.keys = keys or {}
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        here = Path.cwd()
        Path("site.toml").write_text(
            f"""schema = 1
cluster = {{ name = "released", slurm = "22.05" }}
storage = {{ hosts = {json.dumps(ADDRESSES)}, filesystem = "scratch", key_file = "{here}/cluster.key" }}
socket = {{ stagerd = "{BASE}/stagerd.sock", node = "{BASE}/node.sock" }}
store = {{ journal = "{here}/journal" }}
slurm = {{ poll = "1s", squeue = "{here}/squeue", scontrol = "{here}/scontrol" }}
node = {{ mount = "{MOUNTS}/scratch" }}
{more_settings}
"""
        )
        # Users cannot reach the current directory.
        shutil.copy("site.toml", BASE)
        os.environ["FOREBAY_SITE"] = str(here / "site.toml")
        os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

    def start(self, name: str, *words: str) -> None:
        with open(f"{name}.log", "ab") as log:
            self.daemons[name] = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, *names: str) -> None:
        stopping = {name: self.daemons.pop(name) for name in names}
        for daemon in stopping.values():
            daemon.terminate()
        for name, daemon in stopping.items():
            assert daemon.wait(WAIT_SECONDS) == 0, f"{name} stopped with {daemon.returncode}"

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        daemon.kill()
        daemon.wait(WAIT_SECONDS)

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        deadline, problem = time.monotonic() + WAIT_SECONDS, "not so"
        while time.monotonic() < deadline:
            for name, daemon in self.daemons.items():
                assert daemon.poll() is None, f"{name} ended with {daemon.returncode}"
            try:
                if condition():
                    return
            except (CommandError, OSError) as error:
                problem = str(error)
            time.sleep(0.2)
        raise TimeoutError(f"{what}: {problem}")

    def launch_hosts(self, *names: str) -> None:
        """Returns when these hosts listen."""
        for name in names:
            drives = [f"--drive={name}/drive{n}:{size}MiB" for n, size in enumerate(self.drives[name])]
            options = [f"--dir={name}", f"--name={name}", f"--listen=127.0.0.1:{PORTS[name]}", "--key=cluster.key"]
            self.start(name, "forebayd", self.host_option, *options, *drives)
        self.wait("the hosts listen", lambda: all(listens(PORTS[name]) for name in names))

    def start_hosts(self) -> None:
        """Starts the stopped hosts. Returns when every drive works and every replica has applied its leader's log."""
        self.launch_hosts(*(name for name in self.drives if name not in self.daemons))
        self.wait("the replicas have caught up", lambda: is_healthy(sum(map(len, self.drives.values()))))

    def start_gateway(self, port: int) -> None:
        self.start("s3", "forebay-s3", "--key=gateway.key", f"--listen=127.0.0.1:{port}", "--plain-http")
        self.wait("the gateway listens", lambda: listens(port))

    def fsck(self) -> None:
        for name in self.filesystems:
            run("forebay", "fsck", name)

    def wait_mounted(self, *names: str) -> None:
        self.wait(f"{', '.join(names)} are mounted", lambda: all(map(is_mounted, names)))

    @contextmanager
    def mounted(self, *names: str) -> Iterator[None]:
        """Mounts these filesystems, or else all, each with a new client that has nothing cached."""
        names = names or self.filesystems
        for name in names:
            self.start(name, *client_command(name, name, self.keys.get(name, "cluster")))
        self.wait_mounted(*names)
        yield
        self.stop(*names)

    def start_stager(self, key: str = "cluster") -> None:
        """The journal names jobs that no real Slurm has, so `squeue` prints what `set_jobs` has written.

        The script of job N is the file N.sh.
        """
        scripts = {
            "squeue": f"exec cat {Path.cwd()}/jobs.json",
            "scontrol": f'if [ "$1" = write ]; then cat "{Path.cwd()}/$3.sh"; else [ "$1" = update ]; fi',
        }
        for name, line in scripts.items():
            Path(name).write_text(f"#!/bin/sh\n{line}\n")
            Path(name).chmod(0o755)
        Path("stager.toml").write_text(Path("site.toml").read_text().replace("/cluster.key", f"/{key}.key"))
        self.start("stager", "forebay-stagerd", f"--config={Path.cwd()}/stager.toml")
        self.wait("the stager answers", lambda: forebay("job status") is not None)


def set_jobs(states: dict[int, str]) -> None:
    """Lists jobs in these states; a pending one is held. The stager recognises a job by its id and submit time."""
    owner = {"user_id": 2001, "group_id": 2001, "user_name": "alice", "current_working_directory": "/"}
    batch = {"name": "train", "batch_flag": True, "restart_cnt": 0, "admin_comment": "forebay: waiting for data"}
    held = {"priority": 0, "nodes": "", "state_reason": "JobHeldUser"}
    started = {"priority": 5, "nodes": "rig", "state_reason": "None"}
    jobs = [
        {**owner, **batch, "job_id": number, "job_state": state, "submit_time": 1795183187 + number}
        | (held if state == "PENDING" else started)
        for number, state in states.items()
    ]
    Path("jobs.new").write_text(json.dumps({"jobs": jobs, "errors": []}))
    Path("jobs.new").replace("jobs.json")


def listens(port: int) -> bool:
    socket.create_connection(("127.0.0.1", port), timeout=2).close()
    return True


def is_healthy(hot_drives: int) -> bool:
    status = forebay("status")
    for shard in status["shards"]:
        applied = [replica["applied"] for replica in shard["applied_by"]]
        if not shard["leader"] or len(applied) != len(shard["replicas"]) or min(applied) != max(applied):
            return False
    drives = status["drives"]
    are_working = all(drive["active"] and not drive["failure"] for drive in drives)
    are_listed = sum(drive["class"] == "hot" for drive in drives) == hot_drives
    return are_working and are_listed and all(host["up"] for host in status["hosts"])
