"""check.py FOREBAY DIRECTORY: uses the dashboard of a new `forebay dev` in Chromium, as an administrator would."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

from browser import TIMEOUT, Browser

MARKUP = "<marquee>cold"


def wait_state(browser: Browser, state: str) -> None:
    browser.wait(f"document.body?.dataset.state === '{state}'")


def sign_in(browser: Browser, token: str) -> None:
    browser.value("document.querySelector('#token').focus()")
    browser.call("Input.insertText", text=token)
    browser.value("document.querySelector('#sign-in button').click()")


def check_content(browser: Browser, mount: Path) -> None:
    """The page shows the real cluster, and the load of this process."""
    browser.wait_text("#summary", "6 of 6 up")
    hosts = browser.value("[...document.querySelectorAll('.host b')].map(name => name.textContent)")
    assert sorted(hosts) == [f"dev{n}" for n in range(1, 7)], hosts
    browser.wait("document.querySelector('#throughput .line.write')")
    deadline = time.monotonic() + TIMEOUT
    while not mount.is_mount():
        assert time.monotonic() < deadline, f"{mount} is not mounted"
        time.sleep(0.1)
    with (mount / "data").open("wb") as file:
        file.write(os.urandom(8 << 20))
        os.fsync(file.fileno())
    # A line without load is flat.
    browser.wait("document.querySelector('#throughput .line.write').getBBox().height > 1")
    browser.wait("document.querySelector('#latency .line.write') && document.querySelector('#capacity .line.hot')")
    browser.wait_text("#throughput svg", "iB/s")
    browser.wait_text("#jobs tbody", "root")
    browser.wait_text("#staging", "No stager")
    browser.wait("document.querySelector('#events .event')")

    browser.wait_text("#tiers", MARKUP)
    assert browser.value("document.querySelector('marquee') === null")
    page = browser.value("document.body.innerText")
    assert not any(word in page for word in ("undefined", "NaN", "[object", "Not available")), page
    assert not browser.problems, browser.problems
    refused = "(() => { try { document.createElement('p').innerHTML = '<b>' } catch { return true } })()"
    assert browser.value(refused), "the content security policy allows strings as HTML"


def check_layout(browser: Browser) -> None:
    """Nothing scrolls on a wall display, and smaller screens scroll only downwards."""
    assert browser.value("document.documentElement.scrollHeight") <= 1080
    for width, height in ((1920, 1080), (1366, 768), (390, 844)):
        browser.resize(width, height)
        assert browser.value("document.documentElement.scrollWidth") <= width, width


def check_sign_in(browser: Browser, token: str) -> None:
    """Signing out forgets the token, and the form takes only a valid one."""
    browser.value("document.querySelector('#sign-out').click()")
    browser.wait("document.body?.dataset.state === 'signed-out' && !document.querySelector('.host')")
    assert browser.value("sessionStorage.length") == 0
    sign_in(browser, "mistyped")
    browser.wait_text("#refusal", "token")
    wait_state(browser, "signed-out")
    sign_in(browser, token)
    wait_state(browser, "live")


def check_a_refusal_forgets_all_data(browser: Browser, tokens: list[str]) -> None:
    """Nothing that a revoked token has read is left for the next person at the tab."""
    browser.wait("document.querySelector('#events .event')")
    subprocess.run([*tokens, "revoke", "dashboard"], check=True)
    wait_state(browser, "signed-out")
    # The daemon never answers the next token, and a chart draws itself again when its size changes.
    browser.value("window.realFetch = fetch; window.fetch = () => new Promise(() => {}); null")
    sign_in(browser, "guessed")
    wait_state(browser, "connecting")
    browser.resize(1920, 1080)
    assert browser.value("document.querySelector('.host, .event, .tile, .plot svg, tbody') === null")
    page = browser.value("document.documentElement.textContent")
    assert not any(word in page for word in ("dev1", MARKUP, "root", "iB")), page
    browser.value("window.fetch = realFetch; null")
    created = subprocess.run([*tokens, "create", "next"], check=True, stdout=subprocess.PIPE, text=True)
    browser.value(f"location.hash = 'token={created.stdout.strip()}'")
    wait_state(browser, "live")
    browser.wait_text("#summary", "6 of 6 up")


def dashboard_address(dev: subprocess.Popen[str]) -> str:
    """Reads the JSON lines of `forebay dev` up to the one with the dashboard's address."""
    assert dev.stdout is not None
    for line in dev.stdout:
        if address := json.loads(line).get("dashboard"):
            return str(address)
    raise SystemExit("forebay dev ended without printing the dashboard's address")


def main() -> None:
    forebay, directory = sys.argv[1], Path(sys.argv[2])
    mount, cold, data = directory / "mount", directory / MARKUP, directory / "dev"
    mount.mkdir()
    cold.mkdir()
    command = [forebay, "--json", "dev", "--drive-mib", "256", "--dir", str(data), "--mount", str(mount)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
        try:
            browser = Browser()
            try:
                url = dashboard_address(dev)
                cluster = ["--hosts", "127.0.0.1:7440", "--key", str(data / "cluster.key")]
                subprocess.run([forebay, *cluster, "fs", "tier", "attach", "dev", "cold", f"file://{cold}"], check=True)
                page, _, token = url.partition("#token=")
                browser.resize(1920, 1080)
                browser.call("Page.navigate", url=url)
                wait_state(browser, "live")
                assert browser.value("location.href") == page
                check_content(browser, mount)
                check_layout(browser)
                check_sign_in(browser, token)
                tokens = [forebay, "admin", "token", "--tokens", str(data / "admin/tokens.json")]
                check_a_refusal_forgets_all_data(browser, tokens)
                dev.terminate()
                wait_state(browser, "disconnected")
                browser.wait_text("#notice", "Showing data from")
                browser.wait_text("#health", "Unknown")
            finally:
                browser.close()
        finally:
            dev.terminate()
    print("the dashboard works")


if __name__ == "__main__":
    main()
