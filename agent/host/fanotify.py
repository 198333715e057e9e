"""Tells which files are written through a certain mount, with fanotify.

A container has its own mount of each directory. So a mark on that mount sees only the container's writes, and costs the same
for any number of files. It sees no removal or renaming of a file, and a write to mapped memory only when the file is closed.
But many programs write a temporary file, and then rename it. So the last written files stay open, and are reported again if
their paths change.

All marks share one group, because a host allows only 128 of those by default. The listeners of one mount share its mark.
"""

import asyncio
import ctypes
import os
import re
import stat
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from swarm.host.linux import checked, libc

# from linux/fanotify.h
_CLOEXEC, _NONBLOCK = 0x1, 0x2
_MODIFY, _CLOSE_WRITE, _OPEN, _OVERFLOW = 0x2, 0x8, 0x20, 0x4000
_ADD, _REMOVE, _MOUNT = 0x1, 0x2, 0x10
_EVENT = struct.Struct("=IBBHQii")  # struct fanotify_event_metadata
_AT_FDCWD = -100

EVENTS_PER_READ = 64  # each opens a descriptor
MAX_READS = 512  # enough for the kernel's whole queue
# Some programs open all files for writing. A mount's closes are no longer reported once each of its listeners has had so many
# without a write.
MAX_IDLE_CLOSES = 1000
PAUSE = 0.2  # seconds between two reads. Meanwhile the kernel merges the events of a busy log.
MAX_FOLLOWED, FOLLOWED_FOR = 16, 300.0  # files of each listener, and seconds
FOLLOW_INTERVAL = 1.0  # seconds
_DELETED = " (deleted)"


@dataclass(eq=False)
class WriteListener:
    """Gets the writes through some mounts, until it is removed."""

    is_changed: Callable[[os.stat_result], bool]  # judges a file that was open for writing, but got no `write`
    on_write: Callable[[str], None]  # gets the file's path in the container
    on_overflow: Callable[[], None]  # a write may have been missed
    idle_closes: int = 0
    followed: dict[tuple[int, int], _WrittenFile] = field(default_factory=dict)  # by device and inode, oldest first


@dataclass(frozen=True)
class _Mark:
    listener: WriteListener
    target: Path
    root: Path  # the kernel's name for `target`, with the links resolved

    def path_of(self, link: str) -> str:
        """The kernel's path of a file begins at its mount, once the container has exited."""
        path = Path(link.removesuffix(_DELETED))
        return str(self.target / path.relative_to(self.root if path.is_relative_to(self.root) else "/"))


@dataclass(eq=False)
class _WrittenFile:
    mark: _Mark
    descriptor: int
    written_at: float
    link: str = ""  # the last one that was reported


