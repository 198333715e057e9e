"""A host's kernel and resolver in memory, in place of the functions through which the data plane reaches them.

Each job of a thread takes a random time, so calls overtake each other. While `fault_rate` is set, some changes fail.
Like Linux, this kernel refuses a change of something that does not exist. A namespace is an empty file.
"""

import asyncio
import contextlib
import errno
import math
import random
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from swarm.basics.errors import InternalError, Unavailable

from agent.network import plane
from agent.network.bridge import devices as bridge_devices
from agent.network.bridge import plane as bridge_plane
from agent.network.container import calls, interfaces, rules, sandboxes
from agent.network.host import devices, port_claims, unreachable, verification
from agent.network.kernel import conntrack, iproute, namespaces
from agent.network.kernel.ruleset import NftTable, difference, replacement
from agent.network.layout import belongs_to_swarm, port_alias
from agent.network.mesh import devices as mesh_devices
from agent.network.mesh import direct, keys, namespace, path_mtu
from agent.network.mesh.wireguard import Device
from agent.network.overlay_plan import HostState
from tests.support.waiting import until

HOST = Path("/")  # stands for the host's own namespace


def nothing(*_, **__):
    return None


def require(exists: object) -> None:
    if not exists:
        raise OSError(errno.ENODEV, "No such device")


def after_commands(before: dict, commands: str) -> dict:
    """The tables after a transaction of nftables. A table maps the names of its chains and sets to their contents."""
    tables = {identity: dict(parts) for identity, parts in before.items()}
    for line in commands.splitlines():
        verb, kind, family, table, name, argument = [*line.split(" ", 5), "", ""][:6]
        identity = f"{family} {table}"
        try:
            parts = tables.setdefault(identity, {}) if (verb, kind) == ("add", "table") else tables[identity]
            match verb, kind:
                case "delete", "table":
                    del tables[identity]
                case "add", "chain" | "set" | "map":
                    parts.setdefault(name, () if kind == "chain" else {})
                case "add", "rule":
                    parts[name] += (argument,)
                case "flush", "chain":
                    parts[name] = parts[name][:0]
                case "add", "element":
                    parts[name] = parts[name] | dict(one.partition(" : ")[::2] for one in argument[2:-2].split(", "))
                case "delete", "element":
                    parts[name] = dict(parts[name])
                    for key in argument[2:-2].split(", "):
                        del parts[name][key]
                case "delete", _:
                    del parts[name]
        except KeyError:
            raise InternalError(f"nftables refused a change: {line}") from None
    return tables


def installed(*tables: NftTable) -> dict:
    return after_commands({}, "".join(map(replacement, tables)))


@dataclass
class Port:
    name: str
    alias: str
    namespace: Path
    bridge: str
    mtu: int


