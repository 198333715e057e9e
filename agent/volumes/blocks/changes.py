"""Finds the blocks of a file that have changed, without reading the file.

After a flush, all data of a file is in the disk sectors that its extents point to. So a block is unchanged if it lies in
the same sectors as before, and the kernel's trace of the disk's writes (`trace`) has no write to them. It does not matter
which inode has the block.

A *remap* is a call that gives a file other blocks without a write, such as a reflink into the file. A second remap can restore
the old blocks after a reader has seen the others. So after a remap, this module reports all blocks of the file as changed.

All state is in memory. If a write may have been missed, `take_changes` returns None, and the caller reads the whole file.
"""

import atexit
import fcntl
import logging
import os
import struct
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakSet

from agent.volumes.blocks.files import reflink
from agent.volumes.blocks.ranges import Ranges, intersect_ranges, invert_ranges, union
from agent.volumes.blocks.trace import DiskWriteTrace

log = logging.getLogger(__name__)

BLOCK = 4096
READ_INTERVAL = 0.5  # seconds between two distributions of the writes to files; also between reads of an idle trace
READ_PAUSE = 0.02  # seconds between two reads of a busy trace; it fills only at 900,000 writes a second and CPU
RETRY_DELAY = 60.0  # seconds after a disk could not be traced
MAX_RANGES = 100_000  # extents of a file, or separate writes to it; more would take too much time and memory
# from linux/fiemap.h and linux/fs.h
_FIEMAP, _GET_FLAGS = 0xC020660B, 0x80086601
_REQUEST, _EXTENT, _BATCH = struct.Struct("=QQIII4x"), struct.Struct("=QQQ16xI12x"), 512
_FLUSH, _LAST, _UNWRITTEN, _MERGED, _SHARED = 1, 1, 0x800, 0x1000, 0x2000
_NOT_PLAIN = 0x800 | 0x4000 | 0x100000  # encrypted, with journaled data, or with fs-verity

_lock = threading.RLock()  # for all state of this module
_disks: dict[tuple[int, int], _TracedDisk] = {}  # by device and file system id
_refused: dict[tuple[int, int], tuple[float, str]] = {}  # until when, and why


@dataclass(frozen=True)
class BlockChanges:
    """A file's size, its changed byte ranges, and its byte ranges that are not holes."""

    changed: Ranges  # to read after `take_changes`; the last range may end after the file
    data: Ranges  # all but the holes
    size: int

    @property
    def holes(self) -> Ranges:
        return intersect_ranges(invert_ranges(self.data), [(0, self.size)])


