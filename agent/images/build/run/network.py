"""Creates the network for a build's `RUN` steps. They can reach what the host can reach, but not the host itself.

Each running step has a network namespace with one interface on its own bridge. The host forwards its packets and masquerades
the source address, as it does for tasks. Firewall rules block the host's own services and the ports of all managers and
agents. The build of a team also has its egress rules.

The build uses our DNS resolver, which forwards queries to the host's name servers. The build could not ask them
directly if they listen only on the host's loopback interface.
"""

import asyncio
import contextlib
import ipaddress
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

from swarm.basics import names
from swarm.basics.errors import InternalError, ResourceExhausted
from swarm.v1.types_pb2 import Egress

from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.container.rules import task_tables
from agent.network.container.sandboxes import as_swarm_error
from agent.network.dns.protocol import RESOLVER_ADDRESS
from agent.network.host import devices, verification
from agent.network.host.egress import egress_rules
from agent.network.host.forwarding import IPV4, Forwarding
from agent.network.kernel import namespaces
from agent.network.kernel.nft import NftContexts
from agent.network.kernel.ruleset import Chain, NftTable, removal, replacement
from agent.network.layout import ALIAS, BUILD_BRIDGE_PREFIX, BUILD_TABLE_PREFIX, DEFAULT_MTU
from agent.network.wiring import Interface, Wiring

HOST_RESOLV_CONF = Path("/etc/resolv.conf")
NAMESERVER = RESOLVER_ADDRESS
# Link-local addresses cannot collide with networks that a build may need.
_ADDRESSES = ipaddress.IPv4Network("169.254.64.0/18")
_ADDRESSES_EACH = 4  # per build: network, bridge, build, broadcast
MAX_NUMBER = _ADDRESSES.num_addresses // _ADDRESSES_EACH
_CLUSTER_PORTS = (names.ENROLMENT_PORT, names.CLUSTER_PORT, names.AGENT_PORT)


def bridge_name(number: int) -> str:
    return f"{BUILD_BRIDGE_PREFIX}{number}"


def wiring(number: int, mtu: int = DEFAULT_MTU) -> Wiring:
    """Returns the wiring of a build's namespace, which has one interface."""
    gateway = _ADDRESSES[number * _ADDRESSES_EACH + 1]
    address = gateway + 1
    interface = Interface(
        network_id="",
        name="eth0",
        port=f"swbport{number}",
        bridge=bridge_name(number),
        vni=0,
        cidr=f"{address}/30",
        mac=names.endpoint_mac(str(address)),
        mtu=mtu,
        gateway=str(gateway),
        ingress=False,
    )
    return Wiring(f"build-{number}", "", (interface,))


def host_table(number: int, egress: Egress | None = None) -> NftTable:
    """Returns the host's firewall rules for a build."""
    bridge = f'"{bridge_name(number)}"'
    address = wiring(number).interfaces[0].address
    ports = ", ".join(str(port) for port in _CLUSTER_PORTS)
    return NftTable(
        "ip",
        f"{BUILD_TABLE_PREFIX}{number}",
        chains={
            "host": Chain(
                (f"iifname {bridge} meta l4proto tcp reject with tcp reset", f"iifname {bridge} reject"),
                "type filter hook input priority -10; policy accept;",
            ),
            "outside": Chain(
                (
                    f"iifname {bridge} tcp dport {{ {ports} }} reject with tcp reset",
                    f"iifname {bridge} udp dport {names.VXLAN_PORT} reject",  # a build could pose as this node
                    f"oifname {bridge} ct state new drop",
                    f"iifname {bridge} ct state new jump egress",
                ),
                "type filter hook forward priority -10; policy accept;",
            ),
            "egress": Chain(egress_rules(egress or Egress())),
            "source": Chain(
                (f"iifname {bridge} ip saddr {address} oifname != {bridge} masquerade",),
                "type nat hook postrouting priority 100; policy accept;",
            ),
        },
    )


