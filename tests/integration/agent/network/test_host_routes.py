"""The routes of a host, in a namespace of their own."""

import subprocess
import sys

import pytest

FOLLOW = """
import asyncio, subprocess
from agent.node.routing import HostRoutes

async def main():
    routes = HostRoutes()
    for change in ("link add a0 up type bridge", "addr add 10.1.0.1/24 dev a0", "route add 10.2.0.0/24 dev a0", "link del a0"):
        subprocess.run(["ip", *change.split()], check=True)
        print(*(await routes.follow("10.1.0.1")).networks)
    await routes.follow("10.1.0.1")
    print(await routes.follow("10.1.0.1") is await routes.follow("10.1.0.1"))
    routes.close()

asyncio.run(main())
"""


@pytest.mark.root
@pytest.mark.slow
def test_the_routes_are_read_again_only_after_a_change() -> None:
    command = ["unshare", "--net", sys.executable, "-c", FOLLOW]
    lines = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.splitlines()
    assert lines == ["", "10.1.0.0/24", "10.1.0.0/24 10.2.0.0/24", "", "True"]
