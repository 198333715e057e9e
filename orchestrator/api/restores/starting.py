"""Warns of what may keep the services of a restored stack from serving, although the managers accept their specs.

These are no refusals: a node may still have an image, and a program may give up its port.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence

from swarm.basics.errors import InUse, SwarmError
from swarm.specs.images.references import pin_to_digest, registry_of
from swarm.specs.networking.ports import port_keys, without_ports
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.types_pb2 import LoginSpec, ServiceSpec

from orchestrator.api.credentials import own_auth
from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.api.services.images import ask_registry
from orchestrator.api.services.port_conflicts import check_ports_free
from orchestrator.core.images import catalog
from orchestrator.core.images.catalog import default_registry
from orchestrator.core.images.trust import ImageUse, images_added_by_specs, images_of_task
from orchestrator.core.store import Snapshot

type Resolve = Callable[[str, str], Awaitable[ResolveImageResponse]]  # as `Calls.resolve`


async def start_warnings(
    snapshot: Snapshot, specs: Sequence[ServiceSpec], resolve: Resolve, channel: AgentChannel
) -> list[str]:
    """Warnings about images and ports that may keep these specs from starting.

    Registries and nodes are asked only about the images and ports that the services do not have now."""
    outside = [use for use in images_added_by_specs(snapshot, specs) if not use.in_swarm]
    asked = await asyncio.gather(
        _taken_port(snapshot, specs, channel), *(_unavailable(snapshot, use, resolve) for use in outside)
    )
    return list(dict.fromkeys(filter(None, (*_without_holders(snapshot, specs), *asked))))


def _without_holders(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    for use in (use for spec in specs for use in images_of_task(spec.task, "")):
        if use.in_swarm and not catalog.nodes_that_can_send_image(snapshot, use.digest):
            yield f"tasks may not start, because no ready node keeps the image {use.image}; bring its holder back"


async def _unavailable(snapshot: Snapshot, use: ImageUse, resolve: Resolve) -> str:
    registry = default_registry(snapshot)
    auth = own_auth(snapshot, use.service_id, LoginSpec(), registry_of(use.image, registry))
    try:
        await ask_registry(pin_to_digest(use.image, use.digest), lambda image: resolve(image, auth), registry)
    except SwarmError as error:
        return f"tasks start only if a node still has the image {use.image}: {error}"
    return ""


async def _taken_port(snapshot: Snapshot, specs: Sequence[ServiceSpec], channel: AgentChannel) -> str:
    used = {key for service in snapshot.services for key in port_keys(service.spec.ports)}
    ports = [port for spec in specs for port in without_ports(spec.ports, used)]
    try:
        await check_ports_free(snapshot, ports, channel)
    except InUse as error:
        return str(error)
    return ""
