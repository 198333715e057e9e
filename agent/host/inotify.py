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

from agent.host.mount_calls import libc

# from linux/inotify.h
_MODIFY, _MOVED_TO, _CREATE, _DELETE, _DELETE_SELF = 0x2, 0x80, 0x100, 0x200, 0x400
_ADD_TO_MASK, _ONE_SHOT = 0x20000000, 0x80000000
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name that follows
_WRITES = _MODIFY | _CREATE | _DELETE | _DELETE_SELF
POLL_PERIOD = 0.5  # seconds, if the host has no watches left


class SharedWatch:
    """Watches many directories with one inotify instance, because a host allows only 128 of those by default.

    Call `once` inside a `with` block of it. The instance is closed when the last of these blocks ends."""

    def __init__(self) -> None:
        self._descriptor = -1
        self._users = 0
        self._waiting: dict[int, set[asyncio.Event]] = {}  # by watch

    def __enter__(self) -> SharedWatch:
        self._users += 1
        return self

    def __exit__(self, *_: object) -> None:
        self._users -= 1
        if not self._users and self._descriptor >= 0:
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)
            self._descriptor = -1

    @contextlib.contextmanager
    def once(self, directory: Path, *, writes: bool) -> Iterator[asyncio.Event]:
        """Yields an event that is set at the next rename in the directory, and with `writes` at any other change too.

        Later changes cost nothing until the next call. If the directory cannot be watched, the event is set after
        POLL_PERIOD."""
        loop, changed = asyncio.get_running_loop(), asyncio.Event()
        if self._descriptor < 0:
            self._descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            if self._descriptor >= 0:
                loop.add_reader(self._descriptor, self._read)
        mask = ctypes.c_uint32(_MOVED_TO | _ADD_TO_MASK | _ONE_SHOT | (_WRITES if writes else 0))
        watch = libc.inotify_add_watch(self._descriptor, os.fsencode(directory), mask)
        timer = loop.call_later(POLL_PERIOD, changed.set) if watch < 0 else None
        self._waiting.setdefault(watch, set()).add(changed)
        try:
            yield changed
        finally:
            if timer is not None:
                timer.cancel()
            self._waiting[watch].remove(changed)
            if not self._waiting[watch]:
                del self._waiting[watch]
                libc.inotify_rm_watch(self._descriptor, watch)

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            data, position = os.read(self._descriptor, 64 * 1024), 0
            while position < len(data):
                watch, _, _, length = _EVENT.unpack_from(data, position)
                position += _EVENT.size + length
                overflow = watch < 0
                for number in self._waiting.keys() if overflow else self._waiting.keys() & {watch}:
                    for changed in self._waiting[number]:
                        changed.set()
