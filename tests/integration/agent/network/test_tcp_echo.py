"""The probes of tunnels, between two bridges of a namespace of their own."""

from __future__ import annotations

import subprocess
import sys

import pytest

SETUP = """
ip link add a0 type veth peer name b0
for end in a b; do
    ip link add ${end}1 address 02:00:00:00:00:0$end up type bridge
    ip link set ${end}0 master ${end}1 up
done
"""
EXCHANGE = """
import array, fcntl, socket, struct, time
from agent.network.overlay.tcp_echo import TcpEcho
# `ethtool -K a0 tx off`: requests get their checksum as from a real card, and replies get none.
off = array.array("I", [0x17, 0])
with socket.socket() as control:
    fcntl.ioctl(control, 0x8946, struct.pack("16sP16x", b"a0", off.buffer_info()[0]))
a, b, answered = TcpEcho(), TcpEcho(), set()
for _ in range(40):
    b.read("b1")
    if answered := a.read("a1"):
        break
    a.ask([bytes.fromhex("02000000000b")])
    time.sleep(0.05)
print(len(answered))
"""
RULE = "nft 'add table bridge t {{ chain c {{ type filter hook prerouting priority 0; {}; }}; }}'"


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "answers"),
    [("ip protocol udp drop", 1), ("ip protocol tcp drop", 0)],
)
def test_an_answer_needs_tcp(rule: str, answers: int) -> None:
    script = f'{SETUP}{RULE.format(rule)}\n"$0" -c "$1"'
    said = subprocess.check_output(["unshare", "--net", "sh", "-ec", script, sys.executable, EXCHANGE], timeout=120)
    assert int(said) == answers