class ChangedBlockTracker:
    """Tracks which blocks of one file are written, for as long as this object lives."""

    def __init__(self, disk: _TracedDisk) -> None:
        self.size = self.inode = 0
        self._disk = disk
        self._places: dict[int, Ranges] = {}  # position on the disk minus that in the file → bytes of the disk
        self._sectors: Ranges = []  # all of those
        self._written: Ranges | None = []  # those with a write since `take_changes`; None if unknown
        self.recorded_count = len(disk.recent)  # how many of those writes this tracker has seen
        disk.files.add(self)

    @property
    def has_tracked_all_writes(self) -> bool:
        return self._written is not None and not self._disk.is_closed

    def take_changes(self, file: int, size: int) -> BlockChanges | None:
        """Returns the file's changes since the last call. The first call reports all its data as changed.

        Returns None if the changes are unknown. Blocks, and raises OSError.

        `size` is the file's size, to which the caller must truncate or extend its copy. The caller must read the
        changed blocks with O_DIRECT, because the page cache can lag behind direct writes."""
        if (status := os.fstat(file)).st_dev != self._disk.device:
            return None
        if struct.unpack_from("=I", fcntl.ioctl(file, _GET_FLAGS, bytes(8)))[0] & _NOT_PLAIN:
            return None
        data, places = _flush_and_map_extents(file, size)
        sectors = union(*places.values())
        with _lock:
            self._disk.read_trace()
            self.record_disk_writes()
            if self._written is None or self._disk.is_closed or len(sectors) > MAX_RANGES:
                return None
            before, untouched = self._places, invert_ranges(self._written)
            self._places, self._sectors = places, sectors
            self._written = intersect_ranges(
                union(self._disk.running()), sectors
            )  # they may arrive after the caller has read
            self.size, self.inode = size, status.st_ino
        same = union(
            (start - shift, end - shift)
            for shift in places.keys() & before.keys()
            for start, end in intersect_ranges(intersect_ranges(places[shift], before[shift]), untouched)
        )
        return BlockChanges(intersect_ranges(data, invert_ranges(same)), data, size)

    def forget_extents(self) -> None:
        """Forgets where the file's blocks lie on the disk, so that the next `take_changes` reports all of them as changed."""
        self._places = {}

    def record_disk_writes(self, recent: Ranges | None = None) -> None:
        """Records which of the latest writes to the disk have changed blocks of this file.

        `recent` has the merged ranges of those writes, if the caller has computed them already."""
        if recent is None or self.recorded_count:
            recent = union(self._disk.recent[self.recorded_count :])
        self.recorded_count = len(self._disk.recent)
        if self._written is not None and (own := intersect_ranges(recent, self._sectors)):
            self._written = union(self._written, own) if len(self._written) < MAX_RANGES else None


def track_changed_blocks(directory: Path) -> ChangedBlockTracker | None:
    """Returns a tracker of changed blocks for one file on the file system of `directory`.

    Returns None if the kernel cannot trace the writes to that disk. Blocks, and raises OSError."""
    key = _disk_key(directory)
    with _lock:
        if key not in _disks or _disks[key].is_closed:
            if time.monotonic() < _refused.get(key, (0.0, ""))[0]:
                return None
            try:
                _disks[key] = _TracedDisk(directory)
            except OSError as error:
                if str(error) != why_writes_are_not_traced(directory):
                    log.info(
                        "volume replication will read large files in full instead of only their changed blocks, "
                        "because the writes to the disk of %s cannot be traced: %s",
                        directory,
                        error,
                    )
                _refused[key] = time.monotonic() + RETRY_DELAY, str(error)
                return None
            _refused.pop(key, None)
        return ChangedBlockTracker(_disks[key])


def why_writes_are_not_traced(directory: Path) -> str:
    """Why the kernel could not trace the writes to the disk of `directory` at the last attempt. Empty if it could. Raises
    OSError."""
    return _refused.get(_disk_key(directory), (0.0, ""))[1]


def _disk_key(directory: Path) -> tuple[int, int]:
    return directory.stat().st_dev, os.statvfs(directory).f_fsid


