"""Keeps the swarm's own images for which the managers chose this node: protects them, fetches them, and reports.

It reports a copy only if it has arrived and is not confirmed yet, or if it is confirmed and gone.
It also protects the images that `failover` fetches.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.errors import SwarmError
from swarm.basics.names import UNNAMED_IMAGE
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff
from swarm.concurrency.timers import about
from swarm.v1 import types_pb2 as types

from agent.images.failover import FailoverFetcher
from agent.images.interface import ImageStore

log = logging.getLogger(__name__)

CHECK_INTERVAL = 5.0  # seconds between two checks whether the store has changed
_BACKOFF = Backoff(first=1.0, maximum=60.0)


class _Duty(NamedTuple):
    image: types.Image
    variant: types.ImageVariant
    holder: types.ImageHolder

    @property
    def name(self) -> str:
        return self.image.names[0].name if self.image.names else UNNAMED_IMAGE

    @property
    def unused_builds(self) -> list[float]:
        """When deployments published the image, unless the swarm has used it since. Another node may have built it."""
        if (
            self.image.used
            or self.image.expendable
            or not all(each.HasField("last_build") for each in self.image.names)
        ):
            return []
        return [seconds_of(each.published_at) for each in self.image.names]


class ImageKeeper:
    """Keeps the swarm's images that the managers assign to this node.

    `assigned` returns the images in the node's mirror. `report` is called when `reports` has changed."""

    def __init__(
        self,
        images: ImageStore,
        node_id: str,
        assigned: Callable[[], Sequence[types.Image]],
        report: Callable[[], None],
        rng: random.Random,
        *,
        failover: FailoverFetcher,
    ) -> None:
        self.failover = failover
        self.reports: list[types.ImageReport] = []
        self._images = images
        self._node_id = node_id
        self._assigned = assigned
        self._report = report
        self._rng = rng
        self._missing: dict[str, str] = {}  # image id → name
        self._for_failover: set[str] = set()  # the ids of stored images
        self._handled: list[_Duty] | None = None  # of the last check, unless it failed
        self._changed, self._checked = Pulse(), Pulse()

    def assigned(self) -> None:
        """Looks for new duties after the mirror has changed. Most changes concern only tasks."""
        if list(self._duties()) != self._handled or self.failover.has_changed():
            self.changed()

    def removed(self, image_id: str) -> None:
        """Notes that an image has left the store, so that it returns if this node must hold it."""
        if image_id in self._for_failover or any(duty.variant.image_id == image_id for duty in self._duties()):
            self.changed()

    def changed(self) -> None:
        """Starts the next check at once."""
        self._changed.beat()

    def only_here(self) -> list[str]:
        """The images that services use and that no other holder has confirmed, as NAME or id."""
        return sorted(
            duty.name if duty.image.names else duty.image.id[7:19]
            for duty in self._duties()
            if duty.image.used and [each for each in duty.variant.holders if each.confirmed] == [duty.holder]
        )

    async def run(self, until_assigned: Callable[[], Awaitable[object]]) -> None:
        """Keeps the assigned images on this node until it is cancelled.

        Until a manager has sent assignments, the store protects what it protected before."""
        await until_assigned()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._fetch_missing())
            group.create_task(self.failover.run(self.changed))
            while True:
                upcoming, duties = self._changed.upcoming, list(self._duties())
                self._handled = duties
                try:
                    stamp = self._images.stamp()
                    await self._check(duties)
                    while not await _is_set(upcoming, self._timeout(duties)):
                        if self._images.stamp() != stamp:
                            break
                except SwarmError as error:
                    raise_if_cancelled()
                    self._handled = None
                    log.warning("cannot check the images that this node keeps for the swarm: %s", error)
                    await _is_set(upcoming, self._timeout(duties))

    def _timeout(self, duties: Sequence[_Duty]) -> float | None:
        return about(CHECK_INTERVAL) if duties or self.failover.is_needed() else None

    def _duties(self) -> Iterator[_Duty]:
        for image in self._assigned():
            for variant in image.variants:
                yield from (_Duty(image, variant, each) for each in variant.holders if each.node_id == self._node_id)

    async def _check(self, duties: Sequence[_Duty]) -> None:
        published = {duty.variant.image_id for duty in duties}
        self._for_failover = await self.failover.check()
        present = await self._images.keep(
            used={duty.variant.image_id for duty in duties if duty.image.used} | self._for_failover,
            published=published | self._for_failover,
            # An image with several platforms may have the same variant.
            expendable=published - {duty.variant.image_id for duty in duties if not duty.image.expendable},
            awaited=[(duty.variant.image_id, at) for duty in duties for at in duty.unused_builds],
        )
        reports = [
            types.ImageReport(image_id=variant.image_id, since=holder.since, present=not holder.confirmed)
            for _, variant, holder in duties
            if holder.confirmed != (variant.image_id in present)
        ]
        unconfirmed = {duty.variant.image_id: duty.name for duty in duties if not duty.holder.confirmed}
        self._missing = {id_: name for id_, name in unconfirmed.items() if id_ not in present}
        self._checked.beat()
        if reports != self.reports:
            self.reports = reports
            self._report()

    async def _fetch_missing(self) -> None:
        """Fetches one image at a time, so that tasks keep most of the node's bandwidth."""
        while True:
            await self._checked.wait_until(lambda: self._missing)
            for delay in _BACKOFF.delays(self._rng):
                tried = set(self._missing)
                for image_id in sorted(tried):
                    await self._fetch(image_id)
                if not self._missing:
                    break
                await self._checked.wait_until(partial(self._has_new, tried), delay)

    def _has_new(self, tried: set[str]) -> bool:
        return not self._missing.keys() <= tried

    async def _fetch(self, image_id: str) -> None:
        if image_id not in self._missing:
            return
        try:
            await self._images.ensure(self._missing[image_id], image_id, own=True)
        except (SwarmError, OSError) as error:
            raise_if_cancelled()
            log.warning("cannot fetch the image %s, which this node should keep: %s", image_id[7:19], error)
        else:
            self._missing.pop(image_id, None)
            self._changed.beat()


async def _is_set(event: asyncio.Event, timeout: float | None) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
    return event.is_set()
