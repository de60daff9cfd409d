"""The AWS CLI, rclone and Forebay's own mover as clients, and HAProxy in front of two gateways."""

import itertools
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
from harness import (
    ALICE,
    CERTIFICATE,
    MIB,
    MOUNT,
    SHARED,
    Gateway,
    data,
    fb,
    new_bucket,
    prepare,
    read,
    run,
    sh,
    until,
)

alice, _ = prepare()
first = Gateway(7480)
SOURCE = SHARED / "source"
ENVIRONMENT = {
    **os.environ,
    "HOME": str(SHARED),
    "AWS_ACCESS_KEY_ID": alice["id"],
    "AWS_SECRET_ACCESS_KEY": alice["secret"],
    "AWS_DEFAULT_REGION": "us-east-1",
    "RCLONE_CA_CERT": str(CERTIFICATE),
    "RCLONE_CONFIG_GW_TYPE": "s3",
    "RCLONE_CONFIG_GW_PROVIDER": "Other",
    "RCLONE_CONFIG_GW_ENV_AUTH": "true",
    "RCLONE_CONFIG_GW_ENDPOINT": first.url,
}
ENVIRONMENT.pop("AWS_CA_BUNDLE", None)
for number, name in enumerate(["empty", "a b/é+%&=?.txt", "a b.x", "a b/c/d", "large"]):
    (SOURCE / name).parent.mkdir(parents=True, exist_ok=True)
    (SOURCE / name).write_bytes(data(number, 17 * MIB if name == "large" else number * 9999))


def check_the_aws_cli_copies_a_tree_both_ways():
    directory = new_bucket("aws")
    aws = f"{sys.executable} {Path(sys.executable).parent}/aws --endpoint-url {first.url} --ca-bundle {CERTIFICATE} s3"
    sh(f"{aws} sync {SOURCE} s3://aws/in; diff -r {SOURCE} {directory}/in", env=ENVIRONMENT)
    sh(f"cp -r {SOURCE} {directory}/out", ALICE)
    sh(f"{aws} sync s3://aws/out {SHARED}/of-aws; diff -r {SOURCE} {SHARED}/of-aws", env=ENVIRONMENT)
    sh(f"{aws} mv --recursive s3://aws/in s3://aws/moved; diff -r {SOURCE} {directory}/moved", env=ENVIRONMENT)
    assert sorted(os.listdir(directory)) == ["moved", "out"]


def check_rclone_copies_and_checks_a_tree_both_ways():
    directory = new_bucket("rclone")
    sh(f"cp -r {SOURCE} {directory}/out", ALICE)
    sh(
        f"""rclone copy --retries 1 --s3-upload-cutoff 6M {SOURCE} gw:rclone/in; diff -r {SOURCE} {directory}/in
        rclone check {SOURCE} gw:rclone/in; rclone check --download {SOURCE} gw:rclone/out
        rclone copy --retries 1 gw:rclone/out {SHARED}/of-rclone; diff -r {SOURCE} {SHARED}/of-rclone
        rclone purge --retries 1 gw:rclone/in""",
        env=ENVIRONMENT,
    )
    assert os.listdir(directory) == ["out"]


def check_a_bucket_is_the_cold_tier_of_another_filesystem():
    directory, keys, other = new_bucket("cold"), SHARED / "credentials", MOUNT.parent / "other"
    keys.write_text(f"[default]\naws_access_key_id={alice['id']}\naws_secret_access_key={alice['secret']}\n")
    keys.chmod(0o600)
    address = sh("getent hosts c1").split()[0]
    Gateway(7481, tls=False, address="0.0.0.0")
    sh(f"cp -r {SOURCE} {directory}/set", ALICE)
    fb("fs create other")
    report = fb(f"fs tier attach other gw s3://cold --endpoint http://{address}:7481 --credentials {keys}")
    assert all(feature["ok"] for feature in report["supports"].values()), report
    sh(f"mkdir {other}; mount -t forebay $HOSTS/other {other} -o key=$KEY,log=/dev/null,node_socket=none")
    fb("fs import other s3://cold/set/ /imported")
    sh(f"diff -r {SOURCE} {other}/imported; cp -r {SOURCE} {other}/own; sync -f {other}")
    fb("fs evict other /own")
    sh(f"umount {other}; mount -t forebay $HOSTS/other {other} -o key=$KEY,log=/dev/null,node_socket=none")
    sh(f"diff -r {SOURCE} {other}/own; umount {other}")


def check_no_object_is_lost_or_partial_when_a_gateway_behind_haproxy_is_killed():
    directory, site = new_bucket("balanced"), SHARED / "site.toml"
    site.write_text(
        "schema = 1\n[cluster]\nname = 'lab'\n[storage]\nhosts = ['s1:7440']\nfilesystem = 'demo'\n"
        "[s3]\nlisten = '0.0.0.0:7490'\nbalancer_port = 8443\n[gateways]\nhosts = ['127.0.0.1', '127.0.0.2']\n"
    )
    victim = Gateway(7490)
    Gateway(7490, address="127.0.0.2")
    sh(f"forebay-site gen haproxy --file {site} >{SHARED}/haproxy.cfg; haproxy -c -f {SHARED}/haproxy.cfg")
    balancer = subprocess.Popen(["haproxy", "-db", "-f", SHARED / "haproxy.cfg"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    s3 = harness.client("https://127.0.0.1:8443", alice, retries={"total_max_attempts": 8, "mode": "standard"})
    numbers, acknowledged, stop = itertools.count(), [], threading.Event()

    def write():
        while not stop.is_set():
            number = next(numbers)
            s3.put_object(Bucket="balanced", Key=f"d/{number}", Body=data(number, MIB + number))
            acknowledged.append(number)

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write) for _ in range(4)]
        try:
            until("objects arrive", lambda: len(acknowledged) >= 12)
            victim.kill()
            before = len(acknowledged)
            until("objects arrive again", lambda: len(acknowledged) >= before + 12, 120)
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    found = [int(entry["Key"][2:]) for entry in s3.list_objects_v2(Bucket="balanced")["Contents"]]
    assert sorted(found) == sorted(acknowledged)
    for number in found:
        assert read(s3, "balanced", f"d/{number}") == data(number, MIB + number) == (directory / f"d/{number}").read_bytes()
    balancer.kill()


run(globals())
