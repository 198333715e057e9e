"""Stores this node's copies of volumes that other nodes use.

STATE/volumes/.copies/NAME has these directories, each with the files in `content` and their metadata in `about`:

* `complete` is the newest complete copy.
* `incoming` is the next one. Files that did not change are hard links to those in `complete`. When it is complete, the two
  exchange their names in one step. An interruption leaves one complete copy, and the next pass uses what has arrived.
  After a restart, rsync verifies those files (`unfinished`), because a power cut can leave a file with only zeros.
* `earlier/*` are some copies that were replaced (`retention` decides which). They share unchanged files in the same way.

Beside them, `versions` is the list of files that came with the last pass, and `spares` has older versions of large files.
`comparison` records how far the primary node has compared the copy with the volume.

The *primary node* of a volume is the one that uses it, and sends the copies. A *pass* is one run of rsync, and the
passes of a *round* together make one new copy. The volumes of a *copy set* are copied at one instant, so their new
copies wait in `incoming` until all have arrived. STATE/volumes/.copies-completing holds the id of their round while
they become the complete copies, so that a node that loses power can finish that for the rest.
"""

import asyncio
import logging
import os
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from google.protobuf.message import DecodeError
from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded, ResourceExhausted, SwarmError, Unavailable
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable
from swarm.host.paths import exists
from swarm.host.process import CommandFailed, run
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import ComparisonRecord, CompleteCopiesRequest, CopyTransfer
from swarm.v1.node_pb2 import StoredCopy

from agent.host.disk import RESERVE, disk_error, exchange, link_tree, remove_tree, reserve, tree_sizes
from agent.host.trash import TRASH
from agent.volumes import file_lists, unfinished
from agent.volumes.retention import SHRINK_THRESHOLD, EarlierCopy, copies_to_keep

if TYPE_CHECKING:
    from agent.volumes.blocks.spares import SpareFiles

log = logging.getLogger(__name__)

LOCK_TIMEOUT = 10.0  # for an earlier pass whose connection has just broken
SYNC_TIMEOUT = 600.0
LOW_SPACE_RESERVES = 5  # reserves; with less free space, earlier copies are removed
IN_FLIGHT = 1 << 20  # bytes that rsync may still write after a check of the free space
MAX_RESERVED_INODES = 10_000
_CONTENT, _ABOUT, _SIZE, _EARLIER, _SPARES = "content", "about", "size", "earlier", "spares"
_COMPARISON = "comparison"
VolumeMetadata = CopyTransfer.Start  # the metadata of a volume's contents or of a copy


