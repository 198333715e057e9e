"""Decides what changes when one of the swarm's own images gets a name (is *published*), or loses one. Pure.

The swarm's *own* images are stored on its nodes instead of in a registry.
An image has one *variant* for each platform. A *holder* is a node that keeps a variant for the swarm.
"""

import json
from collections.abc import Collection, Sequence

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, NotFound, ResourceExhausted
from swarm.basics.names import some_of
from swarm.images.documents import CONFIG, INDEX, digest_of
from swarm.specs.images.platforms import show_platform
from swarm.specs.images.references import parse_image_reference, swarm_name
from swarm.v1.types_pb2 import Image, ImageHolder, ImageVariant, LastBuild

from orchestrator.core.images import catalog, garbage
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of

MAX_IMAGES = 10_000
MAX_NAMES = 1_000  # of one image
MAX_VARIANTS = 16  # of one image


def validate_and_normalize_names(snapshot: Snapshot, references: Sequence[str]) -> list[str]:
    """The references as NAME:TAG, without duplicates.

    Raises InvalidArgument if one is malformed or has a registry or a digest. Raises FailedPrecondition if the swarm has a
    default registry."""
    if references and not catalog.can_publish_names(snapshot):
        raise FailedPrecondition(
            "this swarm has a default registry, so it does not store images itself; push the image to that registry"
        )
    for reference in references:
        if not swarm_name(reference) or parse_image_reference(reference).digest:
            raise InvalidArgument(
                f'"{reference}" cannot name an image of the swarm; write NAME or NAME:TAG, without a registry or digest'
            )
    return list(dict.fromkeys(map(swarm_name, references)))


def image_from_variants(variants: Sequence[ImageVariant]) -> Image:
    """Builds an `Image` without names from one variant for each platform.

    The same variants always give the same digest. Raises InvalidArgument if two variants have the same platform."""
    by_platform = {show_platform(variant.platform): variant for variant in variants}
    if len(by_platform) < len(variants):
        platforms = ", ".join(show_platform(variant.platform) for variant in variants)
        raise InvalidArgument(f"an image can have each platform only once, but the given images are for {platforms}")
    ordered = [by_platform[platform] for platform in sorted(by_platform)]
    if len(ordered) == 1:
        return Image(id=ordered[0].image_id, variants=ordered)
    entries = [
        {
            "mediaType": CONFIG,
            "digest": variant.image_id,
            "platform": {"architecture": variant.platform.architecture, "os": variant.platform.os},
        }
        for variant in ordered
    ]
    index = json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).encode()
    return Image(id=digest_of(index), index=index, variants=ordered)


def digests_of_images_containing(snapshot: Snapshot, image_ids: Collection[str]) -> list[str]:
    """The digests of the swarm's images that contain one of these image ids. A build stores them as `Image.bases`."""
    return sorted({image.id for id_ in image_ids for image in catalog.table(snapshot).with_platform_image_id(id_)})


def publish(
    snapshot: Snapshot, offered: Image, names: Collection[str], now: float, build: LastBuild | None = None
) -> list[Change]:
    """The changes that store the image `offered`, and move the `names` to it from other images.

    `offered` comes from `image_from_variants`, and its holders must already have it. The first change writes this image.
    Raises ResourceExhausted if the swarm would have too many images, or the image too many names."""
    images = catalog.table(snapshot)
    stored = images.get(offered.id)
    if stored is None and len(images) >= MAX_IMAGES:
        raise ResourceExhausted(
            f"the swarm has {MAX_IMAGES} images, which is the limit; remove unused ones with `swarmctl image rm`"
        )
    image = _without_names(stored or offered, names)
    image.expendable = False
    if offered.bases:
        image.bases[:] = offered.bases
    for name in names:
        image.names.add(name=name, published_at=timestamp(now), last_build=build)
    image = _without_names(image, garbage.deployed_names_to_remove(snapshot, image) - set(names))
    if len(image.names) > MAX_NAMES:
        raise ResourceExhausted(f"an image has at most {MAX_NAMES} names; remove some with `swarmctl image rm`")
    for variant, source in zip(image.variants, offered.variants, strict=True):
        # The sources go first, because surplus holders are dropped from the end.
        fresh = [ImageHolder(node_id=each.node_id, since=timestamp(now), confirmed=True) for each in source.holders]
        others = [each for each in variant.holders if all(each.node_id != one.node_id for one in fresh)]
        variant.CopyFrom(source)
        del variant.holders[:]
        variant.holders.extend([*fresh, *others])
    earlier = {each.id: each for name in names for each in images.named(name) if each.id != image.id}
    return [
        Create(image) if stored is None else Update(image),
        *(Update(_without_names(each, names)) for each in earlier.values()),
    ]


