"""What the checks of the S3 gateway share. They run as root on a client of a lab, with its filesystem at MOUNT."""

import contextlib
import http.client
import json
import os
import random
import ssl
import subprocess
import sys
import time
import traceback
from pathlib import Path

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

KIB, MIB = 1 << 10, 1 << 20
ALICE, BOB = 2001, 2002
MOUNT, SHARED, LOG = (Path(os.environ[name]) for name in ("M", "T", "LOG"))
CERTIFICATE, PRIVATE_KEY, CREDENTIAL = SHARED / "s3.crt", SHARED / "s3.key", SHARED / "gateway.key"
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def data(seed, size):
    return random.Random(seed).randbytes(size)


def sh(script, user=None, **more):
    ids = {"user": user, "group": user, "extra_groups": []} if user else {}
    done = subprocess.run(["bash", "-euo", "pipefail", "-c", script], capture_output=True, text=True, check=False, **ids, **more)
    assert done.returncode == 0, f"{script}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
    return done.stdout.strip()


def forebay(words, key=os.environ["KEY"]):
    command = ["forebay", "--hosts", os.environ["HOSTS"], "--key", str(key), "--json", *words.split()]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def fb(words, **more):
    done = forebay(words, **more)
    assert done.returncode == 0, f"{words}: {done.stderr}"
    return json.loads(done.stdout)


def fb_refuses(words, text, **more):
    done = forebay(words, **more)
    assert done.returncode != 0 and text in done.stderr, f"{words}: {done.stdout}{done.stderr}"


def counted(name):
    """A counter of the storage hosts."""
    return fb("stats -v")["total"][name]


def until(what, condition, seconds=60):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        # Nothing announces the change.
        time.sleep(0.1)


def code_of(call, **arguments):
    """The S3 error code of a call, or "ok"."""
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return "ok"


def refused(code, call, **arguments):
    found = code_of(call, **arguments)
    assert found == code, f"{found}, not {code}: {call.__name__} {str(arguments)[:300]}"


def new_bucket(name, owner=ALICE, mode=0o755):
    """Adds a bucket, and returns its directory."""
    directory = MOUNT / name
    directory.mkdir()
    os.chown(directory, owner, owner)
    directory.chmod(mode)
    fb(f"s3 bucket add {name} demo/{name}")
    return directory


def tree(directory):
    """All paths below a directory, hidden ones too."""
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


def client(url, key, **settings):
    config = Config(**{"retries": {"total_max_attempts": 1}, "max_pool_connections": 32, "signature_version": "s3v4", **settings})
    keys = {"aws_access_key_id": key["id"], "aws_secret_access_key": key["secret"]}
    return boto3.client("s3", endpoint_url=url, region_name="us-east-1", verify=str(CERTIFICATE), config=config, **keys)


def read(s3, bucket, key, **more):
    return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()


class Gateway:
    """A forebay-s3 on this node."""

    def __init__(self, port, *flags, tls=True, key=CREDENTIAL, address="127.0.0.1"):
        self.port, self.tls, self.address = port, tls, address.replace("0.0.0.0", "127.0.0.1")
        self.url = f"{'https' if tls else 'http'}://{self.address}:{port}"
        security = ["--certificate", CERTIFICATE, "--private-key", PRIVATE_KEY] if tls else ["--plain-http"]
        place = ["--hosts", os.environ["HOSTS"], "--key", key, "--listen", f"{address}:{port}"]
        self.command = ["forebay-s3", *place, *security, *flags]
        self.log = LOG / f"forebay-s3-{port}.log"
        self.start()

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        until("the gateway is ready", self.is_ready)

    def is_ready(self):
        assert self.process.poll() is None, self.log.read_text()
        with contextlib.suppress(ConnectionError):
            return self.send("GET", "/-/ready")[0] == 200
        return False

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(40) == 0

    def client(self, key, **settings):
        return client(self.url, key, **settings)

    def connect(self):
        if not self.tls:
            return http.client.HTTPConnection(self.address, self.port, timeout=90)
        context = ssl.create_default_context(cafile=CERTIFICATE)
        return http.client.HTTPSConnection(self.address, self.port, timeout=90, context=context)

    def signed(self, key, method, path, body=b"", headers=None):
        """The headers of a signed request."""
        request = AWSRequest(method=method, url=self.url + path, data=body, headers=headers)
        S3SigV4Auth(Credentials(key["id"], key["secret"]), "s3", "us-east-1").add_auth(request)
        return dict(request.headers)

    def send(self, method, path, body=None, headers=None):
        """Sends a request as it is, and returns the status and the body of the reply."""
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, body, headers or {})
            reply = connection.getresponse()
            return reply.status, reply.read()


def prepare():
    """Makes the certificate and the gateway's credential, and returns a key of alice and one of bob."""
    names = "subjectAltName=IP:127.0.0.1,IP:127.0.0.2,DNS:*.s3.lab"
    sh(
        f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab -addext '{names}' "
        f"-keyout {PRIVATE_KEY} -out {CERTIFICATE}"
    )
    fb(f"credential create gateway --role gateway --fs demo --file {CREDENTIAL}")
    return fb("s3 key create --user alice"), fb("s3 key create --user bob")


def run(scope):
    """Runs every function whose name starts with check_, and reports all that fail."""
    failed = False
    for name, check in list(scope.items()):
        if name.startswith("check_"):
            began = time.monotonic()
            try:
                check()
            except Exception:  # noqa: BLE001 (the other checks still run)
                failed = True
                print(f"{name} failed: {traceback.format_exc(limit=3)}", file=sys.stderr)
            print(f"{name}: {time.monotonic() - began:.1f} s")
    sys.exit(failed)
