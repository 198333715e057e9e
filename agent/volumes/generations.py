"""Makes sure that containers use the contents that count.

The managers raise the generation of a volume when the contents of another node become the volume. Each node notes what its own
contents are, in `.NAME.about` beside the volume. When the home of a volume comes to a node, that node's copy becomes the
volume. What lay there before is never merged or deleted. It becomes a volume of its own, `NAME.before-TIME`.
"""

from __future__ import annotations

import enum
from datetime import UTC, datetime
from pathlib import Path

from swarm.clock import Clock, seconds_of
from swarm.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types

from agent.host.disk import disk_error
from agent.volumes.copies import About, read_about, write_about
from agent.volumes.store import VolumeStore, is_empty

SAME_AGE = 180.0  # seconds; the managers know the time of a copy only roughly


class Choice(enum.Enum):
    """What becomes the volume on its home."""

    OWN = enum.auto()  # what lies in the volume's place, or a new volume
    COPY = enum.auto()
    EMPTY = enum.auto()


def choose(volume: types.Volume, own: About | None, copy: About | None) -> Choice:
    """Decides for the volume's home. `own`: what lies in the volume's place. `copy`: the node's complete copy.

    Raises FailedPrecondition if the managers count on a copy that is gone."""
    home = volume.home
    if own is not None and own.volume_id == volume.id and own.generation >= home.generation:
        return Choice.OWN
    if home.HasField("contents_at") and not home.contents_at.ToNanoseconds():
        return Choice.EMPTY
    if copy is not None and copy.volume_id == volume.id:
        return Choice.COPY
    if home.HasField("contents_at"):
        raise FailedPrecondition(f"this node no longer has its copy of the volume {volume.spec.name}")
    return Choice.OWN


def name_aside(store: VolumeStore, name: str, now: float) -> str:
    """A free name for older contents of a volume. `now`: seconds since the epoch."""
    while store.path(aside := f"{name}.before-{datetime.fromtimestamp(now, UTC):%Y-%m-%dT%H%M%S}").exists():
        now += 1
    return aside


async def take_up(store: VolumeStore, volume: types.Volume, node_id: str, clock: Clock) -> None:
    """Puts the contents that count in the volume's place. Node `node_id` calls this before a container uses the volume.

    It can be interrupted at any point and repeated. Raises SwarmError."""
    if not volume.HasField("home"):
        return
    if volume.home.node_id != node_id or volume.home.HasField("leaving_since"):
        raise FailedPrecondition(f"the volume {volume.spec.name} belongs to another node now, or moves there")
    async with store.taking_up(volume.spec.name):
        await _take_up(store, volume, clock)


async def _take_up(store: VolumeStore, volume: types.Volume, clock: Clock) -> None:
    name, own = volume.spec.name, own_contents(store, volume.spec.name)
    copy = store.copies.complete(name)
    has_moved = copy is not None and not store.copies.content(name).exists()  # in an earlier attempt
    if volume.home.filled:
        _check_still_here(store.path(name), volume, own)
    choice = Choice.OWN if has_moved or volume.home.filled else choose(volume, own, copy)
    about = About(volume=name, volume_id=volume.id, generation=volume.home.generation)
    if choice is Choice.EMPTY:
        await keep_newer_copy(store, volume, clock)
    try:
        store.path(name).parent.mkdir(parents=True, exist_ok=True)
        if choice is Choice.OWN:
            if own is None or own.generation < about.generation or own.volume_id != about.volume_id:
                write_about(_about_file(store.path(name)), about)
            return
        async with store.unused(name) as place, store.copies.hold(name):
            store.expected.discard(name)
            if place.exists():
                store.rename(name, name_aside(store, name, clock.wall()))
            if choice is Choice.COPY:
                store.replace(name, store.copies.content(name))
            write_about(_about_file(place), about)
            await store.copies.forget(name)
    except OSError as error:
        raise disk_error(error, store.path(name)) from error


def _check_still_here(place: Path, volume: types.Volume, own: About | None) -> None:
    """Raises FailedPrecondition if the home has lost the contents. An empty volume would soon overwrite all copies."""
    is_current = own is not None and own.volume_id == volume.id and own.generation >= volume.home.generation
    is_unknown = own is None or not own.volume_id  # a power cut may leave the note empty
    was_put_back = is_unknown and place.is_dir() and not is_empty(place)
    if not (place.is_dir() and (is_current or was_put_back)):
        raise FailedPrecondition(
            f"the volume {volume.spec.name} is missing on this node; `swarmctl status` says how to go on"
        )


async def keep_newer_copy(store: VolumeStore, volume: types.Volume, clock: Clock) -> None:
    """Sets this node's copy aside if the volume went on without it: empty, restored, or with a much older copy.

    It may be all that is left of the lost home, and the next pass would overwrite it. Raises SwarmError."""
    name, home = volume.spec.name, volume.home
    async with store.copies.hold(name):
        copy = store.copies.complete(name)
        if copy is None or copy.generation >= home.generation or not home.HasField("contents_at"):
            return
        if seconds_of(copy.contents_at) > seconds_of(home.contents_at) + SAME_AGE:
            try:
                if store.copies.content(name).exists():  # else an earlier attempt has moved it
                    store.keep(name_aside(store, name, clock.wall()), store.copies.content(name))
            except OSError as error:
                raise disk_error(error, store.path(name)) from error
            await store.copies.forget(name)


def own_contents(store: VolumeStore, name: str) -> About | None:
    """What lies in the volume's place on this node. None if the volume never had its home here."""
    return read_about(_about_file(store.path(name)))


def _about_file(place: Path) -> Path:
    return place.with_name(f".{place.name}.about")
