"""Puts the swarm's networks into the host's kernel: overlay devices, published ports, and the tables for both.

It remembers what it programmed and writes only differences. After a failed step, the next call reads the kernel again or
rewrites the whole table. It has no locks: `agent.network.plane` calls one step at a time. The steps raise OSError.
"""

from collections.abc import Collection, Iterable, Mapping

from swarm.basics.errors import FailedPrecondition

from agent.network.bridge.plane import BridgePlane
from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.container.rules import Backends, BridgeMacs, Mappings, Rules, balancing, port_mappings, withdrawn
from agent.network.container.sandboxes import Sandboxes
from agent.network.flows import FlowCleaner
from agent.network.host import devices, unreachable, verification
from agent.network.host.egress import confined_table, read_refused
from agent.network.host.port_claims import PortClaims
from agent.network.host.published import PublishedPort, relayed_ports
from agent.network.host.rules import host_table, published_ports
from agent.network.ipv6.client import SERVICES
from agent.network.kernel.ruleset import NftTable
from agent.network.mesh.plane import MeshPlane
from agent.network.overlay import traffic
from agent.network.overlay_plan import HostState, Overlay, Tunnels, changes, desired, overlay_of
from agent.network.tables import HostTables
from agent.network.view import Confined, NetworkView
from agent.network.wiring import Wiring


