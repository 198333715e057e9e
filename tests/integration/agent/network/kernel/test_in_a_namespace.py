"""What the kernel makes of our requests. Each test has an empty network namespace."""

import errno
import os
import socket
import subprocess
import sys
from contextlib import closing, nullcontext
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from agent.network.container.rules import Backends, rebalancing, task_tables
from agent.network.host import devices, routes, verification
from agent.network.kernel import iproute, listeners
from agent.network.kernel.netlink import NETLINK_NETFILTER, KernelRefused, transact
from agent.network.kernel.nft import Nft
from agent.network.kernel.ruleset import NftTable, replacement
from agent.network.layout import rotation
from agent.network.overlay import probes
from agent.network.overlay_plan import HostState, Overlay, changes
from agent.network.wiring import Interface, Wiring
from agent.removal import network as removal

pytestmark = pytest.mark.root

MAC = "02:00:00:00:00:01"
OVERLAY = Overlay("id", "shop", 4097, "10.0.16.0/20", "10.0.16.1/20", MAC, 1450, "192.0.2.1", False, False)


def test_overlay_devices_are_read_back_as_they_were_planned() -> None:
    entries = {(4097, "02:42:0a:00:10:09"): "192.0.2.2"}, {(4097, "10.0.16.9"): "02:42:0a:00:10:09"}
    states = [
        HostState(),
        HostState({4097: OVERLAY}, *entries),
        HostState({4097: OVERLAY}, *entries, learning=frozenset({4097})),
        HostState({4097: replace(OVERLAY, gateway="10.0.16.2/20", mac="02:00:00:00:00:02", mtu=1400, local="")}),
        HostState({4097: replace(OVERLAY, gateway="")}),
        HostState(),
    ]
    for old, new in pairwise(states):
        devices.apply_changes(changes(old, new), nullcontext)
        assert devices.read(new.overlays.values()) == new


def test_a_bridge_with_ipv6_has_a_route() -> None:
    devices.provide_bridge("br", alias="", mac=MAC, mtu=1500, cidr="172.30.0.1/16", cidr6="fd00:1::1/64")
    assert "172.30.0.0/16" in [str(one.subnet) for one in routes.networks()]
    with socket.socket(socket.AF_INET6) as server:
        server.bind(("fd00:1::1", 0))  # works at once, without duplicate address detection


def test_errors_of_pyroute2_say_what_failed_and_leak_no_descriptor() -> None:
    iproute.add_bridge("br", alias="", mac=MAC, mtu=1500)
    iproute.add_vxlan("one", mac=MAC, vni=7, local="", port=4789, mtu=1450)
    before = set(Path("/proc/self/fd").iterdir())
    with pytest.raises(KernelRefused, match=r"cannot create the tunnel device two \(VNI 7\): File exists") as refused:
        iproute.add_vxlan("two", mac=MAC, vni=7, local="", port=4789, mtu=1450)
    assert refused.value.errno == errno.EEXIST
    iproute.filter_bridges([socket.if_nametoindex("br"), 999])  # a bridge may be gone by now
    listeners.find_programs({("tcp", 80)})
    assert set(Path("/proc/self/fd").iterdir()) <= before


def test_listeners_are_found_with_their_process() -> None:
    with socket.create_server(("", 80)), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as udp:
        udp.bind(("", 53))
        found = listeners.find_programs({("tcp", 80), ("udp", 80), ("udp", 53)})
    assert found.keys() == {("tcp", 80), ("udp", 53)}
    assert all(program.endswith(f"(pid {os.getpid()})") for program in found.values())


def test_netlink_messages_and_libnftables_write_the_same_virtual_ips() -> None:
    wiring = Wiring("t", "", (Interface("n", "eth0", "", "", 1, "10.0.0.2/16", MAC, 1450, "", False),))
    many = tuple(f"10.0.{n // 250}.{n % 250 + 3}" for n in range(600))
    history: list[Backends] = [
        {},
        {"10.1.0.1": (), "10.1.0.2": many[:1], "10.1.0.3": many[:3]},
        {"10.1.0.1": many[:2], "10.1.0.2": many, "10.1.0.3": ()},
        {"10.1.0.2": many[:1]},
        {"10.1.0.2": many[1:2]},
        {},
    ]

    def table(virtual_ips: Backends) -> NftTable:
        return task_tables(wiring, {"n": virtual_ips}, {})[0]

    nft = Nft()
    try:
        nft.run(replacement(table({})))
        for old, new in pairwise(history):
            with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as connection:
                transact(connection, rebalancing(old, new, rotation("t")), "change the virtual IPs")
            assert verification.differing_parts(nft, table(new)) == []
            assert rebalancing(new, new, 0) == b""
    finally:
        nft.close()


CROWDED = """
import os, resource
from swarm.basics.errors import InternalError
from agent.network.kernel.nft import Nft

resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
files = [os.dup(1) for _ in range(1100)]
nft = Nft()
nft.run("add table ip t")
print(nft.run("list tables"))
try:
    nft.run("add table ip u; delete table ip missing")
except InternalError as error:
    print(error)
"""


def test_rules_can_be_changed_with_more_open_files_than_libnftables_supports() -> None:
    done = subprocess.run([sys.executable, "-c", CROWDED], capture_output=True, text=True, timeout=60, check=True)
    assert "table ip t" in done.stdout and "nftables refused a change" in done.stdout
    with closing(Nft()) as nft:
        assert nft.run("list tables").strip() == "table ip t"


@pytest.mark.parametrize(("mtu", "received"), [(1420, probes.ALL), (1419, probes.SMALL)])
def test_probes_of_the_mesh_travel_in_its_namespace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mtu: int, received: int
) -> None:
    monkeypatch.setattr(probes, "MESH_SECONDS", 1.0)
    for command in (f"link set lo up mtu {mtu}", "address add 241.0.0.1/32 dev lo"):
        subprocess.run(["ip", *command.split()], check=True)
    exchange = probes.Exchange("id", "own", {"own": "241.0.0.1"}, 1420)
    probes.run_in_mesh(exchange, "241.0.0.1", tmp_path / "net", port=4789)
    assert exchange.peers["own"].received == received


async def test_uninstalling_removes_the_tables_that_a_killed_agent_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(removal, "remove_rules", AsyncMock())  # ufw's files are not in the namespace
    with closing(Nft()) as nft:
        for name in ("swarm", "swarm_build_3", "swarm_expected", "swarm_forwarding_expected", "foreign_expected"):
            nft.run(f"add table ip {name}")
        assert await removal.remove(tmp_path / "run") == []
        assert nft.run("list tables").splitlines() == ["table ip foreign_expected"]


CLOSING_MEANWHILE = """
from agent.network.kernel.nft import NftContexts

contexts = NftContexts()
for _ in range(300):
    with contexts.open() as nft:
        nft.run("add table ip t; add chain ip t c; flush chain ip t c; add rule ip t c meta iif 0 accept")
        listed = nft.run("list table ip t")
print(listed)
"""


@pytest.mark.slow
def test_closing_a_context_does_not_crash_a_call_that_reads_the_interfaces() -> None:
    links = "".join(f"link add b{number} type bridge\n" for number in range(40))
    subprocess.run(["ip", "-batch", "-"], input=links, text=True, check=True)
    done = subprocess.run([sys.executable, "-c", CLOSING_MEANWHILE], capture_output=True, text=True, check=True)
    assert "iif 0 accept" in done.stdout