class CopyStore:
    """This node's copies of volumes that are in use on other nodes.

    A *pass* is one run of rsync that updates the incoming copy."""

    def __init__(self, volumes: Path) -> None:
        self._directory = volumes / ".copies"
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        # Volume → `About.moment` of its last pass. The entry is removed when anything else touches `incoming`.
        self._moments: dict[str, str] = {}
        self._trusted: set[str] = set()  # the volumes whose `incoming` this process has checked, if no sync has failed
        self._interrupted: set[str] = set()  # those whose last pass has not finished
        self._unverified: set[str] = set()  # those whose `incoming` may have unverified files
        self._passes: dict[str, asyncio.Task[object] | None] = {}  # by volume: the pass that has its lock
        self._spares: dict[str, SpareFiles] = {}
        self._waiting: dict[str, VolumeMetadata] = {}  # by volume: finished copies that wait for the rest of their set
        self._sessions: dict[str, str] = {}  # see `ComparisonRecord.session`
        self._completing, self._completing_lock = volumes / ".copies-completing", asyncio.Lock()

    def all_metadata(self) -> Sequence[VolumeMetadata]:
        """The metadata of this node's complete copies, sorted by volume."""
        found = (read_metadata(place / "complete" / _ABOUT) for place in sorted(self._directory.glob("*")))
        return [about for about in found if about is not None]

    def names(self) -> list[str]:
        """The volumes that have a complete or partial copy on this node."""
        return sorted(place.name for place in self._directory.glob("*"))

    def directory(self, volume: str) -> Path:
        """The directory that holds this node's complete, incoming and earlier copies of the volume."""
        return self._directory / volume

    async def size(self, volume: str) -> int | None:
        """How many bytes the copies of a volume take. None if counting takes too long."""
        with suppress(DeadlineExceeded):
            (size,) = await tree_sizes([self.directory(volume)])
            return size
        return None

    async def listed(self, *, sizes: bool) -> list[StoredCopy]:
        """Describes this node's complete and partial copies, sorted by volume. With `sizes`, it also counts their
        bytes."""
        found = []
        for name in await asyncio.to_thread(self.names):
            about = self.metadata(name) or VolumeMetadata()
            size = await self.size(name) if sizes else None
            found.append(StoredCopy(name=name, size_bytes=size, volume_id=about.volume_id, generation=about.generation))
        return found

    def metadata(self, volume: str) -> VolumeMetadata | None:
        """The metadata of a volume's complete copy. None if there is none."""
        return read_metadata(self._directory / volume / "complete" / _ABOUT)

    def complete_directory(self, volume: str) -> Path:
        """The directory with the files of the complete copy. A later transfer may remove them, unless the caller is
        inside `locked`."""
        return self._directory / volume / "complete" / _CONTENT

    def file_trees(self, volume: str) -> list[Path]:
        """The directories with the files of the complete copy and of the incoming copy. Those that do not exist are
        left out."""
        return list(filter(exists, (self.complete_directory(volume), self._directory / volume / "incoming" / _CONTENT)))

    def comparison_record(self, volume: str) -> ComparisonRecord:
        """The stored progress and result of comparing this copy with the volume, byte by byte.

        Its `session` is a random id that changes when this node restarts or loses the copy, so that the sender notices.
        If no comparison has begun, no other field is set."""
        record = ComparisonRecord()
        with suppress(OSError, DecodeError):
            record = ComparisonRecord.FromString((self._directory / volume / _COMPARISON).read_bytes())
        record.session = self._sessions.setdefault(volume, secrets.token_hex(8))
        return record

    def store_comparison(self, volume: str, record: ComparisonRecord) -> None:
        """Stores the record of a copy's comparison. Raises OSError, also if the copy was removed."""
        durable.write_atomically(self._directory / volume / _COMPARISON, record.SerializeToString())

    def earlier_copies(self, volume: str) -> Sequence[tuple[VolumeMetadata, Path]]:
        """The retained copies that are older than the complete one, newest first, each with the directory of its files.

        A later transfer may remove them, unless the caller is inside `locked`. They share files with other copies through
        hard links. So never write to them or move them into a volume: copy them."""
        if not exists(self.complete_directory(volume)):  # it became a volume, whose writes change the shared files
            return []
        places = (place for _, place in sorted(self._earlier_directories(volume).items(), reverse=True))
        return [(about, place / _CONTENT) for place in places if (about := read_metadata(place / _ABOUT)) is not None]

    @asynccontextmanager
    async def locked(
        self, volume: str, *, interrupt_after: float = 2 * LOCK_TIMEOUT, is_pass: bool = False
    ) -> AsyncIterator[None]:
        """Locks the copies of the volume while the block runs. Raises Unavailable if it cannot get the lock within
        LOCK_TIMEOUT.

        A transfer from another node takes the lock with `is_pass`, and may keep it for long if that node is dead. So a
        caller that has waited `interrupt_after` seconds cancels such a transfer. By default, the caller times out first."""
        lock = self._locks.setdefault(volume, asyncio.Lock())
        interrupting = asyncio.get_running_loop().call_later(interrupt_after, self._cancel_pass, volume)
        try:
            async with asyncio.timeout(LOCK_TIMEOUT):
                await lock.acquire()
        except TimeoutError as error:
            raise Unavailable(
                f"this node's copy of the volume {volume} is busy with another operation; try again"
            ) from error
        finally:
            interrupting.cancel()
        self._passes[volume] = asyncio.current_task() if is_pass else None
        try:
            yield
        finally:
            self._passes.pop(volume, None)
            lock.release()

    def _cancel_pass(self, volume: str) -> None:
        if task := self._passes.pop(volume, None):
            task.cancel()

    async def begin_pass(self, start: VolumeMetadata) -> Path:
        """Prepares the incoming copy for an rsync pass, and returns the directory that rsync writes to.

        The caller is inside `locked`. Raises SwarmError."""
        begun = self._moments.pop(start.volume, "")
        self._waiting.pop(start.volume, None)
        if start.HasField("contents_at") and start.moment not in ("", begun):
            raise Unavailable(
                f"the transfer of the volume {start.volume} was interrupted on the receiving node; it will be retried"
            )
        incoming = self._directory / start.volume / "incoming"
        before = read_metadata(incoming / _ABOUT)
        # Also if a pass stopped while it linked the files or removed an older copy.
        if before is None or before.HasField("contents_at") or not await self._try_to_resume_incoming(start.volume):
            await _remove_copy(incoming)
            self._unverified.discard(start.volume)
            if (self.metadata(start.volume) or VolumeMetadata()).moment != self.spare_files(start.volume).moment:
                self.spare_files(start.volume).moment = ""
        self._trusted.add(start.volume)
        self._interrupted.add(start.volume)
        if not exists(self.complete_directory(start.volume)):
            await remove_tree(incoming.with_name(_EARLIER))
        try:
            incoming.parent.mkdir(parents=True, exist_ok=True)
            await run_shielded(asyncio.to_thread(self.spare_files(start.volume).remove_unneeded))
            await self.writable_bytes(start.volume)
            (incoming / _CONTENT).mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise disk_error(error, incoming.parent) from error
        return incoming / _CONTENT

    async def _try_to_resume_incoming(self, volume: str) -> bool:
        """Prepares the files of an unfinished incoming copy for another rsync pass. Returns False if they cannot be
        used."""
        if volume in self._trusted and volume not in self._interrupted:
            return True
        incoming = self._directory / volume / "incoming" / _CONTENT
        self._unverified.add(volume)
        self.spare_files(volume).moment = ""  # so that rsync leaves no file out
        try:
            if volume not in self._trusted:
                await run_shielded(
                    asyncio.to_thread(unfinished.mark_unverified, incoming, self.complete_directory(volume))
                )
                self._trusted.add(volume)
            await unfinished.rename_partial_files_for_reuse(incoming)
        except (OSError, SwarmError) as error:
            log.warning(
                "the interrupted copy of the volume %s cannot be resumed, so it starts from the beginning: %s",
                volume,
                error,
            )
            self._trusted.discard(volume)
            return False
        return True

    def spare_files(self, volume: str) -> SpareFiles:
        """The older versions of the volume's large files. Changed blocks are written into them, which saves copying a
        whole file. The caller is inside `locked`."""
        from agent.volumes.blocks.spares import SpareFiles

        return self._spares.setdefault(volume, SpareFiles(self._directory / volume / _SPARES))

    async def drop_spares(self, volume: str) -> None:
        """Removes the older versions of the volume's large files, so that later rounds start only from the complete copy.

        The caller is inside `locked`. Raises Unavailable if a new copy of the volume waits for the rest of its copy set."""
        if volume in self._waiting:
            raise Unavailable(
                f"a new copy of the volume {volume} is waiting for the other volumes of its stack to arrive; "
                "try again later"
            )
        await remove_tree(self._directory / volume / _SPARES)

    async def writable_bytes(self, volume: str) -> float:
        """Returns how many bytes rsync may write before it reaches the disk space that swarmd keeps free.

        If the disk is low on space, it first removes earlier copies. Raises ResourceExhausted if no space is left. The
        caller is inside `locked`."""
        place = self._directory / volume
        await self._free_space_if_disk_is_low(volume)
        if room := _bytes_above_reserve(place, 1):
            return room
        raise ResourceExhausted(
            f"the disk of {place} is full; free some space, so that the volume {volume} can be copied to it"
        )

    async def drop_incoming(self, volume: str) -> None:
        """Removes an incoming copy that cannot be completed, to free its space. The caller is inside `locked`."""
        self._moments.pop(volume, None)
        await _remove_copy(self._directory / volume / "incoming")

    async def receive_file_list(self, volume: str, chunks: AsyncIterator[bytes]) -> None:
        """Receives the sender's file list. If a file has changed but kept its mtime, this shifts the mtime of the local file,
        so that rsync does not skip it.

        If the incoming copy is new, this first fills it with hard links to the files of the complete copy. Call this before
        rsync looks at any file. The caller is inside `locked`. Raises SwarmError."""
        place = self._directory / volume
        new, incoming, complete = place / "versions.new", place / "incoming", self.complete_directory(volume)
        try:
            if not exists(incoming / _ABOUT):
                if exists(complete):  # not rsync's --link-dest, which follows symbolic links out of the volume
                    await link_tree(complete, incoming / _CONTENT, timeout=SYNC_TIMEOUT)
                await run_shielded(asyncio.to_thread(write_metadata, incoming / _ABOUT, VolumeMetadata(volume=volume)))
            with new.open("wb") as listing:
                async for chunk in chunks:
                    listing.write(file_lists.decompress_chunk(chunk))
            await file_lists.mark_changed_files_and_replace_list(
                new, place / "versions", [incoming / _CONTENT, complete]
            )
        except (OSError, CommandFailed) as error:
            await self.writable_bytes(volume)  # raises a clear error if the cause is a full disk
            raise disk_error(error, place) from error

    async def finish_pass(self, start: VolumeMetadata, *, partial: bool = False) -> None:
        """Records a successful rsync pass. The last pass of a round makes the incoming copy the complete one.

        If the volume belongs to a copy set, its new copy waits for `complete_together` instead. The caller is inside
        `locked`.

        A `partial` pass has sent only changed files. Raises Conflict if the copy then lacks a file that the sender
        listed, or has an outdated one. Also raises other SwarmErrors."""
        place = self._directory / start.volume
        try:
            if start.volume in self._unverified:
                await run_shielded(asyncio.to_thread(unfinished.remove_unverified, place / "incoming" / _CONTENT))
                self._unverified.discard(start.volume)
            self._interrupted.discard(start.volume)
            if not start.HasField("contents_at"):
                self._moments[start.volume] = start.moment
                return
            if partial:
                await file_lists.prune_and_verify_tree(place / "versions", place / "incoming" / _CONTENT)
            if start.set_round:
                await self._sync_incoming(start.volume)  # now, because the sender does not wait long for the completion
                self._waiting[start.volume] = start
                return
            size = await self._finalize_incoming_and_get_size(start)
            await run_shielded(asyncio.to_thread(self._make_incoming_complete, [start.volume]))
        except OSError as error:
            raise disk_error(error, place) from error
        await self._clean_up_replaced_copy(start, size)

    def metadata_of_waiting_copy(self, volume: str, set_round: str) -> VolumeMetadata:
        """The metadata of a copy that has arrived in the round `set_round`, and waits for the other volumes of its copy
        set.

        Raises Unavailable if there is no such copy."""
        if volume not in self._waiting or self._waiting[volume].set_round != set_round:
            raise Unavailable(
                f"the new copy of the volume {volume} was discarded before it was complete; it will be sent again"
            )
        return self._waiting[volume]

    async def complete_together(self, request: CompleteCopiesRequest) -> None:
        """Makes the incoming copies of the volumes in `request` the complete ones: all of them, or none.

        The caller must shield this call from cancellation. Raises SwarmError."""
        names = sorted(set(request.volumes))
        async with AsyncExitStack() as stack:
            for name in names:
                await stack.enter_async_context(self.locked(name))
            starts = [self.metadata_of_waiting_copy(name, request.set_round) for name in names]
            for start in starts:
                del self._waiting[start.volume]
                if start.volume in request.frozen:
                    start.contents_at.CopyFrom(request.frozen_at)
            try:
                sizes = [await self._finalize_incoming_and_get_size(start) for start in starts]
                async with self._completing_lock:
                    await asyncio.to_thread(durable.write_atomically, self._completing, request.set_round.encode())
                    await asyncio.to_thread(self._make_copy_set_complete)
            except OSError as error:
                raise disk_error(error, self._directory) from error
            for start, size in zip(starts, sizes, strict=True):
                await self._clean_up_replaced_copy(start, size)

    async def finish_interrupted_set(self) -> None:
        """Makes the remaining new copies of a copy set the complete ones, if a power cut has interrupted
        `complete_together`.

        Call this before the copies are reported, used or changed."""
        try:
            if exists(self._completing):
                await asyncio.to_thread(self._make_copy_set_complete)
        except OSError as error:
            log.warning(
                "an interrupted update of this node's copies of a stack's volumes could not be finished, "
                "so these copies may be from different times: %s",
                error,
            )

    def _make_copy_set_complete(self) -> None:
        set_round = self._completing.read_bytes().decode()
        incoming = {name: read_metadata(self._directory / name / "incoming" / _ABOUT) for name in self.names()}
        self._make_incoming_complete(
            [name for name, about in incoming.items() if about and about.set_round == set_round]
        )
        self._completing.unlink()

    async def _finalize_incoming_and_get_size(self, start: VolumeMetadata) -> int:
        """Writes the final metadata of the incoming copy, and syncs the copy to disk. Returns its size. Raises
        OSError."""
        incoming = self._directory / start.volume / "incoming"
        await run_shielded(asyncio.to_thread(write_metadata, incoming / _ABOUT, start))
        size = await _size_of_copy(incoming)
        await self._sync_incoming(start.volume)
        return size

    async def _sync_incoming(self, volume: str) -> None:
        """Syncs the incoming copy to disk.

        Linux reports a lost write only once. So after a failure, the next pass verifies the files again."""
        self._trusted.discard(volume)
        await durable.sync_file_system(self._directory / volume / "incoming")
        self._trusted.add(volume)

    def _make_incoming_complete(self, volumes: Sequence[str]) -> None:
        """Makes `incoming` the complete copy of each volume. Raises OSError."""
        places = [self._directory / name for name in volumes]
        for place in places:
            if exists(place / "complete"):
                exchange(place / "incoming", place / "complete")
            else:
                (place / "incoming").rename(place / "complete")
        for place in places:
            durable.sync(place)

    async def _clean_up_replaced_copy(self, new: VolumeMetadata, size: int) -> None:
        """Keeps the copy that `new` has replaced as an earlier copy, or removes it if `copies_to_keep` does not select it.

        Other earlier copies are removed too if they have expired, or if the disk is low on space."""
        replaced = self._directory / new.volume / "incoming"
        try:
            await self._keep_replaced_copy_and_prune_expired(new, replaced, size)
        except OSError as error:
            log.warning(
                "the copy of the volume %s is up to date, but the previous one could not be kept for restores: %s",
                new.volume,
                error,
            )
        await _remove_copy(replaced)
        await self._free_space_if_disk_is_low(new.volume)

    async def _keep_replaced_copy_and_prune_expired(self, new: VolumeMetadata, replaced: Path, new_size: int) -> None:
        """Retains the `replaced` copy as an earlier copy, and removes the earlier copies that have expired. Raises
        OSError."""
        about, now = read_metadata(replaced / _ABOUT), seconds_of(new.contents_at)
        if about is None or not exists(replaced / _CONTENT):
            return
        size, directory = await _size_of_copy(replaced), replaced.with_name(_EARLIER)
        number = max((each.number for each in self._earlier_directories(new.volume)), default=0) + 1
        directory.mkdir(exist_ok=True)
        replaced.rename(directory / f"{number}_{size if new_size < size * SHRINK_THRESHOLD else 0}_{now:.0f}")
        found = self._earlier_directories(new.volume)
        staying = {found[each] for each in copies_to_keep(list(found), now)}
        for place in set(directory.iterdir()) - staying:
            await _remove_copy(place)

    def _earlier_directories(self, volume: str) -> dict[EarlierCopy, Path]:
        found = {}
        for place in (self._directory / volume / _EARLIER).glob("*_*_*"):
            if (about := read_metadata(place / _ABOUT)) is not None:
                number, size, replaced_at = map(int, place.name.split("_"))
                found[EarlierCopy(number, seconds_of(about.contents_at), size, replaced_at)] = place
        return found

    async def _free_space_if_disk_is_low(self, held: str) -> None:
        """Frees space while the disk is low on it: waits until the trash is empty, then removes spare files and earlier copies.

        It begins with the volume `held`, whose lock the caller has. It skips other volumes whose copies are locked."""
        if _bytes_above_reserve(self._directory / held, LOW_SPACE_RESERVES):
            return
        await TRASH.until_empty()
        if _bytes_above_reserve(self._directory / held, LOW_SPACE_RESERVES):
            return
        for volume in dict.fromkeys([held, *self.names()]):
            lock = asyncio.Lock() if volume == held else self._locks.setdefault(volume, asyncio.Lock())
            if lock.locked():
                continue
            async with lock:
                await remove_tree(self._directory / volume / _SPARES)  # they also hold the files of earlier copies
                for _, place in sorted(self._earlier_directories(volume).items()):
                    if not _bytes_above_reserve(place, LOW_SPACE_RESERVES):
                        log.warning(
                            "an earlier copy of the volume %s is removed, because the disk is nearly full", volume
                        )
                        await _remove_copy(place)

    async def remove(self, volume: str) -> int:
        """Removes all copies of a volume. Returns how many bytes they had.

        It cancels a transfer that is running. Raises Unavailable if the copies stay locked for LOCK_TIMEOUT seconds."""
        async with self.locked(volume, interrupt_after=0):
            size = await self.size(volume) if exists(self._directory / volume) else 0
            await self.remove_while_locked(volume)
        return size or 0

    async def remove_while_locked(self, volume: str) -> None:
        """Removes all copies of a volume. Unlike with `remove`, the caller is inside `locked` already."""
        self._moments.pop(volume, None)
        self._spares.pop(volume, None)
        self._sessions.pop(volume, None)
        self._waiting.pop(volume, None)
        await remove_tree(self._directory / volume)


