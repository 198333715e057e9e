"""Learns from the kernel which sectors of a disk are written.

It reads the trace event `block_rq_complete`, in a trace instance of its own. Every write ends there, however a program made it.
LVM, LUKS and software RAID lack that event, so it reads two others for them (`bios`).
It also reads the file system's events for a remap: a call that gives a file other blocks without a write, such as a reflink.

A trace that has lost an event cannot be used again. A loss is detected when the kernel writes `LOST EVENTS` into the trace, or
when the disk's own counter shows more written sectors than the trace does.

A kernel with `lockdown=confidentiality` forbids the trace. Changed files are then read whole.
"""

import fcntl
import os
import re
import secrets
import select
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path

from swarm.host.mount_table import read_mounts
from swarm.host.paths import exists

from agent.host.mount_calls import detached_mount
from agent.volumes.blocks.bios import RunningWriteTracker
from agent.volumes.blocks.ranges import Ranges

SECTOR = 512
BUFFER_KIB = 1024  # for each CPU; about 18,000 events
MAX_READS = 20_000  # of some kilobytes each; a disk that writes faster than we read cannot be followed
COMMIT_WAITS = 0, 0.001, 0.01, 0.1  # seconds; an event that is half written hides the later ones of its CPU
_PREFIX = "swarmd-"
_RAID_LEVELS = "raid0", "raid1", "raid4", "raid5", "raid6", "raid10"  # `linear` reports no completions in Linux 6.1
# `block_bio_queue` ends with the name that a process has given itself. Its 15 bytes are too few to match a pattern.
_REQUEST = re.compile(rb"block_rq_complete: \S+ (\w+) \(\) (\d+) \+ (\d+)")
_QUEUED = re.compile(rb"block_bio_queue: \S+ \w+ (\d+) \+ (\d+)")
_COMPLETED = re.compile(rb"block_bio_complete: \S+ \w+ (\d+) \+ (\d+)")
_LOST = re.compile(rb"CPU:\d+ \[LOST (?:\d+ )?EVENTS")
_REMAP_EVENTS = (
    "ext4/ext4_collapse_range",
    "ext4/ext4_insert_range",
    "xfs/xfs_collapse_file_space",
    "xfs/xfs_insert_file_space",
    "xfs/xfs_reflink_remap_range",
    "xfs/xfs_swap_extent_before",
    "xfs/xfs_exchrange_before",
)
# The last inode of a line, because a reflink's source comes first.
_REMAP = re.compile(rb"^(?:ext4|xfs)_\w+: dev \d.* ino (\w+)", re.MULTILINE)


