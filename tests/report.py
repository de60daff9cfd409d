"""report.py JUNIT [STAT]: prints where the time of a nextest run went, and fails if a passed test hid a panic.

A panic in a thread or task that nothing joins does not fail a Rust test, but its message is in the test's output.
STAT is the first line of /proc/stat from before the run.
"""

import sys
from pathlib import Path
from xml.etree import ElementTree

SLOWEST = 30


def hidden_panics(tests: dict[str, ElementTree.Element]) -> list[str]:
    lines = Path(__file__).with_name("expected-panics").read_text().splitlines()
    expected = tuple(line for line in lines if line and not line.startswith("#"))
    found = []
    for name, test in tests.items():
        if test.find("failure") is None and not name.startswith(expected):
            output = "\n".join(test.itertext()).splitlines()
            found += [f"{name}: {line}" for line in output if " panicked at " in line]
    return found


def idle_share(before: str) -> float:
    # The columns are user, nice, system, idle, iowait, irq, softirq and steal.
    old, new = (line.split()[1:9] for line in (before, Path("/proc/stat").read_text()))
    ticks = [int(end) - int(start) for start, end in zip(old, new, strict=True)]
    return (ticks[3] + ticks[4]) / max(sum(ticks), 1)


def main(junit: str, stat: str = "") -> int:
    cases = ElementTree.parse(junit).iter("testcase")
    tests = {f"{test.get('classname')} {test.get('name')}": test for test in cases}
    times = sorted(((float(test.get("time", 0)), name) for name, test in tests.items()), reverse=True)
    print(f"The slowest tests ({junit} has all):")
    for seconds, name in times[:SLOWEST]:
        print(f"{seconds:6.0f} s  {name}")
    if stat:
        print(f"The processors were idle for {idle_share(stat):.0%} of the run.")
    panics = hidden_panics(tests)
    if panics:
        print("Tests passed despite a panic. If a test provokes it, name that in tests/expected-panics.", *panics, sep="\n")
    return int(bool(panics))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
