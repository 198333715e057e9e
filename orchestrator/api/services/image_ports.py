"""Finds the port of the routes that name none: the only TCP port that the service's image exposes.

The registry knows it, and so does each node that has the image. Only services with such routes cause these calls.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from swarm.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.names import some_of
from swarm.specs.ports import exposed_ports
from swarm.specs.routes import needs_default_port, route_name
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ImageRequest, InspectImageRequest
from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.api.images.on_nodes import MAX_ASKED, SEARCH_TIMEOUT
from orchestrator.api.nodes.agents import AgentChannel, call_agents
from orchestrator.images import catalog
from orchestrator.store import Snapshot

REGISTRY_TIMEOUT = 12.0  # seconds; Docker Hub takes about 13 round trips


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
    config = await _from_registry(snapshot, new, channel, node_id, auth) or await _from_nodes(
        snapshot, new, before.id, channel
    )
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


def _pinned(container: types.ContainerSpec) -> str:
    return f"{container.image.partition('@')[0]}@{container.image_digest}"


async def _from_registry(
    snapshot: Snapshot, container: types.ContainerSpec, channel: AgentChannel, node_id: str, auth: str
) -> str:
    """Without a digest, the registry did not respond or must not be asked."""
    if container.image_in_swarm or not container.image_digest or node_id not in snapshot.nodes:
        return ""
    request = ImageRequest(reference=_pinned(container), registry_auth=auth, with_config=True)
    responses, _ = await call_agents(
        [snapshot.nodes[node_id]], lambda node: ImagesStub(channel(node)).Resolve(request, timeout=REGISTRY_TIMEOUT)
    )
    return next((response.config for _, response in responses if not isinstance(response, SwarmError)), "")


async def _from_nodes(
    snapshot: Snapshot, container: types.ContainerSpec, service_id: str, channel: AgentChannel
) -> str:
    reference = _pinned(container) if container.image_digest else container.image
    likely = [node.id for node in snapshot.nodes.managers()]
    likely += [task.node_id for _, tasks in snapshot.tasks.slots(service_id) for task in tasks]
    if container.image_in_swarm:
        reference = container.image_digest
        if (image := catalog.by_digest(snapshot, reference)) is not None:
            variant = max(image.variants, key=lambda each: len(catalog.live_holders(snapshot, each)))
            reference, likely = variant.image_id, [*(holder.node_id for holder in variant.holders), *likely]
    ready = snapshot.nodes.ids_in(types.NODE_STATE_READY)
    asked = [id_ for id_ in dict.fromkeys([*likely, *ready]) if id_ in snapshot.nodes][:MAX_ASKED]
    request = InspectImageRequest(reference=reference)
    responses, _ = await call_agents(
        (snapshot.nodes[id_] for id_ in asked),
        lambda node: ImagesStub(channel(node)).Inspect(request, timeout=SEARCH_TIMEOUT),
    )
    configs = {node.id: response.config for node, response in responses if not isinstance(response, SwarmError)}
    return next((configs[id_] or "{}" for id_ in asked if id_ in configs), "")


def _tcp_ports(config: str) -> Sequence[int]:
    try:
        exposed = exposed_ports(map(str, json.loads(config)["ExposedPorts"]))
    except (ValueError, LookupError, TypeError, RecursionError):  # an image may have any configuration
        return ()
    return sorted(number for number, protocol in exposed if protocol == "tcp")
