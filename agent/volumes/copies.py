"""Keeps the copies that this node has of volumes that other nodes use.

STATE/volumes/.copies/NAME has at most two directories, each with the files in `content` and a message `about` them:
`complete` is the newest complete copy, and `incoming` is the next one. Files that did not change are hard links to those
in `complete`. When `incoming` is complete, the two exchange their names in one step, and the older one is removed. So an
interruption at any point leaves one complete copy, and the next pass goes on with what has arrived.
Beside them, `versions` is the list of files that came with the last pass.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from google.protobuf.message import DecodeError
from swarm.errors import DeadlineExceeded, Unavailable
from swarm.host.process import run
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.node_pb2 import StoredCopy

from agent.host.disk import disk_error, exchange, remove_tree, tree_sizes
from agent.volumes import versions

LOCK_TIMEOUT = 10.0  # for an earlier pass whose connection has just broken
SYNC_TIMEOUT = 600.0
_CONTENT, _ABOUT = "content", "about"
About = CopyTransfer.Start  # what contents are


class CopyStore:
    def __init__(self, volumes: Path) -> None:
        self._directory = volumes / ".copies"
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # Volume → `About.moment` of its last pass. The entry goes when anything else touches `incoming`.
        self._moments: dict[str, str] = {}

    def held(self) -> Sequence[About]:
        """What this node's complete copies are, sorted by volume."""
        found = (read_about(place / "complete" / _ABOUT) for place in sorted(self._directory.glob("*")))
        return [about for about in found if about is not None]

    def names(self) -> list[str]:
        """The volumes that have a complete or partial copy on this node."""
        return sorted(place.name for place in self._directory.glob("*"))

    async def size(self, volume: str) -> int | None:
        """How many bytes the copies of a volume take. None if counting takes too long."""
        with suppress(DeadlineExceeded):
            (size,) = await tree_sizes([self._directory / volume])
            return size
        return None

    async def listed(self, *, sizes: bool) -> list[StoredCopy]:
        """Everything that this node has received, sorted by volume."""
        found = []
        for name in await asyncio.to_thread(self.names):
            about = self.complete(name) or About()
            size = await self.size(name) if sizes else None
            found.append(StoredCopy(name=name, size_bytes=size, volume_id=about.volume_id, generation=about.generation))
        return found

    def complete(self, volume: str) -> About | None:
        """What the complete copy of a volume is. None if there is none."""
        return read_about(self._directory / volume / "complete" / _ABOUT)

    def content(self, volume: str) -> Path:
        """The files of the complete copy. Later passes may remove them, except in a `hold` context."""
        return self._directory / volume / "complete" / _CONTENT

    @asynccontextmanager
    async def hold(self, volume: str) -> AsyncIterator[None]:
        """In this context, no pass changes the copies of the volume. Raises Unavailable."""
        lock = self._locks.setdefault(volume, asyncio.Lock())
        try:
            async with asyncio.timeout(LOCK_TIMEOUT):
                await lock.acquire()
        except TimeoutError as error:
            raise Unavailable(f"an earlier copy of the volume {volume} has not ended yet") from error
        try:
            yield
        finally:
            lock.release()

    async def begin(self, start: About) -> Path:
        """Prepares for a pass. Returns the target directory. The caller holds the volume. Raises SwarmError."""
        begun = self._moments.pop(start.volume, "")
        if start.HasField("contents_at") and start.moment not in ("", begun):
            raise Unavailable(
                f"the first part of the copy of the volume {start.volume} is gone; the next round repeats it"
            )
        incoming = self._directory / start.volume / "incoming"
        before = read_about(incoming / _ABOUT)
        if before is None or before.HasField("contents_at"):
            await remove_tree(incoming)  # a pass stopped while it linked the files or removed an older copy
        try:
            (incoming / _CONTENT).mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise disk_error(error, incoming.parent) from error
        return incoming / _CONTENT

    async def compare(self, volume: str, pieces: AsyncIterator[bytes]) -> None:
        """Call this with the sender's list of versions, before rsync looks at files. The caller holds the volume. Raises
        SwarmError."""
        place = self._directory / volume
        new, incoming, complete = place / "versions.new", place / "incoming", self.content(volume)
        try:
            if not (incoming / _ABOUT).exists():
                if complete.exists():  # not rsync's --link-dest, which follows symbolic links out of the volume
                    await run(["cp", "-alT", complete, incoming / _CONTENT], timeout=SYNC_TIMEOUT)
                write_about(incoming / _ABOUT, About(volume=volume))
            with new.open("wb") as listing:
                async for piece in pieces:
                    listing.write(versions.unpacked(piece))
            await versions.take_list(new, place / "versions", [incoming / _CONTENT, complete])
        except OSError as error:
            raise disk_error(error, place) from error

    async def finish(self, start: About) -> None:
        """Call this after a successful pass. The last one makes `incoming` the complete copy. The caller holds the
        volume. Raises SwarmError."""
        if not start.HasField("contents_at"):
            self._moments[start.volume] = start.moment
            return
        place = self._directory / start.volume
        incoming, complete = place / "incoming", place / "complete"
        try:
            write_about(incoming / _ABOUT, start)
            await run(["sync", "--file-system", incoming], timeout=SYNC_TIMEOUT)
            if complete.exists():
                exchange(incoming, complete)
            else:
                incoming.rename(complete)
        except OSError as error:
            raise disk_error(error, place) from error
        await remove_tree(incoming)

    async def remove(self, volume: str) -> int:
        """Removes all copies of a volume. Returns how many bytes they had. Raises Unavailable."""
        async with self.hold(volume):
            size = await self.size(volume) if (self._directory / volume).exists() else 0
            await self.forget(volume)
        return size or 0

    async def forget(self, volume: str) -> None:
        """Like `remove`, for a caller that holds the volume."""
        self._moments.pop(volume, None)
        await remove_tree(self._directory / volume)


def copied_to(volume: types.Volume) -> tuple[str, ...]:
    """The ids of the nodes that get copies: those that hold one, and the one that the volume moves to."""
    ids = [copy.node_id for copy in volume.copies] + [volume.home.next_node_id]
    return tuple(id_ for id_ in dict.fromkeys(ids) if id_ and id_ != volume.home.node_id)


def read_about(path: Path) -> About | None:
    """None if nobody noted what the contents are."""
    try:
        return About.FromString(path.read_bytes())
    except (OSError, DecodeError):
        return None


def write_about(path: Path, about: About) -> None:
    """Raises OSError."""
    new = path.with_name(f"{path.name}.new")
    new.write_bytes(about.SerializeToString())
    new.rename(path)
