"""Chooses unused images, and makes sure that none is removed while it is needed.

Images are pruned by `swarmctl image prune`, and by the node itself (`agent.node.cleanup`). Two rules protect images:

* Images that containers use are never chosen (`unneeded`).
* Pruning and other image operations exclude each other (`PruneLock`). Other operations are pulls, loads, saves, pushes,
  the export of a build, and the time between fetching an image for a container and mounting it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager

from swarm.basics.errors import InUse

from agent.images.storage.layers import KEPT, ImageRecord

WAIT = 30.0  # seconds that pruning waits for other image operations
KEPT_SUPERSEDED = 10  # users can still go back to these by their ids
KEPT_FOR_ROLLBACKS = 10  # of each repository that a task uses; a service keeps as many revisions
KEPT_UNUSED, UNUSED_AGE = 50, 7 * 86400.0  # the number of the others, and seconds since their last use
KEPT_TAGS = 100  # that deployments gave one image


def unneeded(
    records: Collection[ImageRecord], used: Collection[str], parents: Mapping[str, str], *, every: bool
) -> list[ImageRecord]:
    """Returns the images without a tag, or with `every` all images, except those whose id is in `used`.

    An image has no tag if a newer image took its name, if it is a step of a build, or if it was pulled by digest.

    The build steps of an image that stays are kept too. They share its layers, so they take no extra space, and they
    speed up the next build. `parents` maps each layer to the layer below it.
    """
    chosen = [record for record in records if record.id not in used and (every or not any(map(_is_tag, record.names)))]
    chosen_ids = {record.id for record in chosen}
    beneath: set[str] = set()
    for record in records:
        if record.id not in chosen_ids:
            layer = record.layer
            while layer and layer not in beneath:
                beneath.add(layer)
                layer = parents.get(layer, "")
    return [record for record in chosen if record.names or record.layer not in beneath]


def nameless(records: Collection[ImageRecord], parents: Mapping[str, str]) -> list[ImageRecord]:
    """Returns the images without a name on which no other image is built."""
    found = sorted((record for record in records if not record.names), key=lambda record: record.created_at)
    newest = {record.layer: record for record in found}  # steps that change no files share their layer
    beneath: set[str] = {record.layer for record in records if record.names}
    for record in records:
        layer = parents.get(record.layer, "")
        while layer and layer not in beneath:
            beneath.add(layer)
            layer = parents.get(layer, "")
    return [record for layer, record in newest.items() if layer not in beneath]


def replaceable(
    records: Collection[ImageRecord],
    used: Collection[str],
    parents: Mapping[str, str],
    last_used: Callable[[ImageRecord], float],
    deployed_names: Callable[[ImageRecord], Collection[str]] = lambda _: (),
) -> list[ImageRecord]:
    """Returns the unused images that can be removed automatically, least recently used first.

    It leaves out images with a tag, because a user has pulled, built or named them. Tags from deployments do not count,
    because those pass their images on to the swarm or a registry.
    """
    tags = {record: set(filter(_is_tag, record.names)) for record in records if record.id not in used}
    named = {record.id for record, own in tags.items() if own and own.difference(deployed_names(record))}
    return sorted(unneeded(records, {*used, *named}, parents, every=True), key=last_used)


def surplus(
    unused: Sequence[ImageRecord],
    of_tasks: Collection[ImageRecord],
    last_used: Callable[[ImageRecord], float],
    now: float,
) -> list[ImageRecord]:
    """Returns those of the `replaceable` images that exceed the limits in number and age.

    The images of tasks stay, also of exited ones. So do the latest other ones of their repositories."""
    room = dict.fromkeys((each for record in of_tasks for each in record.repositories), KEPT_FOR_ROLLBACKS)
    others = []
    for record in reversed(unused):
        if record in of_tasks:
            continue
        if repository := next(filter(room.get, record.repositories), ""):
            room[repository] -= 1
        else:
            others.append(record)
    return [each for place, each in enumerate(others) if place >= KEPT_UNUSED or now - last_used(each) > UNUSED_AGE]


def surplus_tags(record: ImageRecord, deployed: Collection[str]) -> list[str]:
    """An image that does not change gets a tag from each deployment. The newest names come first."""
    return [name for name in record.names if name in deployed][KEPT_TAGS:]


def superseded(
    records: Collection[ImageRecord], used: Collection[str], superseded_at: Callable[[ImageRecord], float]
) -> list[ImageRecord]:
    """Returns the unused images that lost their last name to a newer build, except the latest KEPT_SUPERSEDED."""
    found = [record for record in records if not record.names and record.id not in used and superseded_at(record)]
    return sorted(found, key=superseded_at)[:-KEPT_SUPERSEDED]


def _is_tag(name: str) -> bool:
    return "@" not in name and not name.startswith(KEPT)


class PruneLock:
    """A lock between pruning and other image operations. The others can run concurrently, but not during pruning."""

    def __init__(self) -> None:
        self._operations = 0
        self._idle = asyncio.Event()  # set while no other operation runs
        self._idle.set()
        self._not_pruning = asyncio.Event()  # set while no pruning runs
        self._not_pruning.set()
        self._pruning = asyncio.Lock()

    @asynccontextmanager
    async def shared(self) -> AsyncIterator[None]:
        """Surrounds an operation that needs images. Waits until pruning has finished. May be nested."""
        while not self._not_pruning.is_set():
            await self._not_pruning.wait()
        self._operations += 1
        self._idle.clear()
        try:
            yield
        finally:
            self._operations -= 1
            if not self._operations:
                self._idle.set()

    @asynccontextmanager
    async def exclusive(self, wait: float = WAIT) -> AsyncIterator[None]:
        """Surrounds pruning. Waits until no other operation runs. Raises InUse after `wait` seconds."""
        async with self._pruning:
            try:
                async with asyncio.timeout(wait):
                    while self._operations:
                        await self._idle.wait()
            except TimeoutError:
                raise InUse(
                    "images are being pulled, built or pushed on this host, so no more can be removed now; try again later"
                ) from None
            self._not_pruning.clear()
            try:
                yield
            finally:
                self._not_pruning.set()