def publish_build(snapshot: Snapshot, offered: Image, names: Sequence[str], inputs: str, now: float) -> list[Change]:
    """The changes that publish a built image under the `names`.

    If another node built the first name's current image from the same `inputs`, and a node can still send that image, it gets
    the names instead of `offered`. Each node has its own build cache, so the same inputs give another image id there. A deploy
    through another node would therefore restart all services if the names moved."""
    if not inputs or not names:
        return publish(snapshot, offered, names, now)
    build = LastBuild(inputs=inputs, node_id=offered.variants[0].holders[0].node_id, image_id=offered.id)
    current = catalog.table(snapshot).by_name(names[0])
    if (
        current is not None
        and current.id != offered.id
        and not offered.index
        and catalog.nodes_that_can_send_image(snapshot, current.id)
    ):
        last = next(each.last_build for each in current.names if each.name == names[0])
        is_rebuilt = last.node_id == build.node_id and last.image_id != build.image_id  # as after `--no-cache`
        if last.inputs == inputs and not is_rebuilt:
            offered = Image(id=current.id, variants=current.variants, bases=offered.bases)
            del offered.variants[0].holders[:]  # it has no new ones
    return publish(snapshot, offered, names, now, build)


def hidden_docker_hub_image_warnings(snapshot: Snapshot, names: Collection[str]) -> list[str]:
    """A warning for each new name that hides a Docker Hub image which services use."""
    warnings = []
    for name in names:
        containers = {
            service.spec.name: service.spec.task.container for service in catalog.services_using_name(snapshot, name)
        }
        outside = sorted(user for user, each in containers.items() if each.image_digest and not each.image_in_swarm)
        if outside and catalog.by_name(snapshot, name) is None:
            warnings.append(
                f"{name} now means the swarm's own image instead of Docker Hub's, so the next update of {some_of(outside)} "
                f"will use it; to go back to Docker Hub's image, run `swarmctl image rm {name}`"
            )
    return warnings


def unpinned_service_warnings(snapshot: Snapshot, names: Collection[str]) -> list[str]:
    """Warns of services that use the names without a digest. Nodes do not fetch the swarm's image for them."""
    warnings = []
    for name in names:
        specs = (service.spec for service in catalog.services_using_name(snapshot, name))
        if users := sorted(spec.name for spec in specs if not spec.task.container.image_digest):
            noun, example = ("services", "SERVICE") if len(users) > 1 else ("service", users[0])
            warnings.append(
                f"{name} is used without a digest by the {noun} {some_of(users)}, so other nodes do not "
                f"get it until you run `swarmctl service update --image {name} {example}`"
            )
    return warnings


def find_image(snapshot: Snapshot, reference: str) -> Image:
    """The swarm's image with this name. Raises NotFound, InvalidArgument."""
    image = catalog.by_name(snapshot, reference)
    if image is None:
        raise NotFound(f'the swarm has no image "{reference}"; `swarmctl image ls --swarm` lists its images')
    return image


def unpublish(snapshot: Snapshot, reference: str, *, force: bool) -> list[Change]:
    """The change that removes a name from its image.

    Raises NotFound if no image has the name. Without `force`, raises InUse if services use the swarm's image by that name."""
    image, name = find_image(snapshot, reference), swarm_name(reference)
    users = sorted(
        each.spec.name
        for each in catalog.services_using_name(snapshot, name)
        if each.spec.task.container.image_in_swarm
    )
    if users and not force:
        noun, pronoun = ("services", "them") if len(users) > 1 else ("service", "it")
        raise InUse(
            f'image "{name}" is used by the {noun} {some_of(users)}; remove or update '
            f"{pronoun} first, or use --force to remove only the name"
        )
    return [Update(_without_names(image, [name]))]


def _without_names(image: Image, names: Collection[str]) -> Image:
    changed = copy_of(image)
    del changed.names[:]
    changed.names.extend(each for each in image.names if each.name not in names)
    return changed
