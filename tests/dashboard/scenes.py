"""scenes.py SCENE URL [ARGUMENT...]: looks in Chromium at the dashboard of a site that the caller has prepared."""

import subprocess
import sys

from browser import Browser
from check import sign_in, wait_state

CUT_OFF = """[...document.querySelectorAll('main p, main h2:not(.graph h2)')]
    .filter(line => line.scrollWidth > line.clientWidth).map(line => line.textContent)"""


def text(browser: Browser, selector: str) -> str:
    return str(browser.value(f"document.querySelector('{selector}').innerText"))


def queue(browser: Browser, token: str, reason: str) -> None:
    """Three racks with a warm and a draining drive, and a job that waits for another's space."""
    sign_in(browser, token)
    browser.wait_text("#staging .body", reason)
    browser.wait_text("#staging h2", "MiB reserved")
    browser.wait_text("#summary", "any 1 of 3 racks may fail")
    browser.wait_text("#hosts", "rack r3")
    browser.wait("document.querySelector('#hosts .bar.cold.draining')")
    browser.wait_text("#hosts", "(1 warm)")
    browser.wait_text("#tiers .pill", "reachable")
    browser.wait_text("#throughput .legend", "B/s")


def outage(browser: Browser, token: str, hosts: str) -> None:
    """Too few hosts reply. Nothing that was measured before is shown as current, and the cluster gets the blame."""
    sign_in(browser, token)
    browser.wait_text("#summary", hosts)
    browser.wait_text("#health", "the cluster does not report its state")
    browser.wait_text("#jobs", "The cluster does not report")
    wait_state(browser, "live")
    assert "drives unknown" in text(browser, "#summary") and "sessions unknown" in text(browser, "#summary")
    assert text(browser, "#tiers .pill") == "unknown" and "Usage unknown" in text(browser, "#tiers")
    assert "free of" not in text(browser, "#hosts") and "iB" not in text(browser, "#capacity .legend")
    assert text(browser, "#notice") == "" and "does not respond" not in text(browser, "#events")
    if hosts.startswith("0"):
        assert "B/s" not in text(browser, "#summary") + text(browser, "#throughput .legend")


def directory(browser: Browser, token: str, *revoke: str) -> None:
    """Users of LDAP and an organization's token see what their roles allow."""
    browser.wait("document.querySelector('#sign-in.ldap')")
    for user, own in (("ann", False), ("ben", True)):
        browser.value(f"document.querySelector('#user').value = '{user}'")
        sign_in(browser, f"hush-{user}")
        browser.wait_text("#tiers", "Organization ours")
        assert ("theirs" not in text(browser, "#tiers")) == own == ("Hosts and drives" not in text(browser, "main"))
        browser.value("document.querySelector('#sign-out').click()")
    browser.value("document.querySelector('#user').value = ''")
    sign_in(browser, token)
    browser.wait_text("#tiers", "Organization ours")
    assert "theirs" not in browser.value("document.body.textContent")
    subprocess.run(revoke, check=True)
    wait_state(browser, "signed-out")
    assert "ours" not in browser.value("document.querySelector('main').textContent")


def main() -> None:
    scene, url, *arguments = sys.argv[1:]
    browser = Browser()
    try:
        browser.resize(1920, 1080)
        browser.call("Page.navigate", url=url)
        wait_state(browser, "signed-out")
        globals()[scene](browser, *arguments)
        assert browser.value(CUT_OFF) == [], browser.value(CUT_OFF)
        page = browser.value("document.body.innerText")
        assert not any(word in page for word in ("undefined", "null", "NaN", "[object")), page
    finally:
        browser.close()


if __name__ == "__main__":
    main()