class OverlayPlane:
    """Programs the swarm's networks into this host's kernel.

    It lives as long as one membership. `overlays` has the networks that are set up here, by id."""

    def __init__(
        self, tools: Tools, containers: Sandboxes, bridges: BridgePlane, mesh: MeshPlane, flows: FlowCleaner
    ) -> None:
        self._flows = flows
        self._mesh = mesh
        self._tools = tools
        self._threads = tools.threads
        self._containers = containers
        self._bridges = bridges
        self.claims = PortClaims(tools.contexts)
        self.overlays: dict[str, Overlay] = {}
        self._virtual_ips: dict[str, Backends] = {}
        self._mappings: Mappings = {}
        self._bridge_macs = BridgeMacs()
        self._macs: Mapping[int, str] = {}
        self._tunnels = Tunnels()
        self._port_backends: dict[tuple[str, str, str], set[int]] = {}  # ports by backend, protocol and address
        self._withdrawn: dict[str, set[str]] = {}  # by network: backends whose flows must still be flushed
        # The addresses and numbers of published UDP ports that have a backend and no untranslated flows.
        self._open_udp: set[tuple[str, int]] = set()
        self._host: HostState | None = None  # None: unknown, read the kernel
        self._unreachable: frozenset[str] | None = None  # the subnets that have that route; None: read the kernel
        self._host_table = HostTables(tools)
        self._usage_table: NftTable | None = None
        self._confined: dict[str, Confined] = {}  # by task

    async def program_overlays(self, view: NetworkView) -> None:
        self._macs = self._bridge_macs(view)
        under = await self._threads.run(devices.underlay, view.tunnel_address)
        overlays = {
            one.network.id: overlay_of(view, one, under.mtu, local=under.local)
            for one in view.overlays
            if one.network.vni
        }
        # Keep a network that the view no longer lists while a container here is still attached to it.
        for wiring in (*self._containers.wirings().values(), *self._containers.building.values()):
            for interface in wiring.interfaces:
                known = self.overlays.get(interface.network_id)
                if known is not None:
                    overlays.setdefault(interface.network_id, known)
        await self._add_unreachable_routes(unreachable.routed_subnets(overlays.values()))
        in_mesh = view.mesh is not None or any(overlay.encrypted for overlay in overlays.values())
        if in_mesh:
            async with self._mesh.applying(view):
                wanted = await self._program_devices(view, overlays)
        else:
            wanted = await self._program_devices(view, overlays)
            await self._mesh.remove()
        table = traffic.usage_table(wanted.overlays[vni] for vni in wanted.learning)
        if table != self._usage_table:
            self._usage_table = None
            await self._threads.run(interfaces.program_host, self._tools, traffic.installation(table))
            self._usage_table = table

    async def _add_unreachable_routes(self, subnets: frozenset[str]) -> None:
        """Comes before all steps that may be slow or fail, because the proxy also starts after a failed view."""
        known = await self._threads.run(unreachable.subnets) if self._unreachable is None else self._unreachable
        if missing := subnets - known:
            self._unreachable = None
            await self._threads.run(unreachable.add, missing)
        self._unreachable = known | subnets

    async def remove_unreachable_routes(self) -> None:
        """Gives the subnets of removed networks back to the host. The devices and the host's table come first."""
        subnets = unreachable.routed_subnets(self.overlays.values())
        if subnets != self._unreachable:
            self._unreachable = None
            await self._threads.run(unreachable.keep_only, subnets)
            self._unreachable = subnets

    async def _program_devices(self, view: NetworkView, overlays: dict[str, Overlay]) -> HostState:
        wanted = desired(view, overlays, self._tunnels)
        if self._host is None:
            self._host = await self._threads.run(devices.read, tuple(overlays.values()))
        difference_ = changes(self._host, wanted)
        if wanted.learning and (difference_.added_overlays or difference_.changed_overlays):
            self._usage_table = None  # the kernel removes a chain together with its device
        if difference_:
            self._host = None
            await self._threads.run(devices.apply_changes, difference_, lambda: self._threads.inside(self._mesh.path))
        self._host, self.overlays = wanted, overlays
        return wanted

    def check_key(self, network_ids: Iterable[str]) -> None:
        """Raises FailedPrecondition if a container on these networks would be cut off, because this host cannot encrypt.

        The scheduler checks this too, but after a reboot it may still know the node's last key."""
        status = self._mesh.status
        for overlay in filter(None, map(self.overlays.get, network_ids)):
            if overlay.encrypted and status.error and not status.peer.keys:
                raise FailedPrecondition(
                    f'network "{overlay.name}" is encrypted, and this node cannot encrypt: {status.error}'
                )

    async def fit_mtus(self, container_ids: Iterable[str]) -> None:
        """Gives running containers the MTUs of their networks. A bridge would drop their larger frames without a word."""
        mtus = {network_id: overlay.mtu for network_id, overlay in self.overlays.items()}
        for container_id in container_ids:
            attached = self._containers.attached.get(container_id)
            if attached is not None and attached.wiring.with_mtus(mtus) is not attached.wiring:
                await self._containers.rewire(container_id, lambda wiring: wiring.with_mtus(mtus))

    def balance(self, view: NetworkView) -> None:
        """Takes the view's virtual IPs for `rules_of`, and notes the backends that they lost."""
        virtual_ips = balancing(view)
        for network_id, backends in withdrawn(self._virtual_ips, virtual_ips).items():
            self._withdrawn.setdefault(network_id, set()).update(backends)
        self._virtual_ips, self._mappings = virtual_ips, port_mappings(view)

    def rules_of(self, wiring: Wiring) -> Rules:
        return Rules(wiring, self._virtual_ips, self._macs, self._mappings)

    async def program_host_table(self, view: NetworkView) -> None:
        ports = published_ports(view, self._containers.wirings())
        self.claims.containers = self._bridges.ports()
        ports = await self._threads.run(self.claims.claim, ports)
        table = host_table(ports, self.overlays.values(), self._tunnels.addresses(view.peers), view.node_id)
        # A task that the view no longer lists keeps its rules until it has stopped.
        stopping = {id_: task for id_, task in self._confined.items() if id_ in self._containers.attached}
        self._confined = stopping | {task.task_id: task for task in view.confined}
        published = ((port.protocol, number) for port in ports if not port.address for number in port.numbers)
        table = confined_table(table, self._confined.values(), self.overlays, published)
        if not self._host_table.known:  # the kernel may have had no rules for a while
            self._open_udp = set()
        await self._host_table.program(table)
        self._withdraw_from_ports(ports)
        await self._bridges.ipv6.publish(SERVICES, relayed_ports(ports))

    def _withdraw_from_ports(self, ports: Collection[PublishedPort]) -> None:
        """Tells the cleaner which backends the published ports lost, and which UDP ports have just opened."""
        backends: dict[tuple[str, str, str], set[int]] = {}
        for port in ports:
            for backend in port.backends:
                backends.setdefault((backend, port.protocol, port.address), set()).update(port.numbers)
        served = (port for port in ports if port.protocol == "udp" and port.backends)
        open_udp = {(port.address, number) for port in served for number in port.numbers}
        gone = {key[:2] for key, numbers in self._port_backends.items() if not numbers <= backends.get(key, set())}
        self._flows.withdraw_from_ports(gone, {number for _, number in open_udp - self._open_udp})
        self._port_backends, self._open_udp = backends, open_udp

    def withdraw_from_virtual_ips(self) -> None:
        """Tells the cleaner which backends the virtual IPs lost since the last call. The containers' rules come first."""
        self._flows.withdraw_from_virtual_ips(self._withdrawn)
        self._withdrawn = {}

    async def called_services(self, view: NetworkView) -> set[str]:
        """The large services that got packets from this host since the last call."""
        if self._usage_table is None or not self._usage_table.chains:
            return set()
        return traffic.services_at(await self._threads.run(traffic.take_called, self._tools.contexts), view)

    async def refused_destinations(self) -> set[tuple[str, str]]:
        if not (self._host_table.known and self._confined):
            return set()
        return await self._threads.run(read_refused, self._tools.contexts, list(self._confined.values()))

    def forget_kernel(self) -> None:
        """Forgets what was programmed, so the next view reads the devices again and rewrites the tables."""
        self._host = self._usage_table = self._unreachable = None
        self._host_table.forget()
        self._mesh.forget_kernel()

    async def differences(self) -> list[str]:
        """A sentence for each device, route and table that another program changed."""
        found = await self._mesh.differences()
        if self._host is not None:
            current = await self._threads.run(devices.read, tuple(self.overlays.values()))
            found += verification.describe_changes(changes(current, self._host), self.overlays.values())
        # The usage table names the tunnel devices, so it can be compared only if they exist.
        if not found and self._usage_table is not None and self._usage_table.chains:
            found += await self._threads.run(verification.table_differences, self._tools.contexts, self._usage_table)
        if self._unreachable:
            missing = self._unreachable - await self._threads.run(unreachable.subnets)
            found += (f"the unreachable route to {subnet} is gone" for subnet in sorted(missing))
        return found + await self._host_table.differences()
