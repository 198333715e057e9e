"""Measures whether this node's disk has room for backups and first copies, so that the managers can warn beforehand.

Adding up file sizes is slow. So volumes are measured only if the disk is more than half full, or while a node awaits its
first copy of them. Otherwise nothing is reported. New figures trigger a report only if they could start or end a warning.
"""

import asyncio
import os
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.basics.names import is_superseded_volume
from swarm.v1.types_pb2 import NodeDescription, VolumeRoom

from agent.host.disk import reserve, tree_sizes
from agent.host.trash import TRASH
from agent.volumes.inventory import SCRATCH
from agent.volumes.store import VolumeStore

INTERVAL = 300.0  # seconds between two measurements, at least
REST_FACTOR = 30  # times the duration of a measurement, if that is longer
COUNT_TIMEOUT = 300.0  # seconds
MAX_REPORTED = 20  # volumes
GROWTH = 1.1  # by this factor, the room for a copy must grow before it is reported again


class VolumesToMeasure(NamedTuple):
    """The names of the volumes for which this node measures sizes and free space."""

    own: Collection[str] = ()
    sending: Collection[str] = ()  # own ones of which a node still awaits its copy
    receiving: Collection[str] = ()  # this node awaits its first copy of them


@dataclass(eq=False)
class DiskSpaceReporter:
    """Measures the sizes of volumes and the free disk space for their copies and backups.

    `report` asks the node to send its description to the managers. `describe` adds the measurements to that description."""

    store: VolumeStore
    clock: Clock
    subjects: Callable[[], VolumesToMeasure]
    report: Callable[[], None]
    _measured: Sequence[VolumeRoom] = field(default=(), init=False)
    _reported: Sequence[VolumeRoom] = field(default=(), init=False)

    async def run(self) -> None:
        """Measures the room regularly, until cancelled."""
        took = 0.0
        while True:
            await asyncio.sleep(max(INTERVAL, REST_FACTOR * took))
            began = self.clock.monotonic()
            await self.update()
            took = self.clock.monotonic() - began

    async def update(self) -> None:
        """Measures once, and sends a report if the result could start or end a warning."""
        try:
            self._measured = await _measure_room(self.store, self.subjects())
        except SwarmError, OSError:  # unknown sizes cause no warning
            self._measured = ()
        if _needs_new_report(self._reported, self._measured):
            self.report()

    def describe(self, description: NodeDescription) -> None:
        self._reported = self._measured
        description.volume_room.extend(self._measured)


async def _measure_room(store: VolumeStore, subjects: VolumesToMeasure) -> list[VolumeRoom]:
    """Measures the sizes of the volumes, and the disk space that is available for their copies and backups.

    The temporary files of a running backup or transfer are added to the available space, because they will be removed or
    become the copy."""
    if not any(subjects):
        return []
    await TRASH.until_empty()
    scratch = store.path(SCRATCH)
    before = os.statvfs(scratch.parent)
    is_tight = before.f_blocks - before.f_bfree > before.f_bavail and not _has_reflinks(store)
    own = sorted(name for name in (subjects.own if is_tight else subjects.sending) if not is_superseded_volume(name))
    receiving = sorted(subjects.receiving)
    if not (own or receiving):
        return []
    paths = [scratch, *map(store.copies.directory, receiving), *map(store.path, own)]
    passing, *sizes = await tree_sizes(paths, timeout=COUNT_TIMEOUT, rule="data")
    room = passing + max(disk.f_bavail * disk.f_frsize for disk in (before, os.statvfs(scratch.parent)))
    found = [VolumeRoom(name=name, room_bytes=room + size) for name, size in zip(receiving, sizes, strict=False)]
    for size, name in sorted(zip(sizes[len(receiving) :], own, strict=True), reverse=True):
        is_short = is_tight and size > room
        if is_short or (name in subjects.sending and size > reserve(before)):
            found.append(VolumeRoom(name=name, size_bytes=size, room_bytes=room if is_short else None))
    return found[:MAX_REPORTED]


def _has_reflinks(store: VolumeStore) -> bool:
    from agent.volumes.replication.capture import has_reflinks  # most hosts never need that module

    directory = store.path(SCRATCH).parent
    return has_reflinks(directory, directory)


def _needs_new_report(reported: Sequence[VolumeRoom], measured: Sequence[VolumeRoom]) -> bool:
    """Whether the new measurements could start or end a warning about disk space.

    A node that waits for a first copy does not know the volume's size. So it also reports whenever its free space has
    grown by the factor GROWTH."""
    old, new = ({(each.name, each.HasField("room_bytes")): each for each in some} for some in (reported, measured))
    return old.keys() != new.keys() or any(
        each.room_bytes > GROWTH * old[key].room_bytes for key, each in new.items() if not each.size_bytes
    )
