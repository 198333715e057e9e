"""The data plane of a Linux host: applies the plans of the pure modules to the kernel and the resolver.

`apply` programs one view at a time. It updates the overlay devices, the host's table, the containers' tables and
last the resolver, so that no name resolves to an unreachable address. `overlay.plane` programs the host's part.
`flows` cleans up after withdrawn backends in the background.

`attach` builds containers in parallel from the newest view. If a newer view arrives during the build, `attach` updates
the container's tables before it returns.

The plane lives as long as the agent. A membership brings views, and `clear` removes all that came from them. Standalone
containers and their networks are not part of any view: `bridge.plane` adds what they need.
"""

import asyncio
import contextlib
import logging
import random
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from pathlib import Path

from swarm.basics.clock import Clock, SystemClock
from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.names import HOST_GATEWAY
from swarm.concurrency.supervision import Supervisor
from swarm.specs.networking.ports import PortKey
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalEndpoint

from agent.host import processes
from agent.host.disk import text_or_empty
from agent.host.kernel_limits import raise_limits, tracked_connections
from agent.host.layout import ContainerOwner
from agent.network.attachments import SwarmAttachments
from agent.network.bridge import devices as bridge_devices
from agent.network.bridge.plane import BridgePlane
from agent.network.container import interfaces as container_devices
from agent.network.container.interfaces import Tools
from agent.network.container.rules import Rules
from agent.network.container.sandboxes import CONCURRENT_BUILDS, Sandboxes, as_swarm_error
from agent.network.dns.client import ResolverClient
from agent.network.dns.records import hosts_file, network_records, resolv_conf, searched_by_resolver
from agent.network.flows import FlowCleaner
from agent.network.holders import AddressHolders
from agent.network.host import devices, routes, unreachable, verification
from agent.network.host.addresses import HostAddresses
from agent.network.host.forwarding import IPV4, Forwarding
from agent.network.host.rules import publishers
from agent.network.interface import ContainerNetwork
from agent.network.ipv6.client import CONTAINERS, SERVICES, RelayClient
from agent.network.ipv6.listeners import PortListener
from agent.network.kernel.namespaces import NamespaceThreads
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.nft import NftContexts
from agent.network.kernel.ruleset import NftTable, removal
from agent.network.layout import DEFAULT_MTU, STANDALONE_ALIAS, TABLE, belongs_to_swarm, subject
from agent.network.mesh.plane import MeshPlane
from agent.network.overlay import traffic
from agent.network.overlay.plane import OverlayPlane
from agent.network.overlay_plan import Overlay
from agent.network.view import NetworkView
from agent.network.wiring import BridgeNetwork, Networks, OpenPort, Wiring, connect, wire

HOST_RESOLV_CONF = Path("/etc/resolv.conf")
RESOLVER_RESTART_DELAY = 2.0  # between attempts to restart the resolver

log = logging.getLogger(__name__)


