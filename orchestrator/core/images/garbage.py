"""Limits how many unused images and names deployments leave behind in the swarm's own image store. Pure.

An image is *expendable* if all its names came from deployments, no service or stack uses it or can roll back to it, and no
image in use was built from it. If there are too many expendable images, or some are too old, `holders` removes the names of
the oldest ones. An image that stays the same over many deployments gets a name from each. If it has too many such names,
`publishing` removes the oldest ones when it adds the next.

A swarm that was upgraded from a release without these limits delays its first clean-up. Meanwhile, higher limits apply.
They are half of what the store allows, so that deployments keep working however long the delay lasts.
"""

import math
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules.feature_levels import delays_cleanup
from swarm.v1.types_pb2 import Image

from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot

KEPT_EXPENDABLE, EXPENDABLE_AGE = 50, 7 * 86400.0  # images, and seconds
KEPT_NAMES = 100  # of the names that deployments gave one image
# The limits while the clean-up is delayed.
MOST_EXPENDABLE, MOST_NAMES = 5_000, 500  # half of `publishing.MAX_IMAGES` and of `publishing.MAX_NAMES`


class Garbage(NamedTuple):
    images: list[Image]  # the oldest first
    names: list[str]  # of the images that stay, as NAME:TAG


def garbage_beyond_limits(snapshot: Snapshot, now: float) -> Garbage:
    """The images and names that exceed the limits at the wall-clock time `now`, even if the clean-up is delayed."""
    images = _expendable_images_over_limits(snapshot, KEPT_EXPENDABLE, EXPENDABLE_AGE, now)
    going = {image.id for image in images}
    staying = (image for image in catalog.table(snapshot) if image.id not in going)
    return Garbage(
        images, sorted(name for image in staying for name in _deployed_names_over_limit(snapshot, image, KEPT_NAMES))
    )


def expired_images(snapshot: Snapshot, now: float) -> list[Image]:
    """The expendable images that exceed the limit on their number or age at the wall-clock time `now`, the oldest first."""
    if delays_cleanup(snapshot.cluster):
        return _expendable_images_over_limits(snapshot, MOST_EXPENDABLE, math.inf, now)
    return _expendable_images_over_limits(snapshot, KEPT_EXPENDABLE, EXPENDABLE_AGE, now)


def expires_at(snapshot: Snapshot, image: Image) -> float | None:
    """When an expendable image becomes too old to keep. None while the swarm delays its clean-up."""
    return None if delays_cleanup(snapshot.cluster) else _expendable_since(image) + EXPENDABLE_AGE


def deployed_names_to_remove(snapshot: Snapshot, image: Image) -> set[str]:
    """The names that deployments gave the image, except the newest ones (up to the limit) and those that a service uses."""
    return _deployed_names_over_limit(snapshot, image, MOST_NAMES if delays_cleanup(snapshot.cluster) else KEPT_NAMES)


def _expendable_images_over_limits(snapshot: Snapshot, kept: int, age: float, now: float) -> list[Image]:
    images = sorted(catalog.table(snapshot).expendable(), key=lambda image: (_expendable_since(image), image.id))
    surplus = len(images) - kept
    return [image for place, image in enumerate(images) if place < surplus or _expendable_since(image) + age <= now]


def _expendable_since(image: Image) -> float:
    """When the image became expendable, which is usually its last change."""
    return seconds_of(image.meta.updated_at)


def _deployed_names_over_limit(snapshot: Snapshot, image: Image, kept: int) -> set[str]:
    """The names that deployments gave the image, except the newest `kept` ones and those that a service uses."""
    deployed = [each.name for each in image.names if each.HasField("last_build")]
    return {name for name in deployed[:-kept] if not catalog.services_using_name(snapshot, name)}