class _TracedDisk:
    """The kernel's trace of the writes to one disk. A thread reads it until no file on that disk is tracked any
    more."""

    def __init__(self, directory: Path) -> None:
        self.device, self.is_closed = directory.stat().st_dev, False
        self.files: WeakSet[ChangedBlockTracker] = WeakSet()
        self.recent: Ranges = []  # writes that some files have not recorded yet
        self._trace = DiskWriteTrace(self.device)
        self.running = self._trace.running
        try:
            self._test_trace(directory)
        except OSError:
            self.close()
            raise
        atexit.register(self.close)
        threading.Thread(target=self._run, daemon=True).start()

    def _test_trace(self, directory: Path) -> None:
        """Tests the trace with a temporary file. Raises OSError if the trace misses a change.

        The test overwrites one block of the file. If the file system has reflinks, it also makes one into the file."""
        blocks, size = ChangedBlockTracker(self), 3 * (block := max(BLOCK, os.statvfs(directory).f_bsize))
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file, tempfile.TemporaryFile(dir=directory) as twin:
            file.write(bytes(size))
            blocks.take_changes(file.fileno(), size)
            os.pwrite(file.fileno(), b"x" * block, block)
            found = blocks.take_changes(file.fileno(), size)
            if found is None or not intersect_ranges(found.changed, [(block, 2 * block)]):
                raise OSError("a test write did not appear in the kernel's trace")
            if reflink(file.fileno(), twin.fileno()) and reflink(twin.fileno(), file.fileno()):
                found = blocks.take_changes(file.fileno(), size)
                if found is None or found.changed != found.data:
                    raise OSError("a test reflink did not appear in the kernel's trace")

    def read_trace(self) -> None:
        """Adds the kernel's new write events to `recent`, and resets the trackers of remapped files. An error ends tracing."""
        try:
            self.recent += () if self.is_closed else self._trace.read()
        except OSError as error:
            log.warning(
                "the kernel's trace of disk writes failed, so the next replication of each volume will read its large "
                "files in full instead of only their changed blocks: %s",
                error,
            )
            self.close()
        for file in self.files if self._trace.remapped else ():
            if file.inode in self._trace.remapped:
                file.forget_extents()
        self._trace.remapped.clear()

    def close(self) -> None:
        with _lock:
            self.is_closed = True
            self._trace.close()
        atexit.unregister(self.close)

    def _run(self) -> None:
        try:
            while not self.is_closed:
                self._keep_reading_trace(until=time.monotonic() + READ_INTERVAL)
                self._distribute_writes()
        finally:
            self.close()

    def _keep_reading_trace(self, until: float) -> None:
        """Reads events soon after they arrive. Any program on the disk can fill the trace with a burst of writes."""
        while not self.is_closed and (left := until - time.monotonic()) > 0:
            self._trace.wait(left)
            with _lock:
                self.read_trace()
            time.sleep(READ_PAUSE)

    def _distribute_writes(self) -> None:
        """Hands the disk's latest writes to the tracker of each file. Ends the trace if no file is tracked any more."""
        with _lock:
            self.read_trace()
            recent = union(self.recent)
            for file in self.files:
                file.record_disk_writes(recent)
                file.recorded_count = 0
            self.recent = []
            self.is_closed |= not self.files


def _flush_and_map_extents(file: int, size: int) -> tuple[Ranges, dict[int, Ranges]]:
    """Flushes a file, and reads its extents. Returns two things:

    * The byte ranges of the file that are not holes.
    * The byte ranges of the disk that hold the file's data, grouped by their offset on the disk minus their offset in the
      file. They omit a partial last block, and extents without a plain disk address, such as inline or delayed ones."""
    data, whole = [], size - size % BLOCK
    places: dict[int, Ranges] = {}
    for start, on_disk, length, flags in _read_extents(file):
        if not flags & _UNWRITTEN:
            data.append((start, start + length))
            if not flags & ~(_LAST | _MERGED | _SHARED) and start < whole:
                places.setdefault(on_disk - start, []).append((on_disk, on_disk + min(length, whole - start)))
    return intersect_ranges(union(data), [(0, size + -size % BLOCK)]), {
        shift: union(each) for shift, each in places.items()
    }


def _read_extents(file: int) -> Iterator[tuple[int, int, int, int]]:
    """Yields each extent of a file: its offset in the file, its offset on the disk, its length and its flags."""
    start, flags = 0, 0
    while not flags & _LAST:
        request = _REQUEST.pack(start, (1 << 63) - start, 0 if start else _FLUSH, 0, _BATCH)
        fcntl.ioctl(file, _FIEMAP, buffer := bytearray(request + bytes(_BATCH * _EXTENT.size)))
        if not (count := _REQUEST.unpack_from(buffer)[3]):
            return
        for offset, on_disk, length, flags in _EXTENT.iter_unpack(buffer[_REQUEST.size :][: count * _EXTENT.size]):
            yield offset, on_disk, length, flags
            start = offset + length