class LinuxDataPlane:
    """A `DataPlane` that uses namespaces, VXLAN and nftables. Its methods may run concurrently."""

    def __init__(
        self,
        state_dir: Path,
        run_dir: Path,
        *,
        resolv_conf_path: Path = HOST_RESOLV_CONF,
        ipv6_ports: bool = False,
        clock: Clock | None = None,
        supervisor: Supervisor | None = None,
    ) -> None:
        self._supervisor = supervisor or Supervisor("swarmd", SystemClock(), random.Random())
        self._resolv_conf_path = resolv_conf_path
        self._threads = NamespaceThreads(CONCURRENT_BUILDS + 3)  # also for a view, a clean-up and a removal
        self._tools = Tools(self._threads, NftContexts())
        self._resolver = ResolverClient(run_dir, state_dir / "logs" / "resolver.log", resolv_conf_path)
        self._containers = Sandboxes(run_dir, self._tools)
        self.attachments = SwarmAttachments(self._containers.standalone_wirings)
        self._forwarding = Forwarding(run_dir, self._tools.contexts)
        self.ipv6 = RelayClient(run_dir, state_dir / "logs" / "ipv6.log", on_all=ipv6_ports)
        self._flows = FlowCleaner(self._threads, self._containers, self._supervisor, self._apply_held_back)
        self.bridges = BridgePlane(
            self._tools, self._containers, self._resolver, self._forwarding, self.ipv6, flows=self._flows
        )
        self._mesh = MeshPlane(run_dir, self._tools, clock or SystemClock())
        self._applying = asyncio.Lock()
        self._changing_bridges = asyncio.Lock()  # held while bridges change: no container may choose one then
        self._starting = asyncio.Lock()
        self._verifying = asyncio.Lock()
        self._unrepaired: list[str] = []  # differences whose repair failed; the kernel's state is unknown after that
        self._detaching: dict[str, Wiring] = {}  # containers that the host's ports may still lead to
        self._watch: asyncio.Task[None] | None = None
        self._forget_views()

    def _forget_views(self) -> None:
        """Resets all state that came from the views of a membership."""
        self._overlay_plane = OverlayPlane(self._tools, self._containers, self.bridges, self._mesh, self._flows)
        self._holders = AddressHolders(self._flows.is_pending)
        self._holds_back = False  # whether the last view was programmed without some endpoints
        self._view: NetworkView | None = None
        self._applied: NetworkView | None = None
        self._has_raised_limits = False

    # --------------------------------------------------------------------------------------------------life cycle

    async def start(self) -> None:
        """Adopts the containers of an earlier process, removes unfinished ones and starts the resolver.

        Does nothing if that is done already."""
        async with self._starting:
            with as_swarm_error("the network of this host cannot be prepared"):
                self._containers.tasks.namespaces.mkdir(parents=True, exist_ok=True)  # `clear` needs and removes it
                if self._watch is not None:
                    return
                await self._threads.run(self._prepare)
                await self._threads.run(self._containers.adopt)
            await self._resolver.start(
                {id_: self._containers.described(one) for id_, one in self._containers.attached.items()}
            )
            self._watch = asyncio.create_task(self._supervisor.supervise("resolver", self._watch_resolver))

    def _prepare(self) -> None:
        verification.remove_copies(self._tools.contexts)
        self._forwarding.enable(IPV4)
        devices.unfilter_our_bridges()
        raise_limits()

    async def clear(self) -> None:
        """See `DataPlane`."""
        async with self._verifying, self._starting, self._applying:
            if not self._containers.tasks.namespaces.exists():  # no swarm was ever here
                return
            self._forget_views()
            self.attachments.end()
            await self.ipv6.publish(SERVICES, ())
            with as_swarm_error("the networks of the swarm cannot be removed"):
                if self._watch is None:
                    await self._threads.run(self._containers.adopt)
                async with contextlib.AsyncExitStack() as steps:  # each runs even if an earlier one fails
                    steps.push_async_callback(self._mesh.remove)
                    steps.push_async_callback(self._threads.run, self._remove_swarm)
                    await self._leave_overlays()
                if self._watch is None:
                    await self._threads.run(self._forwarding.release)

    async def _leave_overlays(self) -> None:
        """Forgets the tasks, and disconnects standalone containers from the overlays.

        Only standalone containers stay, and only in bridge networks."""
        for task_id in sorted(await self.attached()):
            del self._containers.attached[task_id]
            await self._resolver.set_container(task_id, None)
        if not self._containers.attached:
            await self._stop_watching()
            await self._resolver.stop(remove=True)
            return
        await self._resolver.set_networks({})
        for container_id, wiring in self._containers.standalone_wirings().items():
            if any(interface.vni for interface in wiring.interfaces):
                await self._rewire(container_id, lambda one: one.without(lambda each: bool(each.vni)))

    def _remove_swarm(self) -> None:
        """Removes the swarm's tables, devices, task namespaces and routes.

        It tries every step even if one fails, because nothing cleans up later."""
        with contextlib.ExitStack() as steps:
            steps.callback(unreachable.keep_only, frozenset())
            steps.callback(self._containers.tasks.remove)
            steps.callback(_remove_links)
            steps.callback(verification.remove_copies, self._tools.contexts)
            steps.callback(container_devices.program_host, self._tools, removal(traffic.usage_table(())))
            steps.callback(container_devices.program_host, self._tools, removal(NftTable("ip", TABLE)))  # runs first

    async def stop(self) -> None:
        """See `DataPlane`."""
        await self._flows.stop()
        await self._stop_watching()
        try:
            with as_swarm_error("the connection to the resolver cannot be closed"):
                await self._resolver.stop(remove=False)
        finally:
            await asyncio.to_thread(self._tools.contexts.close)
            self._threads.close()

    async def stop_resolver(self) -> None:
        """Stops the resolver's process and the IPv6 relay, because the host shuts down."""
        for publisher in (SERVICES, CONTAINERS):
            await self.ipv6.publish(publisher, ())
        await self._stop_watching()
        await self._resolver.stop(remove=True)

    async def _stop_watching(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            await asyncio.gather(self._watch, return_exceptions=True)
            self._watch = None

    async def _watch_resolver(self) -> None:
        """Restarts the resolver when it dies."""

        async def restore() -> None:
            try:
                with as_swarm_error("the resolver cannot be kept running"):
                    await self._resolver.refresh()
            except SwarmError as error:
                log.warning("%s", error)

        await processes.keep_alive(restore, self._resolver.find, retry=RESOLVER_RESTART_DELAY)

    # ------------------------------------------------------------------------------------------------------ views

    async def apply(self, view: NetworkView) -> None:
        """Applies the view. If several calls wait, only the newest view is applied; then all calls return."""
        self._view = view
        await self._apply_newest()

    async def _apply_newest(self) -> None:
        async with self._applying:
            newest = self._view
            if newest is None or newest is self._applied:
                return
            self._applied = None
            admitted = self._holders.admit(newest)
            with as_swarm_error("the networks of this host cannot be programmed"):
                await self._program_view(admitted)
            self._applied, self._holds_back = admitted, admitted is not newest
            if self._holds_back:
                self._flows.schedule()

    async def _apply_held_back(self) -> None:
        if self._holds_back:
            await self._apply_newest()

    def after_clean_up(self, callback: Callable[[], None]) -> None:
        """See `DataPlane`."""
        self._flows.after_clean_up(callback)

    async def _program_view(self, view: NetworkView) -> None:
        async with self._changing_bridges:
            await self._overlay_plane.program_overlays(view)
            await self._overlay_plane.fit_mtus(list(self._containers.attached))
        self._overlay_plane.balance(view)
        await self._overlay_plane.program_host_table(view)
        if not self._has_raised_limits:  # at the start, no rule may have loaded conntrack yet
            self._has_raised_limits = True
            await self._threads.run(raise_limits)
        errors = await self._containers.program(list(self._containers.attached), self._rules_of)
        self._overlay_plane.withdraw_from_virtual_ips()
        self._holders.programmed()
        await self._resolver.set_networks(network_records(view))
        await self._overlay_plane.remove_unreachable_routes()
        if errors:
            raise errors[0]

    def mesh_status(self) -> types.MeshStatus:
        """See `DataPlane`."""
        return self._mesh.status

    async def watch_mesh(self, report: Callable[[], None]) -> None:
        """See `DataPlane`."""
        await self._mesh.run(report)

    async def used_services(self) -> set[str]:
        """See `DataPlane`."""
        with as_swarm_error("the large services that this host uses cannot be found"):
            used = await self._resolver.asked()
            async with self._applying:
                if self._view is not None:
                    used |= await self._overlay_plane.called_services(self._view)
        return used

    async def refused_destinations(self) -> set[tuple[str, str]]:
        """See `DataPlane`."""
        async with self._applying:
            with as_swarm_error("the refused connections of teams cannot be listed"):
                return await self._overlay_plane.refused_destinations()

    async def port_conflicts(self, ports: Collection[PortKey] | None = None) -> dict[PortKey, str]:
        """See `DataPlane`."""
        async with self._applying:
            with as_swarm_error("the ports that programs of this host use cannot be listed"):
                self._overlay_plane.claims.containers = self.bridges.ports()
                if ports is not None:
                    return await self._threads.run(self._overlay_plane.claims.find_conflicts, ports)
                if self._view is not None and self._overlay_plane.claims.conflicts:  # a process may have exited
                    await self._overlay_plane.program_host_table(self._view)
                return dict(self._overlay_plane.claims.conflicts)

    async def watch_ipv6(self) -> None:
        """Keeps the published ports open on IPv6, until it is cancelled."""
        with HostAddresses().changes() as changed:
            await self.ipv6.run(changed)

    def ipv6_ports(self) -> tuple[PortListener, ...]:
        """See `DataPlane`."""
        return self.ipv6.open

    async def published_tcp_ports(self) -> dict[int, str]:
        """The ports of this host that lead to services or standalone containers, with their publishers."""
        services = publishers(self._view) if self._view is not None else {}
        found = {port: name for port, name in services.items() if port not in self._overlay_plane.claims.conflicts}
        return {
            number: name for (protocol, number), name in {**found, **self.bridges.ports()}.items() if protocol == "tcp"
        }

    async def _program_task(self, task_id: str) -> None:
        with as_swarm_error(f"{self._containers.subject(task_id)}: its virtual IPs cannot be set up"):
            if errors := await self._containers.program([task_id], self._rules_of):
                raise errors[0]

    def _rules_of(self, wiring: Wiring) -> Rules:
        return self._overlay_plane.rules_of(wiring)

    async def silenced_programs(self) -> dict[PortKey, str]:
        """See `DataPlane`."""
        async with self._applying:
            return await self._threads.run(self._overlay_plane.claims.find_silenced)

    async def verify(self, *, repair: bool, containers: bool = True) -> list[str]:
        """See `DataPlane`."""
        async with self._verifying:
            with as_swarm_error("the networks of this host cannot be verified"):
                found = await self._differences()
                if found:  # the change may also have hit what was compared just before it
                    found = await self._differences()
                found = list(dict.fromkeys((*self._unrepaired, *found)))
                changed = await self._containers.changed_tables() if containers else []
                found += changed
                if found and repair:
                    self._unrepaired = found
                    await self._repair(containers=bool(changed))
                    self._unrepaired = []
        return found

    async def _differences(self) -> list[str]:
        async with self._applying:
            found = await self._threads.run(self._forwarding.differences)
            if self._watch is not None:
                found += await self._threads.run(lambda: list(verification.wrong_sysctls()))
            found += await self._overlay_plane.differences()
        return found + await self.bridges.differences() + await self._containers.check_ports(repair=False)

    async def _repair(self, *, containers: bool) -> None:
        async with self._starting:
            await self._threads.run(self._forwarding.repair)
            if self._watch is not None:
                await self._threads.run(devices.unfilter_our_bridges)
        await self.bridges.repair()
        async with self._applying:
            self._applied = None
            self._overlay_plane.forget_kernel()
            if containers:
                for attached in self._containers.attached.values():
                    attached.rules = None
            if self._view is not None:  # interfaces need their bridges, and a container's tables its interfaces
                async with self._changing_bridges:
                    await self._overlay_plane.program_overlays(self._view)
            await self._containers.check_ports(repair=True)
        await self._apply_newest()

    # ------------------------------------------------------------------------------------------------------ containers

    async def reserve(self, task_id: str, owner: ContainerOwner = ContainerOwner.TASK) -> Path:
        """See `DataPlane`."""
        return await self._containers.reserve(task_id, owner)

    async def attach(
        self,
        task_id: str,
        attachments: tuple[types.NetworkAttachment, ...],
        *,
        hostname: str,
        stack: str = "",
        extra_hosts: tuple[str, ...] = (),
        dns: types.DnsConfig | None = None,
        sysctls: dict[str, str] | None = None,
        ports: tuple[OpenPort, ...] = (),
        endpoints: Iterable[LocalEndpoint] = (),
        owner: ContainerOwner = ContainerOwner.TASK,
    ) -> ContainerNetwork:
        """See `DataPlane`. Returns the existing network if the container is already attached."""
        host_resolv_conf = text_or_empty(self._resolv_conf_path)
        if task_id not in self._containers.attached:
            await self._released(attachments)
        if task_id not in self._containers.attached:
            if task_id in self._containers.building:
                raise FailedPrecondition(f"{subject(task_id, owner)} is being attached already")
            self._overlay_plane.check_key(attachment.network_id for attachment in attachments)
            nameservers = tuple(dns.nameservers) if dns is not None else ()
            await self.bridges.provide({attachment.network_id for attachment in attachments})
            async with self._changing_bridges:
                wiring = wire(
                    task_id,
                    attachments,
                    {**self._overlay_plane.overlays, **self.bridges.networks},
                    hostname=hostname,
                    stack=stack,
                    nameservers=nameservers,
                    search=searched_by_resolver(dns, host_resolv_conf),
                    ports=ports,
                    owner=owner,
                ).completed(endpoints)
                self._containers.building[task_id] = wiring
            try:
                await self._build(wiring, {k: v for k, v in (sysctls or {}).items() if k.startswith("net.")})
            finally:
                del self._containers.building[task_id]
        wiring = self._containers.attached[task_id].wiring
        leading = wiring.default_route
        if leading is not None:
            extra_hosts = tuple(re.sub(rf"^{HOST_GATEWAY}\b", leading.gateway, line) for line in extra_hosts)
        addresses = tuple(interface.address for interface in wiring.interfaces if not interface.ingress)
        return ContainerNetwork(
            namespace=self._containers.namespace(task_id),
            resolv_conf=resolv_conf(dns, host_resolv_conf),
            hosts=hosts_file(hostname, addresses, extra_hosts),
            addresses=addresses,
        )

    async def _released(self, attachments: Iterable[types.NetworkAttachment]) -> None:
        await self._flows.released(attachment.address.partition("/")[0] for attachment in attachments)

    async def _build(self, wiring: Wiring, sysctls: dict[str, str]) -> None:
        task_id = wiring.task_id
        await self._containers.build(wiring, sysctls, self._rules_of)
        try:
            await self._resolver.set_container(task_id, self._containers.described(self._containers.attached[task_id]))
            await self._overlay_plane.fit_mtus([task_id])
            await self._program_task(task_id)  # a newer view may have arrived during the build
            await self._refresh_host(wiring)
        except BaseException:
            await self.detach(task_id)
            raise

    async def detach(self, task_id: str) -> None:
        """See `DataPlane`."""

        async def forget() -> None:
            with contextlib.suppress(SwarmError):  # the next update repeats the removal
                await self._resolver.set_container(task_id, None)

        if attached := self._containers.attached.get(task_id):
            self._detaching[task_id] = attached.wiring
        await self._containers.detach(task_id, forget)
        if wiring := self._detaching.get(task_id):
            await self._refresh_host(wiring)
            self._detaching.pop(task_id, None)

    # -------------------------------------------------------------------------------------------------standalone

    async def restore_bridge_networks(self, networks: Iterable[BridgeNetwork]) -> dict[str, Wiring]:
        """See `StandalonePlane`, as for the methods below."""
        self.bridges.networks.update({network.network_id: network for network in networks})
        if any(self._containers.standalone.records.glob("*")):
            await self.start()
            await self.bridges.refresh()
        return self._containers.standalone_wirings()

    def overlays(self) -> Collection[Overlay]:
        return self._overlay_plane.overlays.values()

    async def add_bridge_network(self, network: BridgeNetwork) -> None:
        self.bridges.networks[network.network_id] = network

    async def remove_bridge_network(self, network_id: str) -> None:
        await self.bridges.remove(network_id)

    async def used_subnets(self) -> set[str]:
        with as_swarm_error("the routes of this host cannot be listed"):
            networks = await self._threads.run(routes.networks)
        found = {str(one.subnet) for one in networks if not one.alias.startswith(STANDALONE_ALIAS)}
        peers = self._view.peers.values() if self._view is not None else ()
        found |= {one for peer in peers for one in (peer.address, peer.data_path_address) if one and ":" not in one}
        return found | {overlay.subnet for overlay in self._overlay_plane.overlays.values()}

    async def link_mtu(self) -> int:
        with as_swarm_error("the interfaces of this host cannot be listed"):
            return (await self._threads.run(devices.underlay, "")).mtu or DEFAULT_MTU

    async def port_users(self, ports: Collection[OpenPort]) -> dict[OpenPort, str]:
        services = publishers(self._view) if self._view is not None else {}
        found = {port: services.get((port.protocol, port.number), "") for port in ports}
        published = {port: f"{service} of the swarm publishes it" for port, service in found.items() if service}
        free = [port for port in ports if port not in published]
        with as_swarm_error("the ports of this host cannot be checked"):
            return published | await self._threads.run(bridge_devices.port_users, free)

    async def rename(self, container_id: str, old: str, new: str) -> None:
        await self._rewire(container_id, lambda wiring: wiring.renamed(old, new))

    async def connect(self, container_id: str, attachment: types.NetworkAttachment, endpoint: LocalEndpoint) -> None:
        """Connects a standalone container, which may be running, to one more network. Cleans up after a failure."""
        await self._released([attachment])
        await self.bridges.provide({attachment.network_id})

        def extended(wiring: Wiring) -> Wiring:
            networks: Networks = {**self._overlay_plane.overlays, **self.bridges.networks}
            added = connect(container_id, wiring.owner, wiring.free_number, attachment, networks)
            return replace(wiring, interfaces=(*wiring.interfaces, added)).completed([endpoint])

        async with self._changing_bridges:
            await self._containers.rewire(container_id, extended)
        try:
            await self._follow_wiring(container_id)
        except BaseException:
            await self.disconnect(container_id, attachment.network_id)  # the caller frees the address
            raise

    async def disconnect(self, container_id: str, network_id: str) -> None:
        """Disconnects a standalone container, which may be running, from a network."""
        await self._rewire(container_id, lambda wiring: wiring.without(lambda one: one.network_id == network_id))

    async def _rewire(self, container_id: str, change: Callable[[Wiring], Wiring]) -> None:
        async with self._changing_bridges:
            await self._containers.rewire(container_id, change)
        await self._follow_wiring(container_id)

    async def _follow_wiring(self, container_id: str) -> None:
        """Updates the names and the tables after the interfaces of a standalone container changed."""
        attached = self._containers.attached.get(container_id)
        if attached is not None:
            await self._resolver.set_container(container_id, self._containers.described(attached))
            await self._program_task(container_id)
            await self.bridges.refresh()

    async def _refresh_host(self, wiring: Wiring) -> None:
        """Updates what the host does for the container after it came or went."""
        if wiring.owner is ContainerOwner.STANDALONE:
            await self.bridges.refresh()
            return
        async with self._applying:
            view = self._view
            if view is not None and any(port.task_id == wiring.task_id for port in view.host_ports):
                with as_swarm_error("the published ports of this host cannot be programmed"):
                    await self._overlay_plane.program_host_table(view)

    async def attached(self) -> set[str]:
        """See `DataPlane`."""
        return self._containers.attached.keys() - self._containers.standalone_wirings().keys()

    async def connections(self, task_id: str) -> int:
        """See `DataPlane`. Returns 0 if the task is not attached."""
        return await self._containers.connections_in_use(task_id)

    async def tracked_connections(self) -> dict[str, int]:
        """See `DataPlane`."""
        with as_swarm_error("the tracked connections of the containers cannot be counted"):
            counts = await self._containers.inside(dict.fromkeys(self._containers.attached, tracked_connections))
        return {self._containers.subject(container_id): count for container_id, count in counts.items()}

    async def called(self, task_id: str) -> Counter[str]:
        """See `DataPlane`."""
        return await self._containers.called(task_id)


def _remove_links() -> None:
    links = devices.our_links()
    with NetlinkSocket() as netlink:
        devices.remove_links(netlink, [link.index for link in links if belongs_to_swarm(link.alias)])
