"""Both sides of S3 for the checks: a client of the gateway, and the services that the archived settings name."""

import hashlib
import hmac
import json
import re
import threading
import time
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from cluster import WAIT_SECONDS

GATEWAY_PORT = 7480
SERVICES_PORT = 7450


@dataclass
class Request:
    """The parts of a request that AWS Signature Version 4 covers. `scope` is DATE/REGION/s3/aws4_request."""

    method: str
    target: str
    headers: Mapping[str, str]
    key_id: str
    scope: str

    def signature(self, secret: str) -> str:
        path, _, query = self.target.partition("?")
        query = "&".join(sorted(each if "=" in each else f"{each}=" for each in query.split("&") if each))
        names = sorted(self.headers)
        lines = [self.method, path, query, *(f"{name}:{self.headers[name]}" for name in names), "", ";".join(names)]
        digest = hashlib.sha256("\n".join([*lines, self.headers["x-amz-content-sha256"]]).encode()).hexdigest()
        key = f"AWS4{secret}".encode()
        for part in [*self.scope.split("/"), f"AWS4-HMAC-SHA256\n{self.headers['x-amz-date']}\n{self.scope}\n{digest}"]:
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex()


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    body: bytes


@dataclass
class Client:
    """Calls the gateway with one S3 key."""

    key_id: str
    secret: str

    def call(self, method: str, target: str, body: bytes = b"", more: Mapping[str, str] | None = None) -> Reply:
        # Without an argument, gmtime would miss the clock that check.py has set.
        host, now = f"127.0.0.1:{GATEWAY_PORT}", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time()))
        headers = {"host": host, "x-amz-date": now, "x-amz-content-sha256": hashlib.sha256(body).hexdigest()}
        headers.update(more or {})
        request = Request(method, target, headers, self.key_id, f"{now[:8]}/test-1/s3/aws4_request")
        authorization = (
            f"AWS4-HMAC-SHA256 Credential={self.key_id}/{request.scope}, SignedHeaders={';'.join(sorted(headers))}, "
            f"Signature={request.signature(self.secret)}"
        )
        with closing(HTTPConnection(host, timeout=WAIT_SECONDS)) as connection:
            connection.request(method, target, body, {**headers, "authorization": authorization})
            reply = connection.getresponse()
            return Reply(reply.status, {name.lower(): value for name, value in reply.getheaders()}, reply.read())

    def describe(self, target: str) -> dict[str, Any]:
        """An object as the manifest describes it."""
        reply = self.call("GET", target, more={"x-amz-checksum-mode": "ENABLED"})
        tags = re.findall("<(?:Key|Value)>(.*?)<", self.call("GET", f"{target}?tagging").body.decode())
        return {**reply.headers, "status": reply.status, "sha256": hashlib.sha256(reply.body).hexdigest(), "tags": tags}

    def complete(self, target: str, upload: str, etags: list[str]) -> Reply:
        parts = (f"<Part><PartNumber>{n}</PartNumber><ETag>{etag}</ETag></Part>" for n, etag in enumerate(etags, 1))
        body = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
        return self.call("POST", f"{target}?uploadId={upload}", body.encode())


class Services(ThreadingHTTPServer):
    """A bucket that lists no objects and refuses all else, and a transit engine whose cipher reverses the text."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", SERVICES_PORT), Handler)
        # Each signed request to the bucket, with its signature.
        self.signed: list[tuple[Request, str]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def has_seen(self, key_id: str, secret: str) -> bool:
        """Whether a request was signed correctly with this key."""
        return any(request.key_id == key_id and request.signature(secret) == sent for request, sent in self.signed)


class Handler(BaseHTTPRequestHandler):
    server: Services

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.record_signature()
        if self.command == "POST" and self.path.startswith("/v1/transit/"):
            self.reply(200, json.dumps({"data": transit(json.loads(body))}).encode())
        elif "list-type" in self.path:
            self.reply(200, b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>")
        else:
            self.reply(403, b"")

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def record_signature(self) -> None:
        pattern = r"Credential=([^/]+)/([^,]+), ?SignedHeaders=([^,]+), ?Signature=(\w+)"
        if found := re.search(pattern, self.headers.get("Authorization", "")):
            key_id, scope, names, signature = found.groups()
            headers = {name: self.headers[name] for name in names.split(";")}
            self.server.signed.append((Request(self.command, self.path, headers, key_id, scope), signature))

    def reply(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def transit(request: dict[str, str]) -> dict[str, str]:
    if "plaintext" in request:
        return {"ciphertext": "vault:v1:" + request["plaintext"][::-1]}
    return {"plaintext": request["ciphertext"].removeprefix("vault:v1:")[::-1]}
