"""The networks of standalone containers: which exist, and which container has which address and port there.

The engine calls `StandaloneNetworks` for everything that it needs of the network. `create`, `attach` and so on first decide,
without waiting, and hold what they chose; then the data plane carries it out. What is held follows from the containers
that the data plane has, so a new process of the agent knows it again.
"""

import asyncio
import random
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network
from pathlib import Path

from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import (
    AlreadyExists,
    FailedPrecondition,
    InternalError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
)
from swarm.basics.ids import is_id
from swarm.concurrency.cancellation import run_shielded
from swarm.specs.networking.networks import check_bridge_name, endpoint_id
from swarm.specs.networking.options import bridge_options, endpoint_sysctls
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.host.layout import ContainerOwner
from agent.network.bridge.allocation import check_spec, choose_subnet, choose_subnet6
from agent.network.bridge.endpoints import ONLY_HOST, Allocation, Allocations, endpoint_of, names_of
from agent.network.bridge.interface import StandalonePlane
from agent.network.bridge.ports import HostPorts
from agent.network.bridge.store import DEFAULT, HOST, NONE, OVERLAY, PREDEFINED, NetworkStore
from agent.network.dns.host_files import on_host
from agent.network.interface import ContainerNetwork
from agent.network.overlay_plan import Overlay
from agent.network.wiring import BridgeNetwork, OpenPort


@dataclass(frozen=True)
class StandaloneAttachment:
    """What a container got."""

    network: ContainerNetwork
    endpoints: tuple[containers.LocalEndpoint, ...]
    ports: tuple[containers.LocalPort, ...] = ()


def wanted_endpoints(spec: containers.LocalContainerSpec) -> list[containers.LocalEndpointSpec]:
    """All networks that a container asks for, first that of its network mode, which leads outside."""
    mode = spec.network_mode if spec.network_mode not in ("", "default") else DEFAULT
    own = next((one for one in spec.endpoints if one.network == mode), containers.LocalEndpointSpec(network=mode))
    return [own, *(one for one in spec.endpoints if one.network != mode)]


