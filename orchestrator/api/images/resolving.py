"""Finds out whether a service's image is one of the swarm's own. It asks no registry.

A name means the image that got it last: by being published, or on the host of a manager, as with `docker build`. The latter is
published when a service uses it.

Publishing at each `docker build` would miss the images that were built before `swarm init` or without a quorum, and would
let every local experiment hide a name of Docker Hub. Workers are never asked, because root on a worker must not decide what
other nodes run. Hosts report the age of a name, so their clocks need not agree.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from swarm.basics.clock import seconds_of
from swarm.specs.images.references import swarm_name
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.teams_pb2 import ImageRights
from swarm.v1.types_pb2 import Image

from orchestrator.api.images.on_nodes import newest_named, nodes_that_can_run
from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.core.images import catalog, publishing
from orchestrator.core.store import Snapshot


@dataclass(frozen=True)
class OwnImage:
    image: Image
    digest: str  # of the image, or of one of its variants
    publish_as: Sequence[str] | None = None  # its names, if the reference means it only on a manager's host so far
    warnings: Sequence[str] = ()

    @property
    def resolved(self) -> ResolveImageResponse:
        variants = [each for each in self.image.variants if self.digest in (self.image.id, each.image_id)]
        return ResolveImageResponse(digest=self.digest, platforms=[each.platform for each in variants])


async def find_own(
    snapshot: Snapshot, reference: str, digest: str, channel: AgentChannel, now: float, *, for_team: bool = False
) -> OwnImage | None:
    """Finds the swarm's own image for a reference.

    `digest` is empty unless the caller has chosen one. `now` is the wall-clock time. Raises InvalidArgument."""
    name = swarm_name(reference)
    found = await _by_name(snapshot, name, channel, now) if name else None
    if not digest or (found is not None and found.digest == digest):
        return found
    image = (
        catalog.by_digest_in_repository(snapshot, reference, digest)
        if for_team
        else catalog.by_digest(snapshot, digest)
    )
    return None if image is None else OwnImage(image, digest)


async def _by_name(snapshot: Snapshot, name: str, channel: AgentChannel, now: float) -> OwnImage | None:
    variant, ago, silent = await newest_named(snapshot, name, channel)
    warnings = [f"a newer {name} on a manager's host would be missed: {problem}" for problem in silent]
    if (image := catalog.by_name(snapshot, name)) is not None:
        published_at = next(seconds_of(each.published_at) for each in image.names if each.name == name)
        is_part = variant is not None and image.index and variant.image_id in catalog.digests_of(image)
        if variant is None or now - ago <= published_at or is_part:
            if not all(catalog.live_holders(snapshot, each) for each in image.variants):
                warnings.append(
                    f"no ready node keeps the image {name}; bring its holder back, or build or push it again"
                )
            return OwnImage(image, image.id, warnings=warnings)
    if variant is None:
        return None
    warnings += publishing.hidden_docker_hub_image_warnings(snapshot, [name])
    return OwnImage(publishing.image_from_variants([variant]), variant.image_id, [name], warnings)


@dataclass(frozen=True)
class HostImages:
    """What the hosts offer if a registry does not deliver an image. Images that must be published are added to `found`."""

    snapshot: Snapshot
    channel: AgentChannel
    found: list[OwnImage]
    rights: ImageRights | None = None  # if the caller is a member

    async def substitute(self, reference: str, *, refused: bool) -> ResolveImageResponse | None:
        """An image on a manager's host. It gets no name in the swarm, so the registry decides again when it is back.

        If the registry `refused` access, an image that was pulled with other credentials does not count."""
        if not catalog.can_publish_names(self.snapshot):
            return None
        variant, _, _ = await newest_named(
            self.snapshot, reference, self.channel, pulled=not refused, rights=self.rights
        )
        if variant is None:
            return None
        self.found.append(own := OwnImage(publishing.image_from_variants([variant]), variant.image_id, publish_as=()))
        return own.resolved

    async def able_to_run(self, reference: str, *, refused: bool) -> list[str]:
        return await nodes_that_can_run(self.snapshot, reference, self.channel, by_pull=refused, rights=self.rights)
