"""Tells when a file is written through a certain mount, with fanotify.

A container has its own mount of each directory. So a mark on that mount sees only the container's writes, and costs the same
for any number of files. It sees no removal or renaming of a file, and a write to mapped memory only when the file is closed.

All marks share one group, because a host allows only 128 of those by default.
"""

import asyncio
import ctypes
import os
import re
import stat
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.host.linux import checked, libc

# from linux/fanotify.h
_CLOEXEC, _NONBLOCK = 0x1, 0x2
_MODIFY, _CLOSE_WRITE, _OVERFLOW = 0x2, 0x8, 0x4000
_ADD, _REMOVE, _MOUNT = 0x1, 0x2, 0x10
_EVENT = struct.Struct("=IBBHQii")  # struct fanotify_event_metadata
_AT_FDCWD = -100

EVENTS_PER_READ = 64  # each opens a descriptor
MAX_READS = 512  # enough for the kernel's whole queue
# After so many closes without a write, a mount's closes are no longer reported. Some programs open all files for writing.
MAX_IDLE_CLOSES = 1000


@dataclass(eq=False)
class WriteListener:
    """Waits for the first write through some mounts."""

    is_changed: Callable[[os.stat_result], bool]  # judges a file that was open for writing, but got no `write`
    on_write: Callable[[], None]
    on_overflow: Callable[[], None]  # a write may have been missed
    idle_closes: int = 0


class MountWatcher:
    """The marks of one process. They end with it."""

    def __init__(self) -> None:
        self._group = -1
        self._listeners: dict[int, WriteListener] = {}  # by the id of the mount

    def add(self, descriptor: int, listener: WriteListener) -> None:
        """Watches the mount of an open file or directory. Raises OSError."""
        if self._group < 0:
            group = libc.fanotify_init(_CLOEXEC | _NONBLOCK, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            self._group = checked(group, "fanotify_init")
            asyncio.get_running_loop().add_reader(self._group, self._read)
        self._listeners[_mount_id(descriptor)] = listener
        self._mark(_ADD, _MODIFY | _CLOSE_WRITE, descriptor)

    def remove(self, listener: WriteListener) -> None:
        """Removes the listener. Its marks go with their mounts, or at their next event."""
        self._listeners = {mount: each for mount, each in self._listeners.items() if each is not listener}
        if not self._listeners and self._group >= 0:
            asyncio.get_running_loop().remove_reader(self._group)
            os.close(self._group)
            self._group = -1

    def flush(self) -> None:
        """Delivers the writes that have happened by now."""
        for _ in range(MAX_READS):
            if self._group < 0 or not self._read():
                return

    def _read(self) -> bool:
        """Reads and delivers waiting events. Returns False if there was none."""
        try:
            events = os.read(self._group, EVENTS_PER_READ * _EVENT.size)
        except BlockingIOError:
            return False
        except OSError:  # the kernel could not open an event's file, and has dropped the event
            self._overflow()
            return True
        for *_, mask, descriptor, _pid in _EVENT.iter_unpack(events):
            if mask & _OVERFLOW:
                self._overflow()
                continue
            try:
                self._deliver(mask, descriptor)
            except OSError:
                self._overflow()
            finally:
                os.close(descriptor)
        return True

    def _deliver(self, mask: int, descriptor: int) -> None:
        listener, file = self._listeners.get(_mount_id(descriptor)), os.fstat(descriptor)
        if listener is None:
            self._unmark(_MODIFY | _CLOSE_WRITE, descriptor)
        elif stat.S_ISREG(file.st_mode) and (mask & _MODIFY or listener.is_changed(file)):
            self._unmark(_MODIFY | _CLOSE_WRITE, descriptor)
            self.remove(listener)
            listener.on_write()
        else:
            listener.idle_closes += 1
            if listener.idle_closes >= MAX_IDLE_CLOSES:
                self._unmark(_CLOSE_WRITE, descriptor)

    def _overflow(self) -> None:
        for listener in set(self._listeners.values()):
            listener.on_overflow()

    def _unmark(self, mask: int, descriptor: int) -> None:
        with suppress(OSError):  # an earlier event has removed the mark, or closed the group
            self._mark(_REMOVE, mask, descriptor)

    def _mark(self, action: int, mask: int, descriptor: int) -> None:
        path = f"/proc/self/fd/{descriptor}".encode()  # the call refuses a descriptor with O_PATH
        result = libc.fanotify_mark(self._group, action | _MOUNT, ctypes.c_uint64(mask), _AT_FDCWD, path)
        checked(result, "fanotify_mark")


def _mount_id(descriptor: int) -> int:
    return int(re.findall(r"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_text())[0])
