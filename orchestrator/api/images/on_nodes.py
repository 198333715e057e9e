"""Asks nodes about their images, for the swarm's catalog."""

from __future__ import annotations

from swarm.errors import FailedPrecondition
from swarm.feature_levels import level_of_node
from swarm.specs.platforms import architecture_of
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import InspectImageRequest, InspectImageResponse
from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.store import features
from orchestrator.store.tables import node_name

INSPECT_TIMEOUT = 3.0  # seconds; the node only reads a few files


async def variant_on(node: types.Node, image_id: str, channel: AgentChannel) -> types.ImageVariant:
    """Describes an image of the node, which is its holder. Raises NotFound, FailedPrecondition."""
    if level_of_node(node.description) < features.IMAGES:
        raise FailedPrecondition(f'node "{node_name(node)}" cannot send images to other nodes; update its swarmd')
    return _variant(node, await call_agent(node, lambda node: _inspect(node, image_id, channel)))


async def _inspect(node: types.Node, reference: str, channel: AgentChannel) -> InspectImageResponse:
    request = InspectImageRequest(reference=reference)
    response: InspectImageResponse = await ImagesStub(channel(node)).Inspect(request, timeout=INSPECT_TIMEOUT)
    return response


def _variant(node: types.Node, found: InspectImageResponse) -> types.ImageVariant:
    return types.ImageVariant(
        platform=types.Platform(architecture=architecture_of(found.architecture), os=found.os or "linux"),
        image_id=found.image.id,
        size_bytes=found.image.size_bytes,
        holders=[types.ImageHolder(node_id=node.id)],
    )