class DiskWriteTrace:
    """Reads the writes to one block device or partition from the kernel's tracefs. Its methods block, and raise OSError."""

    def __init__(self, device: int) -> None:
        place = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        self._disk = place.parent if exists(place / "partition") else place
        self._first_sector = 0 if self._disk == place else int((place / "start").read_text())
        _check_file_system_is_traceable(place.name)
        self._bios = None if exists(self._disk / "mq") else _bio_tracker_for(self._disk)
        self.remapped: set[int] = set()  # inodes; `read` adds to them, and the caller clears them
        self._device, self._arrivals = device, select.epoll()
        self._seen = 0  # sectors
        with ExitStack() as stack:
            self._create_trace_instance(stack)
            self._first_count = self._last_count = self._read_sector_counter()
            self.close = stack.pop_all().close

    def _create_trace_instance(self, stack: ExitStack) -> None:
        def close_later(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        instances = Path(f"/proc/self/fd/{close_later(detached_mount('tracefs'))}/instances")
        instance = instances / f"{_PREFIX}{secrets.token_hex(8)}"
        fcntl.flock(
            lock := close_later(os.open(instances, os.O_RDONLY)), fcntl.LOCK_EX
        )  # hosts of a lab share the kernel
        for left in instances.glob(f"{_PREFIX}*"):
            _remove_trace_instance(left)
        instance.mkdir()
        stack.callback(_remove_trace_instance, instance)
        self._pipe = close_later(os.open(instance / "trace_pipe", os.O_RDONLY | os.O_NONBLOCK))
        fcntl.flock(lock, fcntl.LOCK_UN)
        self._arrivals.register(self._pipe, select.EPOLLIN)  # unlike `poll`, it does not keep a closed trace alive
        close_later(os.open(instance / "free_buffer", os.O_WRONLY))  # the trace stops if this process is killed
        for name, value in {
            "options/disable_on_free": 1,
            "options/context-info": 0,
            "buffer_size_kb": BUFFER_KIB,
            "buffer_percent": 0,  # any event ends `wait`
        }.items():
            (instance / name).write_text(str(value))
        self._enable_events(instance / "events")

    def _enable_events(self, events: Path) -> None:
        major, minor = map(int, (self._disk / "dev").read_text().split(":"))
        writes = f'dev == {major << 20 | minor} && nr_sector > 0 && !(rwbs ~ "R*")'
        if self._bios is None:
            filters = {"block/block_rq_complete": writes}
        else:  # A discard hits no block of a file. Completions come first, or a write could seem to run forever.
            filters = dict.fromkeys(
                ("block/block_bio_complete", "block/block_bio_queue"), f'{writes} && !(rwbs ~ "D*")'
            )
        remaps = f"dev == {os.major(self._device) << 20 | os.minor(self._device)}"
        filters |= {name: remaps for name in _REMAP_EVENTS if exists(events / name)}
        for name, condition in filters.items():
            (events / name / "filter").write_text(condition)
            (events / name / "enable").write_text("1")

    def wait(self, timeout: float) -> None:
        """Returns when there is an event to read, or after `timeout` seconds. Another thread may meanwhile read or close."""
        self._arrivals.poll(timeout)

    def read(self) -> Ranges:
        """Returns the byte ranges of all writes that have completed since the last call, unsorted.

        On LVM, LUKS and software RAID, a write is returned as soon as it is queued, and perhaps not again when it
        completes. `running` lists those writes meanwhile."""
        counted, written = self._read_sector_counter(), []
        if counted < self._last_count:
            raise OSError(f"the disk {self._disk.name} was attached again, so writes may have been missed")
        self._last_count = counted
        for wait in COMMIT_WAITS:
            time.sleep(wait)
            text = self._read_events()
            self.remapped.update(int(inode, 0) for inode in _REMAP.findall(text))
            written += self._to_byte_ranges(self._parse_and_count_written_sectors(text))
            if self._first_count + self._seen >= counted:
                return written
        raise OSError(f"the kernel's trace has missed some writes to the disk {self._disk.name}")

    def running(self) -> Ranges:
        """The byte ranges of the writes that `read` has already returned, but that have not completed yet, unsorted."""
        return [] if self._bios is None else self._to_byte_ranges(self._bios.running_writes())

    def _parse_and_count_written_sectors(self, text: bytes) -> Ranges:
        """The ranges of sectors that this part of the trace shows as written."""
        if self._bios is None:
            requests = _REQUEST.findall(text)
            self._seen += sum(int(count) for kind, _, count in requests if b"D" not in kind)  # discards count apart
            return _sector_ranges(each[1:] for each in requests)
        written = self._bios.record_events(
            _sector_ranges(_QUEUED.findall(text)), _sector_ranges(_COMPLETED.findall(text))
        )
        self._seen = self._bios.written_sector_count
        return written

    def _to_byte_ranges(self, sectors: Ranges) -> Ranges:
        return [((start - self._first_sector) * SECTOR, (end - self._first_sector) * SECTOR) for start, end in sectors]

    def _read_events(self) -> bytes:
        """Reads all waiting events from the trace. Raises OSError if the kernel has lost some, or if there are too
        many."""
        parts: list[bytes] = []
        with suppress(BlockingIOError):
            while len(parts) < MAX_READS and (part := os.read(self._pipe, 1 << 16)):
                parts.append(part)
        if _LOST.search(text := b"".join(parts)) or len(parts) == MAX_READS:
            raise OSError(f"the disk {self._disk.name} writes faster than its trace is read")
        return text

    def _read_sector_counter(self) -> int:
        """The disk's own counter of written sectors."""
        return int((self._disk / "stat").read_text().split()[6])


def _sector_ranges(events: Iterable[tuple[bytes, bytes]]) -> Ranges:
    return [(int(sector), int(sector) + int(count)) for sector, count in events]


def _check_file_system_is_traceable(name: str) -> None:
    """Raises OSError unless the device `name` has ext4 or XFS in a mode whose writes can be traced to their files.

    For that, a file's extents must name sectors of this device, and flushing the file must write to those sectors."""
    ext4 = Path(f"/proc/fs/ext4/{name}/options")
    if not exists(ext4) and not exists(Path(f"/sys/fs/xfs/{name}")):
        raise OSError("the file system is neither ext4 nor XFS")
    if exists(ext4) and "data=journal" in ext4.read_text().split():
        raise OSError("the file system is mounted with data=journal")
    if not exists(ext4) and any(option.startswith("rtdev=") for each in read_mounts() for option in each.options):
        raise OSError("an XFS file system of this host has a realtime device (rtdev), on which writes cannot be traced")


def _bio_tracker_for(disk: Path) -> RunningWriteTracker:
    """Returns a tracker for the writes to a device of LVM, LUKS or software RAID. Raises OSError for any device whose
    trace events may miss a write."""
    if not exists(disk / "dm") and not exists(disk / "md"):
        raise OSError(f"{disk.name} is not a plain disk, LVM, LUKS or software RAID")
    if (disk / "queue/dax").read_text().strip() != "0":  # programs can write to it without a bio
        raise OSError(f"{disk.name} is persistent memory, on which writes cannot be traced")
    if exists(disk / "md") and (level := (disk / "md/level").read_text().strip()) not in _RAID_LEVELS:
        raise OSError(f"{disk.name} has the RAID level {level}, on which writes cannot be traced")
    return RunningWriteTracker(reports_parts=exists(disk / "md"))


def _remove_trace_instance(instance: Path) -> None:
    with suppress(OSError):  # another process reads it
        instance.rmdir()
