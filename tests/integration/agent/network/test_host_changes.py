"""What wakes the drift watch, in a namespace of its own."""

import subprocess
import sys

import pytest

WATCH = """
import asyncio, subprocess, sys
from agent.network import drift

async def main(command):
    changes = drift.HostChanges()
    subprocess.run(command, shell=True, check=True)
    await changes.wait(3600)
    print(changes.take().name, changes.take().name)
    changes.close()

asyncio.run(main(sys.argv[1]))
"""
TOGGLE = "f=/proc/sys/net/{}; echo $((1 - $(cat $f))) > $f"
FLOOD = "ip link set lo up; seq -f 'route add 10.0.0.0/8 dev lo metric %g' 20000 | ip -batch -"


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "change"),
    [
        (TOGGLE.format("ipv4/ip_forward"), "ANY"),
        (TOGGLE.format("ipv6/conf/all/forwarding"), "ANY"),
        ("nft add table ip other", "RULESET"),
        ("ip link add other type bridge", "NONE"),
        pytest.param(FLOOD, "ANY", id="lost notifications"),
    ],
)
def test_the_kernel_announces_changes(command: str, change: str) -> None:
    words = ["unshare", "--net", sys.executable, "-c", WATCH, command]
    assert subprocess.run(words, capture_output=True, text=True, check=True, timeout=60).stdout == f"{change} NONE\n"
