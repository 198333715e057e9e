"""Runs the integration tests of a checkout of docker-py against one host of a new lab.

It fetches nothing: busybox stands in for the images of Docker Hub.
It fails if a test fails that the README beside it does not list.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree

from swarm.basics.errors import SwarmError

from tests.compat.host import lone_host

KNOWN = Path(__file__).with_name("README.md")
SUITE = "tests/integration"
TEST_TIMEOUT = 120  # seconds; some tests wait for ever if a container does not do what they expect


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev compat", description=__doc__)
    parser.add_argument("checkout", type=Path, metavar="CHECKOUT", help="the absolute path of docker-py's source")
    parser.add_argument("rest", nargs=argparse.REMAINDER, metavar="…", help="for pytest, as in: -k exec")
    options = parser.parse_args()
    if not (options.checkout / SUITE / "api_container_test.py").is_file():
        parser.error(f"{options.checkout.absolute()} has no {SUITE} of docker-py; give the directory of its source")
    with tempfile.TemporaryDirectory(prefix="swarm-compat-") as home, lone_host(Path(home)) as host:
        results = Path(home) / "results.xml"
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DOCKER_")}
        environment |= {"DOCKER_HOST": f"unix://{host.docker_socket}", "DOCKER_TEST_API_VERSION": "1.45"}
        command = [
            "nsenter", f"--net={host.namespace_path}", sys.executable, "-m", "pytest", SUITE,
            f"--ignore={SUITE}/credentials",  # they test programs of the client, without an engine
            f"--junit-xml={results}", f"--timeout={TEST_TIMEOUT}", "-p", "no:cacheprovider", "-p", "no:asyncio",
            *options.rest,
        ]  # fmt: skip
        code = subprocess.run(command, cwd=options.checkout, env=environment, check=False).returncode
        return report(results.read_text(), KNOWN.read_text()) if code in (0, 1) and results.exists() else code


def report(results: str, known: str) -> int:
    """Compares pytest's XML with the page of known failures. Returns the exit code."""
    expected = set(re.findall(r"`(test_\w+)`", known))
    counts: Counter[str] = Counter()
    for case in ElementTree.fromstring(results).iter("testcase"):
        marks = {child.tag for child in case}
        if not marks & {"failure", "error"}:
            counts["skipped or excused by the suite" if "skipped" in marks else "passed"] += 1
        elif case.get("name") in expected:
            counts["failed for a known reason"] += 1
        else:
            counts["failed"] += 1
            print(f"Not in tests/compat/{KNOWN.name}: {case.get('classname')}.{case.get('name')}")
    print(", ".join(f"{count} {outcome}" for outcome, count in counts.most_common()))
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SwarmError as error:
        sys.exit(f"Error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