class Kernel:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.fault_rate = 0.0
        self.state = HostState()
        self.unreachable: set[str] = set()  # the subnets with that route
        self.standalone_bridges: set[str] = set()
        self.ports: dict[str, Port] = {}
        self.tables: dict[Path, dict] = {HOST: {}}  # by namespace
        self.mesh = Mesh(self)
        self.resolver = Resolver(self)

    def install(self, patch: pytest.MonkeyPatch) -> None:
        forwarding = SimpleNamespace(enable=nothing, release=nothing, repair=nothing, differences=list)
        fakes = {
            plane: {
                "NamespaceThreads": lambda _: SimpleNamespace(run=self.run, inside=self.inside, close=nothing),
                "NftContexts": lambda: SimpleNamespace(close=nothing),
                "ResolverClient": lambda *_: self.resolver,
                "RelayClient": lambda *_, **__: SimpleNamespace(publish=lambda *_: self.pause()),
                "Forwarding": lambda *_: forwarding,
                "_remove_links": self.remove_swarm,
            },
            devices: {
                "underlay": lambda _: devices.Underlay(1500, True),
                "read": lambda _: self.state,
                "apply_changes": self.apply_changes,
                "our_links": lambda: list(self.ports.values()),
                "unfilter_our_bridges": nothing,
            },
            unreachable: {
                "subnets": lambda: frozenset(self.unreachable),
                "add": lambda subnets: self.may_fail() or self.unreachable.update(subnets),
                "keep_only": self.keep_unreachable,
            },
            interfaces: {
                "build": self.build,
                "rewire": self.rewire,
                "reconnect": lambda _, path, wiring: self.join(path, wiring),
                "remove_ports": self.remove_ports,
                "tear_down": lambda path, _: self.delete_namespace(path),
                "program": lambda _, path, commands: self.nft(path, commands),
                "program_host": lambda _, commands: self.nft(HOST, commands),
                "rebalance": self.rebalance,
            },
            sandboxes: {
                "rebalancing": _rebalancing_as_text,
                "_changed_parts": lambda _, path, table: self.compare(path, table),
            },
            verification: {
                "wrong_sysctls": list,
                "remove_copies": nothing,
                "table_differences": lambda _, table: self.compare(HOST, table),
                "disconnected_ports": self.disconnected_ports,
            },
            namespaces: {"is_namespace": Path.exists, "delete": self.delete_namespace},
            bridge_devices: {"provide": lambda network, _: self.standalone_bridges.add(network.bridge)},
            bridge_plane: {"bridge_works": lambda name, _: name in self.standalone_bridges},
            conntrack: {"flush": lambda *_: self.may_fail() or set()},
            calls: {"called": set},
            port_claims: {"find_programs": lambda _: {}},
            port_claims.PortClaims: {"_programmed": lambda _: {}},
            **self.mesh.fakes(),
        }
        for module, functions in fakes.items():
            for name, fake in functions.items():
                patch.setattr(module, name, fake)

    def fails(self) -> bool:
        return self.rng.random() < self.fault_rate

    def may_fail(self) -> None:
        if self.fails():
            raise OSError(errno.EMFILE, "Too many open files")

    async def pause(self) -> None:
        await asyncio.sleep(self.rng.random() * self.rng.choice((0.001, 0.01, 0.1)))

    async def run(self, job, *arguments):
        """As on a real thread, the job is completed even if its caller is cancelled."""
        try:
            await self.pause()
        except asyncio.CancelledError:
            with contextlib.suppress(OSError, InternalError):
                job(*arguments)
            raise
        result = job(*arguments)
        await self.pause()
        return result

    def inside(self, path):
        require(path in self.tables)
        return contextlib.nullcontext()

    # --------------------------------------------------------------------------------------------------- overlays

    def apply_changes(self, changes, in_mesh) -> None:
        for vni in self.state.overlays.keys() & changes.removed_overlays:
            self.remove_overlay(vni)
        for overlay in (*changes.changed_overlays, *changes.added_overlays):
            assert unreachable.routed_subnets([overlay]) <= self.unreachable, "the route comes before the bridge"
            self.may_fail()
            with in_mesh() if overlay.encrypted else contextlib.nullcontext():
                self.flush_entries(overlay.vni)
                self.state = replace(self.state, overlays={**self.state.overlays, overlay.vni: overlay})
        for kind in ("forwards", "neighbours"):
            self.may_fail()
            removed, added = getattr(changes, f"removed_{kind}"), getattr(changes, f"added_{kind}")
            require(all(vni in self.state.overlays for vni, _, _ in added))
            kept = {key: value for key, value in getattr(self.state, kind).items() if key not in removed}
            self.state = replace(self.state, **{kind: kept | {(vni, key): value for vni, key, value in added}})

    def keep_unreachable(self, subnets) -> None:
        assert unreachable.routed_subnets(self.state.overlays.values()) <= subnets, "the route goes after the bridge"
        self.unreachable &= subnets

    def flush_entries(self, vni: int) -> None:
        entries = self.state.forwards, self.state.neighbours
        kept = ({key: value for key, value in each.items() if key[0] != vni} for each in entries)
        self.state = HostState(self.state.overlays, *kept)

    def remove_overlay(self, vni: int) -> None:
        overlays = dict(self.state.overlays)
        bridge = overlays.pop(vni).bridge
        self.state = replace(self.state, overlays=overlays)
        self.flush_entries(vni)
        for port in self.ports.values():
            if port.bridge == bridge:
                port.bridge = ""

    def remove_swarm(self) -> None:
        self.state = HostState()
        self.ports = {name: port for name, port in self.ports.items() if not belongs_to_swarm(port.alias)}

    def bridges(self) -> set[str]:
        return self.standalone_bridges | {overlay.bridge for overlay in self.state.overlays.values()}

    # ------------------------------------------------------------------------------------------------- containers

    def create_namespace(self, path: Path) -> None:
        self.may_fail()
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        self.tables.setdefault(path, {})

    def delete_namespace(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self.tables.pop(path, None)
        self.ports = {name: port for name, port in self.ports.items() if port.namespace != path}

    def build(self, _, path, wiring, sysctls, commands) -> None:
        self.create_namespace(path)
        self.join(path, wiring)
        self.nft(path, commands)

    def join(self, path, wiring) -> None:
        require(path in self.tables and {one.bridge for one in wiring.interfaces} <= self.bridges())
        for one in wiring.interfaces:
            self.ports[one.port] = Port(one.port, port_alias(wiring.task_id, wiring.owner), path, one.bridge, one.mtu)

    def rewire(self, _, path, old, new) -> None:
        before = {one.port: one.mtu for one in old.interfaces}
        for name in before.keys() - {one.port for one in new.interfaces}:
            self.ports.pop(name, None)
        for one in new.interfaces:
            if before.get(one.port, one.mtu) != one.mtu:
                self.may_fail()
                require(one.port in self.ports)
                self.ports[one.port].mtu = one.mtu
        self.join(path, new.without(lambda one: one.port in before))

    def remove_ports(self, names) -> None:
        self.may_fail()
        for name in list(names):
            self.ports.pop(name, None)
            self.mesh.devices.pop(name, None)

    def disconnected_ports(self, expected) -> dict[str, str]:
        connected = {(port.name, port.bridge) for port in self.ports.values()}
        return {one.port: f"{one.address} is cut off" for one in expected if (one.port, one.bridge) not in connected}

    # --------------------------------------------------------------------------------------------------- nftables

    def nft(self, path: Path, commands: str) -> None:
        self.may_fail()
        with self.inside(path):
            self.tables[path] = after_commands(self.tables[path], commands)

    def rebalance(self, _, transactions) -> set[Path]:
        failed = set(transactions)
        for path, commands in transactions.items():
            with contextlib.suppress(OSError, InternalError):
                self.nft(path, commands)
                failed.remove(path)
        return failed

    def compare(self, path: Path, table: NftTable) -> list[str]:
        return [] if installed(table).items() <= self.tables[path].items() else [f"{table.identity} was changed"]


def _rebalancing_as_text(old, new, start) -> str:
    tables = (rules._balancers({ip: rules._dnat(one[ip], start) for ip in one}) for one in (old, new))
    return difference(*tables)


class Mesh:
    """The namespace of the mesh. Also a `WireGuard`."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self.devices: dict[str, Device] = {}
        self.linked = False  # to the host
        self.sending: str | None = None  # the device that the routes lead to
        self.blocked_port = 0  # no handshakes succeed on it

    def fakes(self) -> dict:
        link = SimpleNamespace(kind="wireguard", up=True)
        sizes = SimpleNamespace(
            begin=nothing, smallest=lambda: 1500, until_other_than=lambda _: asyncio.Event().wait(), close=nothing
        )
        return {
            namespace: {
                "provide": self.provide,
                "remove": self.remove,
                "route": self.route,
                "links": lambda *_: dict.fromkeys(self.devices, link),
                "link_works": lambda _: self.linked,
                "LinkChanges": lambda *_: LinkChanges(self),
            },
            mesh_devices: {"KernelWireGuard": lambda: self, "_port_becomes": lambda *_, **__: True},
            iproute: {"start_link": lambda *_: self._kernel.may_fail()},
            keys: {"write_atomically": Path.write_bytes},
            path_mtu: {"PathMtu": lambda: sizes},
            direct: {"open_pings": object, "ping": nothing, "answering": lambda *_: contextlib.nullcontext()},
        }

    def provide(self, _, path, node_number, mtu) -> None:
        self._kernel.create_namespace(path)
        self.linked = True

    def remove(self, _, path) -> None:
        self._kernel.delete_namespace(path)
        self.devices, self.linked, self.sending = {}, False, None

    def route(self, names, slot, node_number) -> None:
        self._kernel.may_fail()
        self.sending = names.get(slot, self.sending)

    def create(self, name, path) -> None:
        self._kernel.may_fail()
        self.devices[name] = Device(b"", 0, {}, {})

    def configure(self, name, private_key, port) -> None:
        self.devices[name] = replace(self.read(name), private_key=private_key, port=port)

    def set_peers(self, name, peers, removed=()) -> None:
        device = self.read(name)
        kept = {key: peer for key, peer in device.peers.items() if key not in removed}
        self.devices[name] = replace(device, peers=kept | {peer.public_key: peer for peer in peers})
        self._kernel.may_fail()  # the reply is lost

    def read(self, name) -> Device:
        self._kernel.may_fail()
        require(name in self.devices)
        device = self.devices[name]
        last = 0 if device.port == self.blocked_port else asyncio.get_running_loop().time()
        return replace(device, handshakes=dict.fromkeys(device.peers, last))


class LinkChanges:
    """Stands for the kernel's notifications of the mesh's interfaces."""

    def __init__(self, mesh: Mesh) -> None:
        self._links = lambda: (set(mesh.devices), mesh.linked)
        self._known = None
        self.close = nothing

    def are_possible(self) -> bool:
        return self._known != self._links()

    async def wait(self) -> None:
        await until(self.are_possible, timeout=math.inf, period=0.5)

    def renew(self) -> None:
        self._known = self._links()


class Resolver:
    """Like the real client, it remembers a change even if the call fails."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self.networks, self.bridge_networks, self.containers = {}, {}, {}

    async def start(self, containers) -> None:
        self.containers = dict(containers)

    async def stop(self, *, remove: bool) -> None:
        if remove:
            self.networks, self.containers = {}, {}

    def find(self) -> None:
        return None

    async def set_networks(self, networks) -> None:
        self.networks = networks
        await self._queue_or_abandon_stream()

    async def set_bridge_networks(self, networks) -> None:
        self.bridge_networks = networks
        await self._queue_or_abandon_stream()

    async def set_container(self, container_id, container) -> None:
        self.containers[container_id] = container
        if container is None:
            del self.containers[container_id]
        await self._queue_or_abandon_stream()

    async def _queue_or_abandon_stream(self) -> None:
        await self._kernel.pause()
        if self._kernel.fails():
            raise Unavailable("the resolver does not answer")