class BuildNetworks:
    """Creates and removes the networks of builds.

    Each namespace has a file in `directory`, so that a restarted daemon can remove the networks of interrupted builds.
    """

    def __init__(self, directory: Path, resolv_conf: Path = HOST_RESOLV_CONF) -> None:
        self._directory = directory
        self._resolv_conf = resolv_conf
        self._running: dict[int, Callable[[], Awaitable[list[str]]]] = {}  # repairs each complete network

    @contextlib.asynccontextmanager
    async def open(self, scratch: Path, egress: Egress | None = None) -> AsyncIterator[Path]:
        """Yields the namespace for one build and removes it afterwards. Raises InternalError and ResourceExhausted."""
        threads = namespaces.NamespaceThreads(1)
        tools, claim = Tools(threads, NftContexts(2)), socket.socket(socket.AF_UNIX)
        try:
            number = _claim_number(claim, await threads.run(_interfaces))
            self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            path = self._directory / str(number)
            try:
                forwarding = Forwarding(self._directory.parent, tools.contexts)
                table = host_table(number, egress)
                wired = await threads.run(_make, tools, forwarding, path, number, table)
                self._running[number] = partial(
                    threads.run, partial(_repair, tools, forwarding, path, number, table, wired=wired)
                )
                with self._resolving(path, scratch):
                    yield path
            finally:
                self._running.pop(number, None)
                await threads.run(_remove, tools, path, number)  # after a repair, because there is one thread
        except OSError as error:
            raise InternalError(f"the network of a build cannot be made: {error.strerror or error}") from error
        finally:
            claim.close()
            await asyncio.to_thread(_close, tools)

    async def repair(self) -> list[str]:
        """Restores what other programs changed, and returns a sentence for each difference. Raises InternalError."""
        found: list[str] = []
        with as_swarm_error("the network of a build cannot be restored"):
            for number in list(self._running):
                if repair := self._running.get(number):
                    found += await repair()
        return found

    @contextlib.contextmanager
    def _resolving(self, path: Path, scratch: Path) -> Iterator[None]:
        """Runs a resolver for the namespace at `path`."""
        from agent.network.dns.server import Resolver  # with dnslib 1 MB, and most hosts never build

        with contextlib.closing(Resolver(scratch, self._resolv_conf, random.Random())) as resolver:
            description = {"namespace": str(path), "inode": path.stat().st_ino, "networks": [], "outside": True}
            failed = resolver.update({"containers": {path.name: description}})
            if failed:
                raise InternalError(f"the resolver of a build cannot listen: {failed[path.name]}")
            yield

    async def clear(self) -> None:
        """Removes the networks that a killed daemon left behind."""
        left = [path for path in self._directory.glob("*") if path.name.isdigit()]
        if not left:
            return
        threads = namespaces.NamespaceThreads(1)
        tools = Tools(threads, NftContexts(2))
        try:
            for path in left:
                await threads.run(_remove, tools, path, int(path.name))
        finally:
            await asyncio.to_thread(_close, tools)


def _close(tools: Tools) -> None:
    tools.contexts.close()
    tools.threads.close()


def _interfaces() -> set[str]:
    return {name for _, name in socket.if_nameindex()}


def _claim_number(claim: socket.socket, interfaces: set[str]) -> int:
    """Returns a number that no build on this host uses, including builds of other `swarmd` processes.

    It stays taken until `claim` is closed. Like interfaces, abstract socket names are unique in a network namespace."""
    for number in range(MAX_NUMBER):
        if bridge_name(number) not in interfaces:
            with contextlib.suppress(OSError):
                claim.bind(f"\0{bridge_name(number)}")
                return number
    raise ResourceExhausted(f"{MAX_NUMBER} builds run on this host; wait until one has finished")


def _make(tools: Tools, forwarding: Forwarding, path: Path, number: int, table: NftTable) -> Wiring:
    wired = wiring(number, devices.underlay("").mtu or DEFAULT_MTU)
    _prepare_host(tools, forwarding, number, table, wired.interfaces[0])
    interfaces.build(tools, path, wired, {}, "".join(replacement(each) for each in task_tables(wired, {}, {})))
    return wired


def _repair(
    tools: Tools, forwarding: Forwarding, path: Path, number: int, table: NftTable, *, wired: Wiring
) -> list[str]:
    (interface,) = wired.interfaces
    found = [*forwarding.differences(), *verification.wrong_sysctls()]
    found += verification.table_differences(tools.contexts, table)
    if verification.disconnected_ports([interface]) or not devices.bridge_works(
        interface.bridge, f"{interface.gateway}/30"
    ):
        found.append("the devices of a build are missing or were changed")
    if found:
        _prepare_host(tools, forwarding, number, table, interface)
        interfaces.reconnect(tools, path, wired)
    return found


def _prepare_host(tools: Tools, forwarding: Forwarding, number: int, table: NftTable, interface: Interface) -> None:
    forwarding.enable(IPV4)
    devices.unfilter_our_bridges()
    devices.provide_bridge(
        interface.bridge,
        alias=f"{ALIAS}build {number}",
        mac=names.endpoint_mac(interface.gateway),
        mtu=interface.mtu,
        cidr=f"{interface.gateway}/30",
    )
    interfaces.program_host(tools, replacement(table))


def _remove(tools: Tools, path: Path, number: int) -> None:
    """Removes a build's network. Ignores parts that do not exist."""
    interfaces.tear_down(path, [wiring(number).interfaces[0].port, bridge_name(number)])
    interfaces.program_host(tools, removal(host_table(number)))
