"""Runs on the node that keeps a copy, while the node that uses the volume (its *primary node*) compares the checksums
of the volume and the copy. This module reads the copy's checksums, stores the comparison's progress, and prepares the
repair of files that differ.

A repair overwrites the copy with the files of the primary node, but the damage may be on that node's disk. So before a
repair, the copy's versions of the differing files become a volume `NAME.before-TIME`, which only users remove. That
volume has hard links, so making it takes neither time nor space.
"""

import asyncio
import logging
import os
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.basics.errors import InternalError, InvalidArgument, Unavailable
from swarm.basics.names import DIFFERING_LABEL
from swarm.host import durable
from swarm.host.paths import exists
from swarm.host.threads import in_own_thread
from swarm.rules.copy_comparisons import MAX_KEPT
from swarm.v1.copies_pb2 import ChecksumRequest, ChecksumResponse, ComparisonRecord, UpdateComparisonRequest

from agent.host.disk import disk_error
from agent.volumes.listing import Tree, is_safe_relative_path, split
from agent.volumes.replication.comparison.pieces import PIECE_BYTES, READ_TIMEOUT, Piece, read_checksums
from agent.volumes.replication.generations import unused_name_for_replaced_files
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

MAX_KEPT_BYTES = 2 << 30  # of all volumes with differing files of one volume
MAX_PIECES = 2000  # in one request
MAX_SHOWN = 200  # characters of a path in the node's report


@dataclass(eq=False)
class ChecksumResponder:
    """Answers a primary node that compares its volume with this node's copy.

    The caller has checked that the requests come from the volume's primary node. The methods raise SwarmError."""

    store: VolumeStore
    clock: Clock
    _reading: asyncio.Lock = field(default_factory=asyncio.Lock, init=False)  # so primary nodes slow each other down

    async def checksums(self, request: ChecksumRequest) -> ChecksumResponse:
        """Returns the checksums of the requested 64 KiB pieces of this node's copy.

        Replication may change the copy meanwhile, and cause a false mismatch. That does no harm, because the primary node
        checks each mismatch again while replication pauses."""
        pieces = [Piece(each.path, each.offset) for each in request.pieces]
        _check_paths_inside_volume(piece.path for piece in pieces)
        if len(pieces) > MAX_PIECES or any(piece.offset % PIECE_BYTES or piece.offset >> 62 for piece in pieces):
            raise InvalidArgument(
                f"the request for checksums is invalid, which is a bug: it may name at most {MAX_PIECES} pieces, "
                f"each at a multiple of {PIECE_BYTES} bytes"
            )
        async with self._reading:
            tree = self._require_file_trees(request.volume)[0]
            try:
                found = await in_own_thread(lambda: read_checksums(tree, pieces), READ_TIMEOUT)
            except (OSError, RuntimeError) as error:  # the latter if the host has no thread left
                raise InternalError(
                    f"the copy of the volume {request.volume} in {tree} cannot be read: {str(error) or 'its disk hangs'}"
                ) from error
        return ChecksumResponse(checksums=[each.checksum for each in found])

    async def update(self, request: UpdateComparisonRequest) -> ComparisonRecord:
        """Stores a comparison's progress and result, and prepares the repairs that the request asks for.

        Returns the stored record. The caller must not cancel this coroutine."""
        _check_paths_inside_volume((*request.set_aside, *request.send_again))
        copies, name, record = self.store.copies, request.volume, request.record
        record.DiscardUnknownFields()
        result = record.result
        result.example, result.unreadable = result.example[:MAX_SHOWN], result.unreadable[:MAX_SHOWN]
        try:
            if request.drop_spares or request.set_aside or request.send_again:
                async with copies.locked(name):
                    await self._prepare_repairs(request)
            await asyncio.to_thread(copies.store_comparison, name, record)
        except OSError as error:
            raise disk_error(error, copies.directory(name)) from error
        return copies.comparison_record(name)

    async def _prepare_repairs(self, request: UpdateComparisonRequest) -> None:
        """Saves this copy's files that `set_aside` lists as a new volume, within the size limit, and makes the next rsync send
        the files in `send_again`.

        With `drop_spares`, it also removes the older versions of large files that this node keeps to speed up replication."""
        name, trees, result = request.volume, self._require_file_trees(request.volume), request.record.result
        if request.set_aside:
            kept = await asyncio.to_thread(self.store.volumes_saved_before_repair, name)
            sizes = [await self.store.size(each) or 0 for each in kept]
            room = MAX_KEPT_BYTES - sum(sizes) if len(kept) < MAX_KEPT else -1
            async with self.store.scratch() as directory:
                content = directory / "content"
                result.not_set_aside += await asyncio.to_thread(
                    _link_files_that_fit, trees[0], request.set_aside, content, room
                )
                if exists(content):
                    await durable.sync_file_system(content)
                    aside = unused_name_for_replaced_files(self.store, name, self.clock.wall())
                    await self.store.change_on_disk(
                        self.store.keep_as_volume, aside, content, {DIFFERING_LABEL: "true"}
                    )
                    log.warning(
                        "some files in this node's copy of the volume %s differ from the originals and will be overwritten; "
                        "because the originals may be the damaged ones, the copy's files were saved in the volume %s",
                        name,
                        aside,
                    )
        if request.drop_spares:
            await self.store.copies.drop_spares(name)
        if request.send_again:
            self.store.copies.spare_files(name).moment = ""  # or rsync would leave the large files to patches
            for tree in trees:
                await asyncio.to_thread(_shift_mtimes, tree, request.send_again)

    def _require_file_trees(self, volume: str) -> list[Path]:
        if trees := self.store.copies.file_trees(volume):
            return trees
        raise Unavailable(f"this node has no copy of the volume {volume} yet")


def _check_paths_inside_volume(paths: Iterable[bytes]) -> None:
    for path in paths:
        if not is_safe_relative_path(path):
            raise InvalidArgument(f"{path[:80]!r} is not a path inside a volume")


def _link_files_that_fit(source: Path, paths: Sequence[bytes], target: Path, room: int) -> int:
    """Hard-links the files at `paths` from `source` into `target`, up to a total of `room` bytes. Returns how many it
    left out."""
    left_out = len(paths)
    with Tree(str(source)) as tree:
        for path in paths:
            parent, name = split(path)
            with suppress(OSError):  # the copy may lack the file, or its disk may be too damaged
                directory = tree.directory(parent)
                if directory is not None and _is_file_within_size(status := os.lstat(name, dir_fd=directory), room):
                    link = target / os.fsdecode(path)
                    link.parent.mkdir(parents=True, exist_ok=True)
                    os.link(name, link, src_dir_fd=directory, follow_symlinks=False)
                    room, left_out = room - status.st_size, left_out - 1
    return left_out


def _is_file_within_size(status: os.stat_result, max_bytes: int) -> bool:
    return stat.S_ISREG(status.st_mode) and status.st_size <= max_bytes


def _shift_mtimes(root: Path, paths: Iterable[bytes]) -> None:
    """Moves the files' modification times back by a nanosecond, so that rsync compares their contents."""
    with Tree(str(root)) as tree:
        for path in paths:
            parent, name = split(path)
            if (directory := tree.directory(parent)) is not None:
                with suppress(FileNotFoundError):
                    status = os.lstat(name, dir_fd=directory)
                    times = status.st_atime_ns, status.st_mtime_ns - 1
                    os.utime(name, ns=times, dir_fd=directory, follow_symlinks=False)
