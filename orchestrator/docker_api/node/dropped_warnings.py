"""Repeats the warnings of networks and endpoints where users see them.

`docker` prints warnings when it creates or updates a container or a service, and in `docker info`. It drops the warning of
`network create`, and the response to `network connect` has no place for one.
"""

from collections.abc import Iterable
from contextlib import suppress

from swarm.basics.errors import NotFound, SwarmError
from swarm.specs.networking.networks import BUILTIN, SHARED
from swarm.specs.networking.options import endpoint_warnings
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.networks import network_warnings
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.swarm.networks import repeated_warnings


async def of_networks(call: Call, spec: containers.LocalContainerSpec) -> list[str]:
    """The warnings about the networks of a new container.

    It raises nothing, because the client must get the container's id."""
    names = dict.fromkeys((spec.network_mode, *(one.network for one in spec.endpoints)))
    found = []
    for name in names:
        if name not in BUILTIN and not name.startswith(SHARED):
            with suppress(SwarmError):
                found += await _of_network(call, name)
    return found


async def _of_network(call: Call, reference: str) -> list[str]:
    with suppress(NotFound):
        spec = (await call.node.containers.GetNetwork(containers.LocalNetworkRequest(reference=reference))).spec
        if spec.driver != "overlay":
            return [f"network {spec.name}: {warning}" for warning in network_warnings(spec)]
    return await repeated_warnings(call, [reference])


def of_endpoints(found: Iterable[containers.LocalContainer]) -> list[str]:
    """The warnings about the containers' endpoints, for `docker info`, which prints the lines as they are."""
    return [
        f"WARNING: container {each.name}: {warning}"
        for each in found
        for endpoint in each.spec.endpoints
        for warning in endpoint_warnings(endpoint.driver_options)
    ]