class StandaloneNetworks:
    """The networks of standalone containers.

    Call `start` before anything else. All methods may run concurrently. They raise SwarmError with Docker's words."""

    def __init__(self, directory: Path, plane: StandalonePlane, clock: Clock, rng: random.Random) -> None:
        self._store = NetworkStore(directory)
        self._plane = plane
        self._clock = clock
        self._rng = rng
        self._allocations = Allocations(self._store)
        self._held = self._allocations.containers
        self._ports = HostPorts(self._allocations, plane.port_users)
        self._creating = asyncio.Lock()
        self._mtu = 0

    async def start(self) -> None:
        """Loads the networks, and adopts the containers that an earlier process attached. May be repeated after an error."""
        self._store.load()
        self._mtu = await self._plane.link_mtu()
        for name in PREDEFINED:
            if self._store.by_name(name) is None:
                await self._add(containers.LocalNetworkSpec(name=name, driver=name))
        found = await self._plane.restore_bridge_networks(
            self._bridge(network) for network in self._store if network.spec.subnet
        )
        for container_id, wiring in found.items():
            endpoints = {one.network_id: endpoint_of(container_id, one) for one in wiring.interfaces}
            self._held[container_id] = Allocation(wiring.name, wiring.hostname, endpoints, wiring.ports)

    def _bridge(self, network: containers.LocalNetwork) -> BridgeNetwork:
        spec = network.spec
        length = spec.subnet.partition("/")[2]
        mtu = min(spec.mtu or self._mtu, self._mtu)
        named = spec.name != DEFAULT
        return BridgeNetwork(
            network.id,
            spec.name,
            spec.subnet,
            f"{spec.gateway}/{length}",
            mtu,
            internal=spec.internal,
            named=named,
            options=bridge_options(spec.options),
            subnet6=spec.ipv6.subnet,
            host6=spec.ipv6.subnet and f"{spec.ipv6.gateway}/{spec.ipv6.subnet.partition('/')[2]}",
        )

    # ------------------------------------------------------------------------------------------------------ networks

    def networks(self) -> list[containers.LocalNetwork]:
        """The networks of this host, and those of the swarm that are set up here."""
        return [
            self._with_containers(network) for network in (*self._store, *map(_overlay_message, self._plane.overlays()))
        ]

    def get(self, reference: str) -> containers.LocalNetwork:
        """Finds a network by its id, the beginning of its id, or its name."""
        try:
            return self._with_containers(self._store.find(reference))
        except NotFound:
            overlay = self._overlay(reference)
            if overlay is None:
                raise
            return self._with_containers(_overlay_message(overlay))

    def is_local(self, reference: str) -> bool:
        """Whether `reference` names one network of this host."""
        try:
            self._store.find(reference)
        except NotFound, InvalidArgument:
            return False
        return True

    def _overlay(self, reference: str) -> Overlay | None:
        return next((one for one in self._plane.overlays() if reference in (one.network_id, one.name)), None)

    def identify(self, reference: str) -> tuple[str, str]:
        """The id and the name of a network. For a network of the swarm that is not set up here, both are the reference,
        because only the managers know it."""
        try:
            network = self._store.find(reference)
        except NotFound:
            overlay = self._overlay(reference)
            if overlay is None and not self._plane.attachments.in_swarm:
                raise
            return (reference, reference) if overlay is None else (overlay.network_id, overlay.name)
        return network.id, network.spec.name

    def _with_containers(self, network: containers.LocalNetwork) -> containers.LocalNetwork:
        shown = containers.LocalNetwork()
        shown.CopyFrom(network)
        shown.containers.extend(id_ for id_, held in self._held.items() if network.id in held.endpoints)
        return shown

    async def create(self, spec: containers.LocalNetworkSpec) -> containers.LocalNetwork:
        if spec.name in PREDEFINED:
            raise PermissionDenied(f"operation is not permitted on predefined {spec.name} network")
        check_spec(spec)
        check_bridge_name(spec.name, [key for one in self._plane.overlays() for key in (one.name, one.network_id)])
        return await self._add(spec)

    async def _add(self, spec: containers.LocalNetworkSpec) -> containers.LocalNetwork:
        async with self._creating:
            if self._store.by_name(spec.name) is not None:
                raise AlreadyExists(f"network with name {spec.name} already exists")
            network = containers.LocalNetwork(id=f"{self._rng.getrandbits(256):064x}", spec=spec)
            network.created_at.CopyFrom(timestamp(self._clock.wall()))
            if spec.driver not in (HOST, NONE):
                local = [other.spec.subnet for other in self._store if other.spec.subnet]
                subnet = choose_subnet(spec.subnet, await self._plane.used_subnets(), local)
                network.spec.driver = DEFAULT
                network.spec.subnet = str(subnet)
                network.spec.gateway = spec.gateway or str(subnet[1])
                if spec.HasField("ipv6"):
                    others = [other.spec.ipv6.subnet for other in self._store if other.spec.ipv6.subnet]
                    subnet6 = choose_subnet6(spec.ipv6.subnet, network.id, others)
                    network.spec.ipv6.subnet = str(subnet6)
                    network.spec.ipv6.gateway = spec.ipv6.gateway or str(subnet6[1])
                await self._plane.add_bridge_network(self._bridge(network))
            try:
                await run_shielded(self._store.put(network))
            except OSError as error:
                await self._plane.remove_bridge_network(network.id)
                raise InternalError(f"network {spec.name} cannot be stored: {error.strerror}") from error
        return self._with_containers(network)

    async def _move_default(self) -> None:
        """Gives the default network another subnet if it is empty and hides a network of the host.

        Users cannot replace it."""
        async with self._creating:
            used = await self._plane.used_subnets()
            network = self.get(DEFAULT)
            if network.containers or not any(map(IPv4Network(network.spec.subnet).overlaps, map(IPv4Network, used))):
                return
            with suppress(ResourceExhausted, OSError):  # it stays, and `status` reports the overlap
                subnet = choose_subnet("", used, [other.spec.subnet for other in self._store if other.spec.subnet])
                network.spec.subnet, network.spec.gateway = str(subnet), str(subnet[1])
                await run_shielded(self._store.put(network))
                await self._plane.add_bridge_network(self._bridge(network))

    async def remove(self, reference: str) -> containers.LocalNetwork:
        async with self._creating:
            network = self._store.find(reference)
            if network.spec.name in PREDEFINED:
                raise PermissionDenied(f"{network.spec.name} is a pre-defined network and cannot be removed")
            users = self._with_containers(network).containers
            if users:
                names = ", ".join(f'name:"{self._held[one].name}" id:"{one[:12]}"' for one in users)
                raise PermissionDenied(
                    f"error while removing network: network {network.spec.name} has active endpoints ({names})"
                )
            await run_shielded(self._drop(network))
        return network

    async def _drop(self, network: containers.LocalNetwork) -> None:
        try:
            await self._store.drop(network.id)
        except OSError as error:
            raise InternalError(f"network {network.spec.name} cannot be removed: {error.strerror}") from error
        await self._plane.remove_bridge_network(network.id)

    # ------------------------------------------------------------------------------------------------------ containers

    def attached(self) -> set[str]:
        """The ids of all containers that have addresses or ports here. The engine detaches those that are gone."""
        return set(self._held)

    def remember(self, container: containers.LocalContainer) -> None:
        """Notes the addresses of a container.

        Call it for each new record of a container, also before `start`. The container then gets its last addresses again,
        and others avoid its fixed ones while it does not run."""
        self._allocations.remember(container)

    def forget(self, container_id: str) -> None:
        """Forgets the addresses of a removed container."""
        self._allocations.forget(container_id)

    async def reserve(self, container_id: str) -> Path:
        """Creates an empty network namespace, in which the container can be created while `attach` sets it up.

        Not for containers that use the host's network. `detach` removes it."""
        await self._plane.start()
        return await self._plane.reserve(container_id, ContainerOwner.STANDALONE)

    async def shared(self, container_id: str) -> Path | None:
        """The network namespace of a container that runs, for another one. None if it is the host's."""
        held = self._held.get(container_id)
        if held is None:
            raise FailedPrecondition(f"cannot join network of a non running container: {container_id}")
        if any(one.network == HOST for one in held.endpoints.values()):
            return None
        return await self._plane.reserve(container_id, ContainerOwner.STANDALONE)

    async def attach(
        self,
        container_id: str,
        *,
        name: str,
        hostname: str,
        endpoints: Sequence[containers.LocalEndpointSpec],
        ports: Sequence[containers.LocalPort] = (),
        extra_hosts: tuple[str, ...] = (),
        dns: types.DnsConfig | None = None,
        sysctls: dict[str, str] | None = None,
        before: Sequence[containers.LocalEndpoint] = (),
    ) -> StandaloneAttachment:
        """Connects a container to its networks. After a failure, nothing of it stays.

        `endpoints`: see `wanted_endpoints`. `extra_hosts`: lines for /etc/hosts; their address may be `host-gateway`.
        `before`: what it had when it ran last; it gets the same addresses if they are free.
        """
        if container_id in self._held:
            raise FailedPrecondition(f"container {container_id[:12]} has its networks already")
        endpoints = self._merged(endpoints, before)
        self._allocations.prefer(container_id, before)
        held = self._held[container_id] = Allocation(name, hostname)
        try:
            for wanted in endpoints:
                if wanted.network == DEFAULT:
                    await self._move_default()
                await self._join(container_id, wanted)
            if any(one.network == HOST for one in held.endpoints.values()):
                network = await asyncio.to_thread(on_host, hostname, extra_hosts, dns or types.DnsConfig())
                return StandaloneAttachment(network, tuple(held.endpoints.values()))
            await self._plane.start()
            if any(one.gateway for one in held.endpoints.values()):  # else no response could reach the outside
                await self._ports.hold(held, ports, self._host_binding(held))
            network = await self._plane.attach(
                container_id,
                tuple(_attachment(one, name) for one in held.endpoints.values() if one.address),
                hostname=hostname,
                extra_hosts=(*extra_hosts, *self._allocations.links(endpoints, held)),
                dns=dns,
                sysctls=sysctls,
                ports=held.ports,
                endpoints=held.endpoints.values(),
                owner=ContainerOwner.STANDALONE,
            )
        except BaseException:
            self._free(container_id)
            raise
        return StandaloneAttachment(network, tuple(held.endpoints.values()), tuple(map(_port_message, held.ports)))

    def _host_binding(self, held: Allocation) -> str:
        """The default address of the container's ports: that of its first network which has one."""
        bindings = {network.id: bridge_options(network.spec.options).host_binding for network in self._store}
        return next(filter(None, map(bindings.get, held.endpoints)), "")

    def _merged(
        self, endpoints: Iterable[containers.LocalEndpointSpec], before: Sequence[containers.LocalEndpoint]
    ) -> list[containers.LocalEndpointSpec]:
        """One for each network, which may appear under its name and its id.

        A bridge may have the name of an overlay. A container that was in the overlay stays there, and asks for it by its id."""
        overlays = {one.network: one.network_id for one in before if is_id(one.network_id)}  # from the managers
        hidden = {name: id_ for name, id_ in overlays.items() if self._store.by_name(name) is not None}
        merged: dict[str, containers.LocalEndpointSpec] = {}
        for wanted in endpoints:
            network_id, name = self.identify(hidden.get(wanted.network, wanted.network))
            merged.setdefault(network_id, containers.LocalEndpointSpec()).MergeFrom(wanted)
            merged[network_id].network = name if self.identify(name)[0] == network_id else network_id
        return list(merged.values())

    async def detach(self, container_id: str) -> None:
        """Removes the container's namespace and frees its addresses and ports. Does nothing if they are gone."""
        await self._plane.detach(container_id)
        self._free(container_id)

    def _free(self, container_id: str) -> None:
        if self._held.pop(container_id, None) is not None:
            self._plane.attachments.release(container_id)

    async def connect(self, container_id: str, wanted: containers.LocalEndpointSpec) -> containers.LocalEndpoint:
        """Connects a container that runs to one more network."""
        if container_id not in self._held:
            raise FailedPrecondition(f"container {container_id[:12]} is not running")
        endpoint = await self._join(container_id, wanted)
        try:
            await self._plane.connect(container_id, _attachment(endpoint, self._held[container_id].name), endpoint)
        except BaseException:
            self._leave(container_id, endpoint.network_id, endpoint.network)
            raise
        return endpoint

    async def disconnect(self, container_id: str, reference: str) -> None:
        """Takes a container that runs off a network."""
        network_id, name = self.identify(reference)
        held = self._held.get(container_id)
        if held is None or network_id not in held.endpoints:
            raise FailedPrecondition(f"container {container_id} is not connected to network {name}")
        if name == HOST:
            raise PermissionDenied(ONLY_HOST)
        await self._plane.disconnect(container_id, network_id)
        self._leave(container_id, network_id, name)

    def _leave(self, container_id: str, network_id: str, name: str) -> None:
        if container_id in self._held:
            self._held[container_id].endpoints.pop(network_id, None)
        for asked in (network_id, name):
            self._plane.attachments.release(container_id, asked)

    async def rename(self, container_id: str, name: str) -> None:
        """Makes a container known under another name in its networks."""
        held = self._held.get(container_id)
        if held is not None:
            old, held.name = held.name, name
            await self._plane.rename(container_id, old, name)

    # ------------------------------------------------------------------------------------------------------ choices

    async def _join(self, container_id: str, wanted: containers.LocalEndpointSpec) -> containers.LocalEndpoint:
        """Gives the container an address in a network of this host, or of the swarm, which chooses its MAC addresses itself."""
        try:
            return self._allocations.hold(container_id, wanted)
        except NotFound:
            if wanted.address6 or wanted.link_local:
                raise InvalidArgument(
                    f"network {wanted.network}: only bridge networks have IPv6 and link-local addresses"
                ) from None
            held = self._held[container_id]
            known = names_of(container_id, held, wanted)
            given = await self._plane.attachments.obtain(container_id, wanted.network, known, address=wanted.address)
            overlay = next(one for one in self._plane.overlays() if one.network_id == given.network_id)
            address, _, length = given.address.partition("/")
            endpoint = containers.LocalEndpoint(
                network_id=overlay.network_id,
                network=overlay.name,
                endpoint_id=endpoint_id(container_id, overlay.network_id),
                address=address,
                prefix_length=int(length),
                gateway=overlay.gateway.partition("/")[0],
                mac=given.mac,
                aliases=wanted.aliases,
                names=known,
                asked_address=wanted.address,
                links=wanted.links,
                gateway_priority=wanted.gateway_priority,
                sysctls=endpoint_sysctls(wanted.driver_options),
            )
            held.endpoints[overlay.network_id] = endpoint
            return endpoint


def _attachment(endpoint: containers.LocalEndpoint, name: str) -> types.NetworkAttachment:
    return types.NetworkAttachment(
        network_id=endpoint.network_id,
        address=f"{endpoint.address}/{endpoint.prefix_length}",
        mac=endpoint.mac,
        aliases=endpoint.names or (name,),
    )


def _overlay_message(overlay: Overlay) -> containers.LocalNetwork:
    spec = containers.LocalNetworkSpec(
        name=overlay.name,
        driver=OVERLAY,
        subnet=overlay.subnet,
        gateway=overlay.gateway.partition("/")[0],
        internal=overlay.internal,
        mtu=overlay.mtu,
    )
    return containers.LocalNetwork(id=overlay.network_id, spec=spec)


def _port_message(port: OpenPort) -> containers.LocalPort:
    return containers.LocalPort(
        protocol=port.protocol, container_port=port.target, host_port=port.number, host_ip=port.ip
    )
