"""Finds the port of the routes that name none: the only TCP port that the service's image exposes.

Only services with these routes read the image's configuration for that.
"""

import json
from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import some_of
from swarm.specs.https.routes import needs_default_port, route_name
from swarm.specs.networking.ports import exposed_ports
from swarm.v1 import types_pb2 as types

from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.api.services.image_configs import read_config
from orchestrator.core.store import Snapshot


async def set_image_ports(
    snapshot: Snapshot,
    spec: types.ServiceSpec,
    before: types.Service,
    channel: AgentChannel,
    *,
    node_id: str,
    auth: str,
) -> list[str]:
    """Sets `image_ports` of a spec whose image is pinned, and returns warnings. `before` is empty for a new service.

    The agent of `node_id` asks the registry, with `auth`. Raises InvalidArgument, FailedPrecondition."""
    del spec.image_ports[:]
    if not needs_default_port(spec):
        return []
    new, old, known = spec.task.container, before.spec.task.container, before.spec.image_ports
    if known and (new.image_digest == old.image_digest if new.image_digest else new == old):
        spec.image_ports[:] = known
        return []
    config = await read_config(snapshot, new, before.id, channel, node_id=node_id, auth=auth)
    ports = _tcp_ports(config) if config else known
    spec.image_ports[:] = ports[:1]
    if len(ports) == 1:
        return [] if config else [f'the ports of image "{new.image}" are unknown, so its domains keep port {ports[0]}']
    route = next(route for route in spec.routes if not route.port and not route.redirect)
    advice = f"name the containers' port, as in {route_name(route)},port={ports[0] if ports else 8080}"
    subject = f'service "{spec.name}": image "{new.image}"'
    if not config:
        raise FailedPrecondition(f"{subject} could not be asked for its port in a registry or on a node; {advice}")
    exposed = f"the ports {some_of(list(map(str, ports)), 5)}" if ports else "no TCP port"
    raise InvalidArgument(f"{subject} exposes {exposed}; {advice}")


def _tcp_ports(config: str) -> Sequence[int]:
    try:
        exposed = exposed_ports(map(str, json.loads(config)["ExposedPorts"]))
    except ValueError, LookupError, TypeError, RecursionError:  # an image may have any configuration
        return ()
    return sorted(number for number, protocol in exposed if protocol == "tcp")
