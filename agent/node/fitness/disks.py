"""Finds a disk that takes no synced write.

A busy disk may need a minute for one, but it completes other writes meanwhile. So a disk hangs only if the kernel's count of
completed writes stands still too. A full disk is not unfit: it has a problem of its own, and removing files helps.

Synced writes wear flash memory. So on the disk with the state, most probes store nothing: a write of no bytes waits if the file
system is frozen, and an uncached read waits if the device hangs. A probe does write if the disk is in use or read-only.
"""

import errno
import itertools
import os
import queue
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from swarm.text.escaping import visible
from swarm.v1.types_pb2 import HostFault

from agent.host.disk import text_or_empty
from agent.node.host_problems import disks

PROBE_ROUNDS = 5  # between two probes
WRITE_PROBES = 60  # between two writes to an idle disk
HUNG_ROUNDS = 12  # in which neither our write nor any other was completed
UNCOUNTED_HUNG_ROUNDS = 60  # the same for file systems without one block device, such as Btrfs and ZFS
_BROKEN = (errno.EIO, errno.EROFS, errno.EUCLEAN)
_WRITES, _IN_FLIGHT, _DISCARDS = 4, 8, 11  # columns of a block device's `stat`


def _counters(device: int) -> list[str]:
    return text_or_empty(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")).split()


def completed_writes(device: int) -> int | None:
    """How many writes and discards the device has completed; a trim delays writes too.

    None if the kernel does not count them."""
    columns = _counters(device)
    return (int(columns[_WRITES]) + int(columns[_DISCARDS]) or None) if len(columns) > _DISCARDS else None


def hang_at(place: Path) -> HostFault:
    return HostFault(kind=HostFault.KIND_DISK_HANGS, detail=visible(str(place)))


def _write_synced(file: IO[bytes]) -> None:
    os.pwrite(file.fileno(), b"1", 0)
    os.fdatasync(file.fileno())


def _touch_without_wear(file: IO[bytes]) -> None:
    os.pwrite(file.fileno(), b"", 0)
    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    os.pread(file.fileno(), 1, 0)


def _is_idle(file: IO[bytes]) -> bool:
    """Whether the file's disk is writable, and the kernel counts no request in flight."""
    in_flight = _counters(os.fstat(file.fileno()).st_dev)[_IN_FLIGHT : _IN_FLIGHT + 1]
    return in_flight == ["0"] and not os.fstatvfs(file.fileno()).f_flag & os.ST_RDONLY


class DiskProbe:
    """Probes each disk below `state`, in a thread that runs until `close`. Its files have no names."""

    def __init__(self, state: Path, count: Callable[[int], int | None] = completed_writes) -> None:
        self._state, self._count = state, count
        self._orders: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self._place, self._device = state, state.stat().st_dev  # of the thread's current write
        self._error = ""  # of the last write
        self._idle_rounds = self._stuck_rounds = 0
        self._completed: int | None = None
        self.is_writing = False
        threading.Thread(target=self._run, name="disk-probe", daemon=True).start()

    def close(self) -> None:
        self._orders.put(False)

    def round(self) -> HostFault | None:
        """Judges the disk by its last probe. Never blocks."""
        if self.is_writing:
            before, self._completed = self._completed, self._count(self._device)
            self._stuck_rounds = self._stuck_rounds + 1 if self._completed == before else 1
            if self._stuck_rounds >= (UNCOUNTED_HUNG_ROUNDS if self._completed is None else HUNG_ROUNDS):
                return hang_at(self._place)
        else:
            self._idle_rounds += 1
            if self._error or self._idle_rounds >= PROBE_ROUNDS:  # a single error is withdrawn before a verdict
                self._idle_rounds, self._stuck_rounds, self.is_writing = 0, 0, True
                self._orders.put(True)
        error = self._error
        return HostFault(kind=HostFault.KIND_DISK_FAILS, detail=visible(error)) if error else None

    def _run(self) -> None:
        while True:
            try:
                self._write_on_order()
            except OSError as error:
                self._error = f"{self._place}: {error.strerror}" if error.errno in _BROKEN else ""
                self.is_writing = False
            else:
                return

    def _write_on_order(self) -> None:
        """Probes each disk with a write whenever an order arrives.

        The file in `state` stays open, because overwriting it needs no commit of the journal. On a further disk, an open
        file would prevent an unmount."""
        with ExitStack() as files:
            kept, probes = None, itertools.count()  # they begin again after an error
            while self._orders.get():
                for place in disks(self._state):
                    self._place, self._device = place, place.stat().st_dev
                    if place == self._state:
                        kept = kept or files.enter_context(tempfile.TemporaryFile(dir=place))
                        if next(probes) % WRITE_PROBES and _is_idle(kept):
                            _touch_without_wear(kept)
                        else:
                            _write_synced(kept)
                    else:
                        with tempfile.TemporaryFile(dir=place) as file:
                            _write_synced(file)
                self._error, self.is_writing = "", False
