"""Asks nodes about their images, for the swarm's catalog."""

import math
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

import grpc
from swarm.basics.errors import DeadlineExceeded, SwarmError, Unavailable
from swarm.specs.images.platforms import architecture_of
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ImageRequest, InspectImageRequest, InspectImageResponse, RemoveImageRequest
from swarm.v1.node_pb2_grpc import ImagesStub
from swarm.v1.teams_pb2 import ImageRights

from orchestrator.api.nodes.agents import AgentChannel, call_agent, call_agents
from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import ImagesAsyncStub

CALL_TIMEOUT = 30.0  # seconds
SEARCH_TIMEOUT = 3.0  # seconds, if the request can go on without that node
MAX_ASKED = 50  # nodes, if any may have an image


class Named(NamedTuple):
    """The image that got a name last, and how many seconds ago."""

    variant: types.ImageVariant | None
    ago: float
    silent: Sequence[str]  # a sentence for each host that did not answer


async def variant_on(
    node: types.Node, image_id: str, channel: AgentChannel, rights: ImageRights | None = None
) -> types.ImageVariant:
    """Describes an image of the node, which is its holder. Raises NotFound, FailedPrecondition.

    Raises Unavailable if the node does not answer. It has only just made the image, so the client should try again."""
    found = await call_agent(node, lambda node: _inspect(node, image_id, channel, CALL_TIMEOUT, rights), Unavailable)
    return _variant(node, found)


async def newest_named(
    snapshot: Snapshot, name: str, channel: AgentChannel, *, pulled: bool = False, rights: ImageRights | None = None
) -> Named:
    """Asks the managers' hosts for an image to which a user gave this name. Users there are administrators; on workers they
    are not, so workers are never asked. With `pulled`, an image that got the name from its registry comes last.
    A team's private one never counts, because publishing would open it to all teams."""
    managers = [node for node in snapshot.nodes.managers() if catalog.can_send_images(node)]
    responses, silent = await call_agents(managers, lambda node: _inspect(node, name, channel, SEARCH_TIMEOUT, rights))
    found = [
        Named(_variant(node, response), response.named_ago if response.HasField("named_ago") else math.inf, silent)
        for node, response in responses
        if not isinstance(response, SwarmError)
        and (response.HasField("named_ago") or (pulled and not response.is_private))
    ]
    silent += [f'node "{node_name(node)}": {each}' for node, each in responses if isinstance(each, DeadlineExceeded)]
    return min(found, key=lambda each: each.ago, default=Named(None, math.inf, silent))


async def nodes_that_can_run(
    snapshot: Snapshot, reference: str, channel: AgentChannel, *, by_pull: bool, rights: ImageRights | None = None
) -> list[str]:
    """The names of some nodes that have the image. `by_pull`: also of those whose own credentials its registry accepts."""
    nodes = [snapshot.nodes[id_] for id_ in sorted(snapshot.nodes.ids_in_state(types.NODE_STATE_READY))[:MAX_ASKED]]

    async def succeeding(ask: Callable[[types.Node], Awaitable[object]]) -> list[str]:
        responses, _ = await call_agents(nodes, ask)
        return [node_name(node) for node, response in responses if not isinstance(response, SwarmError)]

    names = await succeeding(lambda node: _inspect(node, reference, channel, SEARCH_TIMEOUT, rights))
    if names or not by_pull:
        return names
    request = ImageRequest(reference=reference)
    return await succeeding(lambda node: ImagesStub(channel(node)).Resolve(request, timeout=SEARCH_TIMEOUT))


async def remove_name(snapshot: Snapshot, image: types.Image, name: str, channel: AgentChannel, *, force: bool) -> None:
    """Removes a name of the image from its holders and from the managers' hosts, as far as they let it."""

    async def remove(node: types.Node) -> None:
        if (await _inspect(node, name, channel, SEARCH_TIMEOUT)).image.id in catalog.digests_of(image):
            request = RemoveImageRequest(reference=name, force=force)
            await ImagesStub(channel(node)).Remove(request, timeout=CALL_TIMEOUT)

    ids = {holder.node_id for variant in image.variants for holder in variant.holders}
    ids.update(node.id for node in snapshot.nodes.managers())
    await call_agents(filter(None, map(snapshot.nodes.get, sorted(ids))), remove)


@lru_cache(maxsize=8)
def _images_at(channel: grpc.aio.Channel) -> ImagesAsyncStub:
    """A new stub costs more than a call, and each look-up of a name asks all managers."""
    return ImagesStub(channel)


async def _inspect(
    node: types.Node, reference: str, channel: AgentChannel, timeout: float, rights: ImageRights | None = None
) -> InspectImageResponse:
    request = InspectImageRequest(reference=reference, rights=rights)
    response: InspectImageResponse = await _images_at(channel(node)).Inspect(request, timeout=timeout)
    return response


def _variant(node: types.Node, found: InspectImageResponse) -> types.ImageVariant:
    return types.ImageVariant(
        platform=types.Platform(architecture=architecture_of(found.architecture), os=found.os or "linux"),
        image_id=found.image.id,
        size_bytes=found.image.size_bytes,
        holders=[types.ImageHolder(node_id=node.id)],
    )
