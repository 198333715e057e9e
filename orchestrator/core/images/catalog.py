"""Looks up the swarm's own images, which are stored on nodes instead of in a registry. Pure.

An image has one *variant* for each platform. A *holder* is a node that keeps a variant for the swarm.

The id of an `Image` is the digest that services pin: the image id if it has one platform, else the digest of its index.

There is one `Image` for each digest, not for each name, so an image that a revision pins outlives its tag.

A *revision* is one version of a service's spec, and a *release* is one deployment of a stack. To *publish* an image is to
store it in the swarm under a name.
"""

from collections.abc import Set
from difflib import get_close_matches
from typing import cast

from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import ImageReference, repository_of, split_reference, swarm_name
from swarm.v1.types_pb2 import NODE_STATE_READY, Image, ImageVariant, Node, Service, ServiceRevision

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import ImageTable


def table(snapshot: Snapshot) -> ImageTable:
    return cast(ImageTable, snapshot.table(kinds.IMAGE))


def default_registry(snapshot: Snapshot) -> str:
    """The registry that is used if an image name includes none. Empty means Docker Hub."""
    return snapshot.cluster.spec.default_registry if snapshot.cluster else ""


def can_publish_names(snapshot: Snapshot) -> bool:
    """Whether names without a registry can mean the swarm's own images. A default registry rules that out."""
    cluster = snapshot.cluster
    return cluster is not None and not cluster.spec.default_registry


def by_name(snapshot: Snapshot, reference: str) -> Image | None:
    """The image that was published as NAME[:TAG]. Raises InvalidArgument if the reference is malformed."""
    return table(snapshot).by_name(swarm_name(reference))


def published_names(snapshot: Snapshot) -> list[ImageReference]:
    return [split_reference(each.name) for image in table(snapshot) for each in image.names]


def similar_name(snapshot: Snapshot, reference: str) -> str:
    """The published name that a mistyped NAME[:TAG] most likely means. Empty if none is close."""
    wanted = split_reference(swarm_name(reference))
    tags: dict[str, list[str]] = {}
    for name in published_names(snapshot):
        tags.setdefault(name.path, []).append(name.tag)
    # Tags are compared separately, because a common `:latest` makes all short names look alike.
    if near := get_close_matches(wanted.path, tags, 1, 0.75):
        return f"{near[0]}:{get_close_matches(wanted.tag, tags[near[0]], 1, 0)[0]}"
    return ""


def by_digest(snapshot: Snapshot, digest: str) -> Image | None:
    """The image with this digest, or else one with a variant that has this image id."""
    images = table(snapshot)
    return images.get(digest) or next(iter(images.with_platform_image_id(digest)), None)


def by_digest_in_repository(snapshot: Snapshot, reference: str, digest: str) -> Image | None:
    """The image with this digest or image id, but only if it belongs to the repository of `reference`.

    The image must have a name in that repository, or a revision or release must use it under such a name. Lookups for
    a team use this function, so that its members cannot get an image of another repository just by knowing its digest."""
    images, repository = table(snapshot), repository_of(reference)
    for image in filter(None, (images.get(digest), *images.with_platform_image_id(digest))):
        if any(repository_of(name) == repository for name in published_and_referenced_names(snapshot, image)):
            return image
    return None


def index_document(snapshot: Snapshot, digest: str) -> bytes:
    """The JSON of the multi-platform index with this digest. Empty if there is none."""
    image = table(snapshot).get(digest)
    return b"" if image is None else image.index


def nodes_that_can_send_image(snapshot: Snapshot, digest: str) -> list[Node]:
    """The nodes that can send the image with this id now. For an index: the nodes with any of its variants."""
    found = {
        node.id: node for variant in _variants_with_digest(snapshot, digest) for node in live_holders(snapshot, variant)
    }
    return list(found.values())


def is_chosen_holder(snapshot: Snapshot, node_id: str, digest: str) -> bool:
    """Whether the node was chosen to keep the image with this id or digest."""
    return any(
        holder.node_id == node_id for variant in _variants_with_digest(snapshot, digest) for holder in variant.holders
    )


def live_holders(snapshot: Snapshot, variant: ImageVariant) -> list[Node]:
    """The ready nodes that have confirmed that they store this variant."""
    nodes = (snapshot.nodes.get(holder.node_id) for holder in variant.holders if holder.confirmed)
    return [node for node in nodes if node is not None and can_send_images(node)]


def can_send_images(node: Node) -> bool:
    return node.status.state == NODE_STATE_READY


