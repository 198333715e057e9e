"""Removes the anonymous volumes that are no longer needed.

The managers list two kinds on the node's object. A *discarded* volume is removed as soon as no container uses it. A
volume that is *set aside* has data that no task uses any more, but is retained for `SET_ASIDE_FOR` seconds in case of a
rollback. If the disk is low on space, such volumes are removed earlier, oldest first. The volumes of a removed service are
removed last if their data had pinned the service's task to this node (`SetAsideVolume.binds`).
"""

import asyncio
import logging
import os
from collections.abc import Iterator

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import NotFound, SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.specs.storage.anonymous import SET_ASIDE_FOR, owner_of_anonymous
from swarm.v1.types_pb2 import Node, SetAsideVolume

from agent.host.disk import file_reserve, reserve
from agent.host.trash import TRASH
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

PAUSE = 1.0  # seconds between two passes at least, because changes come in bursts
CHECK_INTERVAL = 30.0  # seconds between two looks at the disk, while volumes are set aside
LOW_SPACE_RESERVES = 2  # a disk runs short if it has less than so many times its reserve left


class AnonymousVolumeCleaner:
    """Removes the anonymous volumes that the managers have discarded, or whose retention period has ended."""

    def __init__(self, store: VolumeStore, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._discarded: set[str] = set()
        self._set_aside: list[SetAsideVolume] = []
        self._changed = Pulse()

    def update_from_node(self, node: Node) -> None:
        """Reads the lists of discarded and set-aside volumes from `node`. If a list has changed, wakes the loop in `run`."""
        wanted = set(node.discarded), list(node.set_aside)
        if wanted != (self._discarded, self._set_aside):
            self._discarded, self._set_aside = wanted
            self._store.set_aside = {each.volume.name for each in node.set_aside}
            self._store.swarm.changed()  # the managers need their sizes
            self.changed()

    def changed(self) -> None:
        """Wakes the loop in `run`, because a volume has changed: its last task may have stopped."""
        self._changed.beat()

    async def run(self) -> None:
        """Removes discarded and expired anonymous volumes when no container uses them, until cancelled."""
        while True:
            changed, unwanted = self._changed.upcoming, self._removable_volumes()
            while (self._discarded or self._set_aside) and (name := await asyncio.to_thread(next, unwanted, "")):
                try:
                    await self._store.remove(name)
                except NotFound:
                    pass  # a user was faster
                except (SwarmError, OSError) as error:
                    log.warning("the unused anonymous volume %s cannot be removed yet: %s", name, error)
            await (self._changed.wait_until(changed.is_set, CHECK_INTERVAL) if self._set_aside else changed.wait())
            await asyncio.sleep(PAUSE)

    def _removable_volumes(self) -> Iterator[str]:
        """Yields the names of the volumes to remove now. Reads files.

        The caller removes each volume before it asks for the next, because that may free enough space."""
        yield from filter(self._is_unused_anonymous_volume, sorted(self._discarded))
        for each in sorted(self._set_aside, key=lambda each: (each.binds, seconds_of(each.since))):
            name, has_expired = each.volume.name, self._clock.wall() >= seconds_of(each.since) + SET_ASIDE_FOR
            if (
                each in self._set_aside
                and (has_expired or self._is_low_on_space_after_emptying_trash(name))
                and self._is_unused_anonymous_volume(name)
            ):
                log.info(
                    "removing the volume %s: %s",
                    name,
                    "its retention period has ended" if has_expired else "its disk is nearly full",
                )
                yield name

    def _is_unused_anonymous_volume(self, name: str) -> bool:
        return bool(owner_of_anonymous(name)) and self._store.has_trace_of(name) and not self._store.users(name)

    def _is_low_on_space_after_emptying_trash(self, name: str) -> bool:
        """Whether the volume's disk is low on space, even after this call has emptied the trash."""
        if self._is_low_on_space(name):
            TRASH.empty()
        return self._is_low_on_space(name)

    def _is_low_on_space(self, name: str) -> bool:
        try:
            disk = os.statvfs(self._store.path(name).parent)
        except OSError:
            return False
        return disk.f_bavail * disk.f_frsize < LOW_SPACE_RESERVES * reserve(
            disk
        ) or disk.f_favail < LOW_SPACE_RESERVES * file_reserve(disk)