class MountWatcher:
    """The marks of one process. They end with it."""

    def __init__(self) -> None:
        self._group = -1
        self._marks: dict[int, dict[WriteListener, _Mark]] = {}  # by the id of the mount
        self._timer: asyncio.TimerHandle | None = None

    def add(self, descriptor: int, target: Path, listener: WriteListener) -> None:
        """Watches the mount of an open file or directory, which the container has at `target`. Raises OSError."""
        if self._group < 0:
            group = libc.fanotify_init(_CLOEXEC | _NONBLOCK, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            self._group = checked(group, "fanotify_init")
            self._listen()
        mount, mark = _mount_id(descriptor), _Mark(listener, target, Path(_link(descriptor)))
        # The kernel reuses the id of a mount that is gone. That mount's listeners must not get the writes of this one.
        others = self._marks.get(mount, {}) if self._is_marked(descriptor) else {}
        self._marks[mount] = others | {listener: mark}
        self._mark(_ADD, _MODIFY | _CLOSE_WRITE, descriptor)

    def remove(self, listener: WriteListener) -> None:
        """Removes the listener. Its marks go with their mounts, or at their next event."""
        for marks in self._marks.values():
            marks.pop(listener, None)
        self._marks = {mount: marks for mount, marks in self._marks.items() if marks}
        while listener.followed:
            os.close(listener.followed.popitem()[1].descriptor)
        if not self._marks and self._group >= 0:
            self._stop_listening()
            os.close(self._group)
            self._group = -1

    def flush(self) -> None:
        """Delivers the writes that have happened by now."""
        for _ in range(MAX_READS):
            if self._group < 0 or not self._read():
                break
        self._follow_all()

    @property
    def _listeners(self) -> set[WriteListener]:
        return {listener for marks in self._marks.values() for listener in marks}

    def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_reader(self._group, self._read_and_pause)
        if any(each.followed for each in self._listeners):
            self._timer = loop.call_later(FOLLOW_INTERVAL, self._read_and_pause)

    def _stop_listening(self) -> None:
        asyncio.get_running_loop().remove_reader(self._group)
        if self._timer is not None:
            self._timer.cancel()

    def _read_and_pause(self) -> None:
        if self._read() == EVENTS_PER_READ:
            return  # more are waiting
        self._follow_all()
        if self._group >= 0:
            self._stop_listening()
            self._timer = asyncio.get_running_loop().call_later(PAUSE, self._listen)

    def _read(self) -> int:
        """Reads and delivers waiting events. Returns their number."""
        try:
            events = os.read(self._group, EVENTS_PER_READ * _EVENT.size)
        except BlockingIOError:
            return 0
        except OSError:  # the kernel could not open an event's file, and has dropped the event
            self._overflow()
            return 1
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
        return len(events) // _EVENT.size

    def _deliver(self, mask: int, descriptor: int) -> None:
        marks, file = list(self._marks.get(_mount_id(descriptor), {}).values()), os.fstat(descriptor)
        is_idle = True
        for mark in marks:
            if stat.S_ISREG(file.st_mode) and (mask & _MODIFY or mark.listener.is_changed(file)):
                _note_write(mark, descriptor, file)
                is_idle = False
            else:
                mark.listener.idle_closes += 1
        if not marks:
            self._unmark(_MODIFY | _CLOSE_WRITE, descriptor)
        elif is_idle and all(each.listener.idle_closes >= MAX_IDLE_CLOSES for each in marks):
            self._unmark(_CLOSE_WRITE, descriptor)

    def _follow_all(self) -> None:
        for listener in self._listeners:
            for key in list(listener.followed):
                _follow(listener, key)

    def _overflow(self) -> None:
        for listener in self._listeners:
            listener.on_overflow()

    def _is_marked(self, descriptor: int) -> bool:
        """Asks the kernel to remove an event that no mark has. That fails if the mount has no mark."""
        try:
            self._mark(_REMOVE, _OPEN, descriptor)
        except OSError:
            return False
        return True

    def _unmark(self, mask: int, descriptor: int) -> None:
        with suppress(OSError):  # an earlier event has removed the mark, or closed the group
            self._mark(_REMOVE, mask, descriptor)

    def _mark(self, action: int, mask: int, descriptor: int) -> None:
        path = f"/proc/self/fd/{descriptor}".encode()  # the call refuses a descriptor with O_PATH
        result = libc.fanotify_mark(self._group, action | _MOUNT, ctypes.c_uint64(mask), _AT_FDCWD, path)
        checked(result, "fanotify_mark")


def _note_write(mark: _Mark, descriptor: int, file: os.stat_result) -> None:
    """Reports a written file, and begins to follow it. That may remove the listener."""
    key, listener = (file.st_dev, file.st_ino), mark.listener
    _forget(listener, key)
    listener.followed[key] = _WrittenFile(mark, os.dup(descriptor), time.monotonic())
    _follow(listener, key)
    if len(listener.followed) > MAX_FOLLOWED:
        _follow(listener, oldest := next(iter(listener.followed)))
        _forget(listener, oldest)


def _follow(listener: WriteListener, key: tuple[int, int]) -> None:
    """Reports a written file if its path is new. That may remove the listener."""
    if (file := listener.followed.get(key)) is None:
        return
    try:
        link = _link(file.descriptor)
        has_other_name = link.endswith(_DELETED) and os.fstat(file.descriptor).st_nlink > 0
    except OSError:  # its path is too long
        link, has_other_name = file.link, True
    if has_other_name or link.endswith(_DELETED) or time.monotonic() - file.written_at > FOLLOWED_FOR:
        _forget(listener, key)
    if has_other_name:
        listener.on_overflow()
    if link != file.link:
        file.link = link
        listener.on_write(file.mark.path_of(link))


def _forget(listener: WriteListener, key: tuple[int, int]) -> None:
    if (file := listener.followed.pop(key, None)) is not None:
        os.close(file.descriptor)


def _link(descriptor: int) -> str:
    return str(Path(f"/proc/self/fd/{descriptor}").readlink())


def _mount_id(descriptor: int) -> int:
    return int(re.findall(r"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{descriptor}").read_text())[0])
