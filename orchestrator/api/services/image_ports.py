"""Reads the TCP ports that a service's image exposes, if the managers need them before a node has run the image.

A route that names no port gets the only one. The port of a database says what a service with a writable mount is, from its
first task on. Other services do not read the image's configuration.
"""

import json
from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import DATABASE_LABEL, some_of
from swarm.specs.https.routes import needs_default_port, route_name
from swarm.specs.networking.ports import exposed_ports
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.replicas import may_share_volume
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.specs.storage.writers import has_writable_mount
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
    """Sets `image_ports` and `image_database_port` of a spec whose image is pinned, and returns warnings.

    `before` is empty for a new service. The agent of `node_id` asks the registry, with `auth`.
    Raises InvalidArgument, FailedPrecondition."""
    new, old, known = spec.task.container, before.spec.task.container, before.spec.image_ports
    is_same_image = new.image_digest == old.image_digest if new.image_digest else new == old
    needs_port = needs_default_port(spec) and not (known and is_same_image)
    needs_role = _needs_database_port(spec, before.spec, is_same_image=is_same_image)
    spec.image_ports[:] = known if needs_default_port(spec) else ()
    spec.image_database_port = before.spec.image_database_port
    if not (needs_port or needs_role):
        return []
    config = await read_config(snapshot, new, before.id, channel, node_id=node_id, auth=auth)
    if config and needs_role:
        spec.image_database_port = min(DATABASE_PORTS.intersection(_tcp_ports(config)), default=0)
    return _set_default_port(spec, config, known) if needs_port else []


def _needs_database_port(spec: types.ServiceSpec, before: types.ServiceSpec, *, is_same_image: bool) -> bool:
    """Whether the service gets its first writable mount or replicas that could share one, or a known port may be wrong now."""
    if before.image_database_port:
        return not is_same_image
    is_new = any(matters(spec) and not matters(before) for matters in (has_writable_mount, may_share_volume))
    return is_new and not is_job(spec) and label_of(spec, DATABASE_LABEL) is None


def _set_default_port(spec: types.ServiceSpec, config: str, known: Sequence[int]) -> list[str]:
    new, ports = spec.task.container, _tcp_ports(config) if config else known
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