def digests_of(image: Image) -> set[str]:
    """The digests by which a service can pin the image, or one of its variants."""
    return {image.id, *(variant.image_id for variant in image.variants)}


def revisions_of(snapshot: Snapshot, image: Image) -> list[ServiceRevision]:
    """The revisions that use the image."""
    return [revision for digest in sorted(digests_of(image)) for revision in snapshot.revisions.with_image(digest)]


def is_used(snapshot: Snapshot, image: Image) -> bool:
    """Whether a service's revision or a stack's release uses the image."""
    return bool(revisions_of(snapshot, image)) or any(map(snapshot.releases.with_image, digests_of(image)))


def used_images_built_on(snapshot: Snapshot, base: Image) -> list[Image]:
    """The images that were built from `base` and that a revision or release uses. Rebuilding them needs `base`.

    Empty if `base` has no name, because builds find a base image by its name."""
    return [image for image in table(snapshot).built_from(base.id) if image.used] if base.names else []


def services_with_revision_using(snapshot: Snapshot, image: Image) -> list[Service]:
    """The services that run the image or can roll back to it, sorted by name."""
    found = map(snapshot.services.get, {revision.service_id for revision in revisions_of(snapshot, image)})
    return sorted((each for each in found if each is not None and not each.removing), key=lambda each: each.spec.name)


def services_using_name(snapshot: Snapshot, name: str) -> list[Service]:
    """The services whose image has the name NAME:TAG."""
    return [
        service
        for service in snapshot.services
        if not service.removing and split_reference(service.spec.task.container.image).swarm_name == name
    ]


def service_uses_image(snapshot: Snapshot, service: Service, image: Image) -> bool:
    """Whether the service's current spec or its canary uses the image."""
    used = (each.image_digest for spec in snapshot.specs_of(service) for each in image_users(spec.task))
    return not digests_of(image).isdisjoint(used)


def is_only_for_rollbacks(snapshot: Snapshot, image: Image) -> bool:
    """Whether services or stacks can roll back to the image, but neither their specs nor their tasks use it now."""
    services, revisions = (
        services_with_revision_using(snapshot, image),
        {each.id for each in revisions_of(snapshot, image)},
    )
    is_released = any(map(snapshot.releases.with_image, digests_of(image)))
    if not (services or is_released) or any(service_uses_image(snapshot, each, image) for each in services):
        return False
    tasks = (task for each in services for task in snapshot.tasks.of_service(each.id))
    return not any(is_live(task) and task.revision_id in revisions for task in tasks)


def name_used_by_revision_or_release(snapshot: Snapshot, image: Image) -> str:
    """The name under which a revision or a release uses the image. Empty if none does."""
    references = map(split_reference, _names_in_revisions_and_releases(snapshot, image))
    return min((each.swarm_name or each.tagged for each in references), default="")


def images_losing_last_copy_without(snapshot: Snapshot, node_ids: Set[str]) -> list[tuple[str, str]]:
    """The name and the id of each image that would lose the last copy of a platform without these nodes.

    Images that deployments have built and no longer use (`Image.expendable`) are left out."""
    found = set()
    for image in (
        each for node_id in node_ids for each in table(snapshot).stored_on_node(node_id) if not each.expendable
    ):
        holders = ({each.node_id for each in variant.holders if each.confirmed} for variant in image.variants)
        name = name_used_by_revision_or_release(snapshot, image) or min((each.name for each in image.names), default="")
        if name and any(ids and ids <= node_ids for ids in holders):
            found.add((name, image.id))
    return sorted(found)


def published_and_referenced_names(snapshot: Snapshot, image: Image) -> list[str]:
    """The image's own names, and the names under which revisions and releases use it."""
    return [*(each.name for each in image.names), *_names_in_revisions_and_releases(snapshot, image)]


def _names_in_revisions_and_releases(snapshot: Snapshot, image: Image) -> list[str]:
    containers = (each for revision in revisions_of(snapshot, image) for each in image_users(revision.spec.task))
    references = [each.image for each in containers if each.image_in_swarm and each.image_digest in digests_of(image)]
    for digest in digests_of(image):
        released = (each for release in snapshot.releases.with_image(digest) for each in release.images)
        references += [each.name for each in released if each.in_swarm and each.digest == digest]
    return references


def _variants_with_digest(snapshot: Snapshot, digest: str) -> list[ImageVariant]:
    images = table(snapshot)
    if (image := images.get(digest)) is not None and image.index:
        return list(image.variants)
    return [
        each for image in images.with_platform_image_id(digest) for each in image.variants if each.image_id == digest
    ]
