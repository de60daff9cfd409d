"""Drives one page of headless Chromium through the DevTools protocol, over a pipe."""

import base64
import json
import os
import select
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

TIMEOUT = 90
FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",
]


class Browser:
    """A browser with one page. `problems` collects the page's exceptions and the errors in its console."""

    def __init__(self) -> None:
        program = shutil.which("chromium")
        if program is None:
            raise SystemExit("chromium is not on PATH: install the package chromium")
        self.problems: list[str] = []
        self._profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self._pipe, theirs = socket.socketpair()
        self._received = b""
        self._calls = 0
        self._session: dict[str, str] = {}
        # Chromium does not start as root with its sandbox.
        flags = [*FLAGS, f"--user-data-dir={self._profile.name}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        with theirs:
            # It reads commands from descriptor 3 and writes to descriptor 4.
            self._process = subprocess.Popen(
                ["sh", "-c", 'exec "$@" 3<&0 4<&0 </dev/null', "sh", program, *flags],
                stdin=theirs.fileno(),
                env={**os.environ, "HOME": self._profile.name},
            )
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = {"sessionId": self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}
        self.call("Runtime.enable")
        self.call("Log.enable")
        # The certificate of `forebay dev` is self-signed.
        self.call("Security.setIgnoreCertificateErrors", ignore=True)

    def close(self) -> None:
        """Ends the browser, which exits when its pipe closes."""
        self._pipe.close()
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._profile.cleanup()

    def call(self, method: str, **params: object) -> Any:
        """Sends a command and returns its result."""
        self._calls += 1
        command = {"id": self._calls, "method": method, "params": params, **self._session}
        self._pipe.sendall(json.dumps(command).encode() + b"\0")
        while (message := self._receive()).get("id") != self._calls:
            if message.get("method") == "Runtime.exceptionThrown":
                self.problems.append(json.dumps(message["params"]["exceptionDetails"]))
            elif message.get("method") == "Log.entryAdded" and message["params"]["entry"]["level"] == "error":
                self.problems.append(json.dumps(message["params"]["entry"]))
        if "error" in message:
            raise RuntimeError(f"{method}: {message['error']}")
        return message["result"]

    def _receive(self) -> Any:
        while b"\0" not in self._received:
            if not select.select([self._pipe], [], [], TIMEOUT)[0]:
                raise TimeoutError(f"Chromium sent nothing for {TIMEOUT} s")
            more = self._pipe.recv(1 << 20)
            if not more:
                raise RuntimeError("Chromium exited")
            self._received += more
        message, _, self._received = self._received.partition(b"\0")
        return json.loads(message)

    def value(self, expression: str) -> Any:
        """Evaluates JavaScript in the page."""
        reply = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in reply:
            raise RuntimeError(f"{expression}: {reply['exceptionDetails']}")
        return reply["result"].get("value")

    def wait(self, condition: str) -> None:
        """Waits until a JavaScript expression is true."""
        deadline = time.monotonic() + TIMEOUT
        while not self.value(f"Boolean({condition})"):
            if time.monotonic() > deadline:
                page = self.value("document.body.innerText")
                raise TimeoutError(f"never true: {condition}\nproblems: {self.problems}\nthe page shows:\n{page}")
            time.sleep(0.1)

    def wait_text(self, selector: str, text: str) -> None:
        """Waits until the element at `selector` contains `text`."""
        self.wait(f"document.querySelector({json.dumps(selector)})?.textContent.includes({json.dumps(text)})")

    def resize(self, width: int, height: int) -> None:
        """Sets the size of the window, and waits until the page has been drawn at that size."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.value("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")

    def screenshot(self, path: Path) -> None:
        """Writes a PNG of the window."""
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
