"""Reads the configuration of a service's image. The registry knows it, and so does each node that has the image."""

from swarm.basics.errors import SwarmError
from swarm.rpc.servers import current_peer
from swarm.specs.images.references import pin_to_digest
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ImageRequest, InspectImageRequest
from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.api.images.on_nodes import MAX_ASKED, SEARCH_TIMEOUT
from orchestrator.api.nodes.agents import AgentChannel, call_agents
from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot
from orchestrator.core.teams.builds import image_rights_of_caller

REGISTRY_TIMEOUT = 12.0  # seconds; Docker Hub takes about 13 round trips


async def read_config(
    snapshot: Snapshot,
    container: types.ContainerSpec,
    service_id: str,
    channel: AgentChannel,
    *,
    node_id: str,
    auth: str,
) -> str:
    """The image's configuration as JSON, from the registry or else from a node.

    Empty if none answered. The agent of `node_id` asks the registry, with `auth`."""
    found = await _from_registry(snapshot, container, channel, node_id, auth)
    return found or await _from_nodes(snapshot, container, service_id, channel)


async def _from_registry(
    snapshot: Snapshot, container: types.ContainerSpec, channel: AgentChannel, node_id: str, auth: str
) -> str:
    """The image's configuration from its registry, or empty.

    An image without a digest is skipped: the registry did not respond or must not be asked."""
    if container.image_in_swarm or not container.image_digest or node_id not in snapshot.nodes:
        return ""
    reference = pin_to_digest(container.image, container.image_digest)
    request = ImageRequest(reference=reference, registry_auth=auth, with_config=True)
    responses, _ = await call_agents(
        [snapshot.nodes[node_id]], lambda node: ImagesStub(channel(node)).Resolve(request, timeout=REGISTRY_TIMEOUT)
    )
    return next((response.config for _, response in responses if not isinstance(response, SwarmError)), "")


async def _from_nodes(
    snapshot: Snapshot, container: types.ContainerSpec, service_id: str, channel: AgentChannel
) -> str:
    reference = pin_to_digest(container.image, container.image_digest)
    likely = [node.id for node in snapshot.nodes.managers()]
    likely += [task.node_id for _, tasks in snapshot.tasks.slots(service_id) for task in tasks]
    if container.image_in_swarm:
        reference = container.image_digest
        if (image := catalog.by_digest(snapshot, reference)) is not None:
            variant = max(image.variants, key=lambda each: len(catalog.live_holders(snapshot, each)))
            reference, likely = variant.image_id, [*(holder.node_id for holder in variant.holders), *likely]
    ready = snapshot.nodes.ids_in_state(types.NODE_STATE_READY)
    asked = [id_ for id_ in dict.fromkeys([*likely, *ready]) if id_ in snapshot.nodes][:MAX_ASKED]
    rights = None if container.image_in_swarm else image_rights_of_caller(snapshot, current_peer())
    request = InspectImageRequest(reference=reference, rights=rights)
    responses, _ = await call_agents(
        (snapshot.nodes[id_] for id_ in asked),
        lambda node: ImagesStub(channel(node)).Inspect(request, timeout=SEARCH_TIMEOUT),
    )
    configs = {node.id: response.config for node, response in responses if not isinstance(response, SwarmError)}
    return next((configs[id_] or "{}" for id_ in asked if id_ in configs), "")
