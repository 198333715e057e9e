"""Watches directories for changes with inotify, so that logs can be followed and rotated.

Python has no inotify binding, so this module calls the C library. It does not report what changed: every event means
"check again".
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from agent.host.mount_calls import last_error, libc
from agent.host.processes import readable

# from linux/inotify.h
_MODIFY, _MOVED_TO, _CREATE, _DELETE, _DELETE_SELF = 0x2, 0x80, 0x100, 0x200, 0x400
_ONLY_DIRECTORY, _ONE_SHOT = 0x01000000, 0x80000000
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name that follows
_EVENTS = _MODIFY | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _ONLY_DIRECTORY
POLL_PERIOD = 0.5  # seconds, if the host has no watches left


class DirectoryWatch:
    """Waits for changes directly in a directory.

    Raises OSError if the directory does not exist or the host's limit of watches is reached.
    """

    def __init__(self, directory: Path) -> None:
        self._descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1", str(directory))
        if libc.inotify_add_watch(self._descriptor, os.fsencode(directory), _EVENTS) < 0:
            error = last_error(directory)
            os.close(self._descriptor)
            raise error

    def __enter__(self) -> DirectoryWatch:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)

    async def changed(self) -> None:
        """Waits for the next change. Changes since the last call count as one."""
        await readable(self._descriptor)
        with contextlib.suppress(BlockingIOError):
            os.read(self._descriptor, 64 * 1024)


class SharedWatch:
    """Watches many directories with one inotify instance, because a host allows only 128 of those by default."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._waiting: dict[int, asyncio.Event] = {}

    @contextlib.contextmanager
    def once(self, directory: Path, *, writes: bool) -> Iterator[asyncio.Event]:
        """Yields an event that is set at the next rename in the directory, and with `writes` also at the next write.

        If the directory cannot be watched, the event is set after POLL_PERIOD. A directory has one watcher at a time."""
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        if self._descriptor < 0:
            self._descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            if self._descriptor >= 0:
                loop.add_reader(self._descriptor, self._read)
        mask = ctypes.c_uint32(_MOVED_TO | _ONE_SHOT | (_MODIFY if writes else 0))
        watch = libc.inotify_add_watch(self._descriptor, os.fsencode(directory), mask)
        timer = loop.call_later(POLL_PERIOD, changed.set) if watch < 0 else None
        if timer is None:
            self._waiting[watch] = changed
        try:
            yield changed
        finally:
            if timer is not None:
                timer.cancel()
            elif self._waiting.pop(watch, None):
                libc.inotify_rm_watch(self._descriptor, watch)

    def close(self) -> None:
        """Call it when nothing is watched. The next `once` opens a new instance."""
        if self._descriptor >= 0:
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            data, position = os.read(self._descriptor, 64 * 1024), 0
            while position < len(data):
                watch, _, _, length = _EVENT.unpack_from(data, position)
                position += _EVENT.size + length
                overflow = watch < 0
                for number in self._waiting.keys() if overflow else self._waiting.keys() & {watch}:
                    self._waiting[number].set()