def _bytes_above_reserve(place: Path, reserves: int) -> float:
    """How many bytes the disk of `place` can take before less than `reserves` times its reserved space is free.

    The reserved space is what swarmd leaves free for containers. Returns 0 if the disk is short of bytes or inodes."""
    disk = os.statvfs(place)
    if disk.f_favail < reserves * min(disk.f_files * RESERVE, MAX_RESERVED_INODES):
        return 0
    return max(0, disk.f_bavail * disk.f_frsize - IN_FLIGHT - reserves * reserve(disk))


async def _size_of_copy(copy: Path) -> int:
    """The size of a finished copy in bytes. Each file and directory adds 4 KiB, so that empty files have a size too.

    Raises OSError or SwarmError."""
    with suppress(FileNotFoundError, ValueError):
        return int((copy / _SIZE).read_text())
    found = await run(["find", copy / _CONTENT, "-printf", r"%b\n"], timeout=SYNC_TIMEOUT, check=False)
    size = sum(512 * int(blocks) + 4096 for blocks in found.stdout.split())
    (copy / _SIZE).write_text(str(size))
    return size


async def _remove_copy(copy: Path) -> None:
    with suppress(OSError):
        (copy / _ABOUT).unlink()  # first, so that a half-removed copy is never taken for a whole one
    await remove_tree(copy)


def copy_target_ids(volume: types.Volume) -> tuple[str, ...]:
    """The ids of the nodes to which the volume is copied: those that keep a copy, and the destination of a move."""
    ids = [copy.node_id for copy in volume.copies] + [volume.home.next_node_id]
    return tuple(id_ for id_ in dict.fromkeys(ids) if id_ and id_ != volume.home.node_id)


def read_metadata(path: Path) -> VolumeMetadata | None:
    """Reads the metadata file of a volume or a copy. None if the file is missing or unreadable."""
    try:
        return VolumeMetadata.FromString(path.read_bytes())
    except OSError, DecodeError:
        return None


def write_metadata(path: Path, about: VolumeMetadata) -> None:
    """Writes the metadata of a copy, which is on the disk when this returns. Raises OSError."""
    durable.write_atomically(path, about.SerializeToString())
