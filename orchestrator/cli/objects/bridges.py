"""The bridge networks of one host, for its standalone containers (`network create --driver bridge`).

The `network` commands handle them together with the swarm's networks.
"""

from collections.abc import Callable, Iterable, Mapping

from swarm.basics.errors import FailedPrecondition, NotFound, PermissionDenied, SwarmError, Unavailable
from swarm.specs.networking.networks import BUILTIN, check_bridge_name, mtu_of
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Filter, GetRequest

from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
from orchestrator.client.session import Session
from orchestrator.docker.networks import is_wanted

BRIDGE, OVERLAY = "bridge", "overlay"


def create(host: ContainerHost, spec: types.NetworkSpec, options: Mapping[str, str]) -> str:
    """Returns the id of the new network. Raises AlreadyExists, also if a network of the swarm has the name."""
    check_bridge_name(spec.name, _names_in_swarm(host.session, spec.name))
    wanted = containers.LocalNetworkSpec(
        name=spec.name,
        driver=BRIDGE,
        subnet=spec.subnet,
        gateway=spec.gateway,
        ip_range=spec.ip_range,
        reserved=spec.aux_addresses,
        internal=spec.internal,
        attachable=spec.attachable,
        labels=spec.labels,
        options=options,
        mtu=mtu_of(options),
    )
    request = containers.CreateLocalNetworkRequest(spec=wanted)
    return host.containers.call(lambda stub: stub.CreateNetwork, request, timeout=CALL_TIMEOUT).id


def _names_in_swarm(client: Session, name: str) -> list[str]:
    """What the managers find for `name`. Empty if none responds: a host can create networks without the swarm."""
    try:
        found = client.control(stale=True).call(lambda stub: stub.GetNetwork, GetRequest(reference=name))
    except SwarmError:
        return []
    return [found.network.spec.name]


def networks(host: ContainerHost, wanted: Iterable[Filter], *, alone: bool) -> list[containers.LocalNetwork]:
    """The user-defined networks. If they are shown `alone`, includes the built-in ones and raises SwarmError on failure."""
    try:
        response = host.containers.call(lambda stub: stub.ListNetworks, containers.ListLocalNetworksRequest())
    except SwarmError:
        if alone:
            raise
        return []
    by_key: dict[str, list[str]] = {}
    for each in wanted:
        by_key.setdefault(each.key, []).append(each.value)
    return [
        each
        for each in response.networks
        if (alone or (each.spec.name not in BUILTIN and each.spec.driver != OVERLAY)) and is_wanted(each, by_key)
    ]


def find(host: ContainerHost, reference: str) -> containers.LocalNetwork:
    """The host's network with this name or id. Raises NotFound."""
    request = containers.LocalNetworkRequest(reference=reference)
    return host.containers.call(lambda stub: stub.GetNetwork, request)


def in_swarm_or_on_host[T](
    host: ContainerHost, reference: str, in_swarm: Callable[[], T], on_host: Callable[[], T]
) -> T:
    """Tries the networks of the swarm, then those of this host. If the host is another node, tries only its networks."""
    if host.node or not host.session.has_managers:
        return on_host()
    try:
        return in_swarm()
    except NotFound as missing:
        try:
            find(host, reference)
        except NotFound, Unavailable, FailedPrecondition, PermissionDenied:  # the last one: for a member
            raise missing from None
    return on_host()


def remove(host: ContainerHost, reference: str) -> None:
    """Removes a network of the host. Raises NotFound, FailedPrecondition if containers use it."""
    request = containers.LocalNetworkRequest(reference=reference)
    host.containers.call(lambda stub: stub.RemoveNetwork, request, timeout=CALL_TIMEOUT)


def as_network(each: containers.LocalNetwork) -> types.Network:
    """Converts to the type of the swarm's networks."""
    spec = each.spec
    return types.Network(
        id=each.id,
        spec=types.NetworkSpec(
            name=spec.name,
            driver=spec.driver,
            labels=spec.labels,
            subnet=spec.subnet,
            gateway=spec.gateway,
            ip_range=spec.ip_range,
            aux_addresses=spec.reserved,
            options=spec.options,
            internal=spec.internal,
            attachable=spec.attachable,
        ),
        subnet=spec.subnet,
        gateway=spec.gateway,
    )
