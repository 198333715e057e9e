"""The probes of tunnels, between two bridges of a namespace of their own."""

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
# The socket of b is full before the request arrives.
FLOOD = """
import time
from agent.network.overlay.tcp_echo import TcpEcho
a, b, (of_a, of_b) = TcpEcho(), TcpEcho(), map(bytes.fromhex, ("02000000000a", "02000000000b"))
while not a.read("a1"):
    b.read("b1"), a.ask([of_b]), time.sleep(0.05)
b.read("b1"), a.read("a1")
a._mac = bytes.fromhex("020000000099")
a.ask([of_b] * 5000)
a.read("a1"), a.ask([of_b])
print(b.read("b1", lambda: [of_a]))
print(any(time.sleep(0.05) or a.read("a1") == {of_b} for _ in range(40)))
"""
# A container at the port c0 sends a frame from the MAC of another host's bridge.
FORGERY = """
import socket, subprocess, time
from agent.network.host.devices import _entry_requests
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.layout import tunnel_name
from agent.network.overlay_plan import LEARNED, HostChanges
from swarm.basics.names import bridge_mac
subprocess.run("ip link add c0 up master a1 type veth peer name c1; ip link set c1 up", shell=True, check=True)
changes = HostChanges(added_forwards=((5000, bridge_mac(7), LEARNED),))
for request in _entry_requests(changes, {tunnel_name(5000): socket.if_nametoindex("a0")}):
    NetlinkSocket().execute([request])
with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as container:
    container.bind(("c1", 0))
    for _ in range(30):
        container.send(bytes.fromhex("ff" * 6 + bridge_mac(7).replace(":", "") + "88b5") + bytes(50)), time.sleep(0.05)
print(subprocess.check_output(["bridge", "fdb", "get", bridge_mac(7), "br", "a1"], text=True))
"""
RULE = "nft 'add table bridge t {{ chain c {{ type filter hook prerouting priority 0; {}; }}; }}'"


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "answers"),
    [("ip protocol udp drop", 1), ("ip protocol tcp drop", 0)],
)
def test_an_answer_needs_tcp(rule: str, answers: int) -> None:
    assert int(run(EXCHANGE, RULE.format(rule))) == answers


@pytest.mark.root
@pytest.mark.slow
def test_a_flood_neither_looks_like_silence_nor_silences_a_neighbour() -> None:
    assert run(FLOOD).split() == ["None", "True"]


@pytest.mark.root
@pytest.mark.slow
def test_a_container_cannot_attract_the_probes_for_another_host() -> None:
    assert " dev a0 " in run(FORGERY)


def run(program: str, rule: str = "") -> str:
    script = f'{SETUP}{rule}\n"$0" -c "$1"'
    return subprocess.check_output(
        ["unshare", "--net", "sh", "-ec", script, sys.executable, program], timeout=120, text=True
    )
