"""Allocates the addresses and names of this host's standalone containers.

Nothing here waits, so two containers cannot get the same. The texts of errors are Docker's.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from swarm.basics import names
from swarm.basics.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from swarm.basics.names import split_link
from swarm.specs.networking.networks import endpoint_id
from swarm.specs.networking.options import endpoint_sysctls
from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.allocation import check_mac, choose_address, link_local
from agent.network.bridge.store import DEFAULT, HOST, NONE, NetworkStore
from agent.network.wiring import Interface, OpenPort

ONLY_HOST = "container cannot be disconnected from host network or connected to host network"


@dataclass
class Allocation:
    """What one container has, or will have when it is attached."""

    name: str
    hostname: str
    endpoints: dict[str, containers.LocalEndpoint] = field(default_factory=dict)  # by network
    ports: tuple[OpenPort, ...] = ()


class Allocations:
    """The addresses and ports of standalone containers. `containers` has what each container holds, by id."""

    def __init__(self, store: NetworkStore) -> None:
        self.containers: dict[str, Allocation] = {}
        self._store = store
        self._wanted: dict[str, Sequence[containers.LocalEndpointSpec]] = {}  # by container, also if it does not run
        self._last: dict[str, dict[str, containers.LocalEndpoint]] = {}  # by container and network

    def remember(self, container: containers.LocalContainer) -> None:
        self._wanted[container.id] = container.spec.endpoints
        self.prefer(container.id, container.endpoints)

    def prefer(self, container_id: str, endpoints: Sequence[containers.LocalEndpoint]) -> None:
        """Remembers a container's addresses, so that it gets them again if they are free.

        Endpoints without addresses change nothing."""
        if last := {one.network_id: one for one in endpoints if one.address}:
            self._last[container_id] = last

    def forget(self, container_id: str) -> None:
        self._wanted.pop(container_id, None)
        self._last.pop(container_id, None)

    def _fixed(self, network: containers.LocalNetwork) -> list[str]:
        """The addresses of both versions that containers ask for in the network."""
        wanted = (one for endpoints in self._wanted.values() for one in endpoints if one.address or one.address6)
        here = (one for one in wanted if one.network == network.spec.name or network.id.startswith(one.network))
        return [address for one in here for address in (one.address, one.address6)]

    def hold(self, container_id: str, wanted: containers.LocalEndpointSpec) -> containers.LocalEndpoint:
        """Gives the container an address in a network of this host. Raises NotFound if there is no such network."""
        held, network = self.containers[container_id], self._store.find(wanted.network)
        spec = network.spec
        if network.id in held.endpoints:
            raise PermissionDenied(f"endpoint with name {held.name} already exists in network {spec.name}")
        others = {one.network for one in held.endpoints.values()}
        if others and HOST in (spec.name, *others):
            raise PermissionDenied(ONLY_HOST)
        if others and NONE in (spec.name, *others):
            raise PermissionDenied(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode"
            )
        endpoint = containers.LocalEndpoint(
            network_id=network.id, network=spec.name, endpoint_id=endpoint_id(container_id, network.id)
        )
        if spec.subnet:
            if spec.name == DEFAULT and wanted.aliases:
                raise InvalidArgument("network-scoped alias is supported only for containers in user defined networks")
            if spec.name == DEFAULT and wanted.address:
                raise InvalidArgument("user specified IP address is supported on user defined networks only")
            taken = [
                one.endpoints[network.id].address for one in self.containers.values() if network.id in one.endpoints
            ]
            last = self._last.get(container_id, {}).get(network.id, containers.LocalEndpoint())
            fixed = self._fixed(network)
            endpoint.address = choose_address(spec, taken, wanted=wanted.address, before=last.address, avoided=fixed)
            endpoint.asked_address = wanted.address
            endpoint.prefix_length = int(spec.subnet.partition("/")[2])
            endpoint.gateway = "" if spec.internal else spec.gateway
            endpoint.mac = check_mac(wanted.mac) or names.endpoint_mac(endpoint.address)
            endpoint.aliases.extend(wanted.aliases)
            endpoint.gateway_priority = wanted.gateway_priority
            endpoint.sysctls.extend(endpoint_sysctls(wanted.driver_options))
            if spec.name != DEFAULT:
                endpoint.names.extend(names_of(container_id, held, wanted))
                endpoint.links.extend(wanted.links)
            endpoint.link_local.extend(map(link_local, wanted.link_local))
            self._add_ipv6(endpoint, spec, wanted.address6, last.cidr6.partition("/")[0], fixed)
        held.endpoints[network.id] = endpoint
        return endpoint

    def _add_ipv6(
        self,
        endpoint: containers.LocalEndpoint,
        spec: containers.LocalNetworkSpec,
        wanted: str,
        before: str,
        fixed: Sequence[str],
    ) -> None:
        if spec.ipv6.subnet:
            others = (held.endpoints.get(endpoint.network_id) for held in self.containers.values())
            taken = [one.cidr6.partition("/")[0] for one in others if one is not None and one.cidr6]
            address = choose_address(spec, taken, wanted=wanted, before=before, avoided=fixed, ipv6=True)
            endpoint.cidr6 = f"{address}/{spec.ipv6.subnet.partition('/')[2]}"
            endpoint.gateway6 = "" if spec.internal else spec.ipv6.gateway
        elif wanted:
            raise InvalidArgument(f"invalid address {wanted}: network {spec.name} was created without --ipv6")

    def links(self, endpoints: Sequence[containers.LocalEndpointSpec], own: Allocation) -> Iterator[str]:
        """Lines for /etc/hosts with the addresses of the containers that this one links to in `bridge`.

        In other networks, the resolver follows links."""
        for wanted, network in zip(endpoints, own.endpoints.values(), strict=True):
            if network.network != DEFAULT:
                continue
            for link in wanted.links:
                target, alias = split_link(link)
                found = next(
                    (
                        held.endpoints[network.network_id]
                        for id_, held in self.containers.items()
                        if network.network_id in held.endpoints and (held.name == target or id_.startswith(target))
                    ),
                    None,
                )
                if found is None:
                    raise FailedPrecondition(f"Cannot link to a non running container: /{target} AS {alias}")
                yield f"{found.address} {' '.join(dict.fromkeys((alias, target, *found.names)))}"


def names_of(container_id: str, held: Allocation, wanted: containers.LocalEndpointSpec) -> list[str]:
    """The names that lead to the container in a user-defined network."""
    return list(dict.fromkeys(filter(None, (held.name, *wanted.aliases, container_id[:12], held.hostname))))


def endpoint_of(container_id: str, interface: Interface) -> containers.LocalEndpoint:
    """The endpoint of a container that an earlier process attached."""
    return containers.LocalEndpoint(
        network_id=interface.network_id,
        endpoint_id=endpoint_id(container_id, interface.network_id),
        address=interface.address,
        prefix_length=int(interface.cidr.partition("/")[2]),
        gateway=interface.gateway,
        mac=interface.mac,
        names=interface.names,
        cidr6=interface.cidr6,
    )
