"""Decides which images are removed together with a temporary stack: a clone, or a stack with `--expires`. Pure.

These are the images that the stack's deployments have built. The stack records their names, and also their digests,
because the next build takes over the name. An image stays if it has another name, or if anything else in the swarm uses it.
The *catalog* lists the images that the swarm stores itself, without a registry.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

from swarm.basics.errors import InUse, NotFound
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import split_reference, swarm_name
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.node_pb2 import ImageInfo
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.images import catalog
from orchestrator.core.images.publishing import unpublish
from orchestrator.core.store import Change, Remove, Snapshot, kinds

MAX_DIGESTS = 500  # of one stack; the clean-ups of the nodes take older images


def record_built_images(
    snapshot: Snapshot, stack: stacks.Stack, specs: Iterable[ServiceSpec], built: Collection[str]
) -> None:
    """Records in `stack` the names and digests of the images that a deployment has built.

    `built` has the names of the images that the client has built. Only those whose tag is the stack's name are recorded,
    because other stacks may share the rest."""
    used = (each for spec in specs for each in image_users(spec.task) if each.image in built)
    for container in used:
        if split_reference(container.image).tag != stack.spec.name:
            continue
        image = catalog.table(snapshot).get(container.image_digest)
        digests = {container.image_digest} if image is None else catalog.digests_of(image)
        stack.images[:] = sorted({*stack.images, container.image})
        stack.image_digests.extend(sorted(digests - {"", *stack.image_digests}))
    del stack.image_digests[:-MAX_DIGESTS]


def next_image_removals(snapshot: Snapshot, stack: stacks.Stack) -> list[Change]:
    """Returns the changes for the next step in removing the stack's images from the catalog, or none if all are done.

    An image must be removed from the catalog before the nodes remove it, or they would fetch it again."""
    for name in filter(swarm_name, stack.images):
        with suppress(InUse, NotFound):
            return unpublish(snapshot, name, force=False)
    images = filter(None, map(catalog.table(snapshot).get, stack.image_digests))
    return [Remove(kinds.IMAGE, each.id) for each in images if not (each.names or catalog.is_used(snapshot, each))]


def images_to_remove_from_node(snapshot: Snapshot, stack: stacks.Stack, stored: Iterable[ImageInfo]) -> Iterator[str]:
    """Yields the image names and ids that a node must remove once the stack has no services.

    `stored` has the node's images."""
    running = (spec for service in snapshot.services for spec in snapshot.specs_of(service))
    specs = (*running, *(spec for release in snapshot.releases for spec in release.contents.services))
    containers = [each for spec in specs for each in image_users(spec.task)]
    own = {_normalized_image_name(snapshot, name) for name in stack.images} - {
        _normalized_image_name(snapshot, each.image) for each in containers
    }
    used = {each.image_digest for each in containers}
    for image in stored:
        tags = [name for name in image.names if "@" not in name]
        pinned = [name for name in image.names if "@" in name]
        digests = {image.id, image.digest, *(split_reference(name).digest for name in pinned)} - {""}
        own_tags = [name for name in tags if _normalized_image_name(snapshot, name) in own]
        is_own = bool(own_tags) or not digests.isdisjoint(stack.image_digests)
        is_needed = any(digest in used or catalog.by_digest(snapshot, digest) for digest in digests)
        if own_tags != tags:
            yield from own_tags  # the other tags keep the image
        elif is_own and not is_needed:
            yield from [*own_tags, *pinned] or [image.id]


def _normalized_image_name(snapshot: Snapshot, reference: str) -> str:
    """NAME:TAG in the normal form, because a node adds the registry to the names that it stores."""
    return split_reference(reference).normalized(catalog.default_registry(snapshot)).without_digest
