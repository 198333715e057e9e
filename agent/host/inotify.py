"""Watches directories for changes with inotify, so that logs can be followed and rotated.

It does not report what changed: every event means "check again".
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

from asyncinotify import Inotify, Mask, Watch

POLL_PERIOD = 0.5  # seconds, if other programs have used up the host's instances or watches
_RENAMES = Mask.MOVED_TO | Mask.MASK_ADD | Mask.ONESHOT
_ALL_CHANGES = _RENAMES | Mask.MODIFY | Mask.CREATE | Mask.DELETE | Mask.DELETE_SELF


class SharedWatch:
    """Watches many directories with one inotify instance, because a host allows only 128 of those by default.

    Call `once` inside a `with` block of it. The instance is closed when the last of these blocks ends."""

    def __init__(self) -> None:
        self._opened: tuple[Inotify, asyncio.Task[None]] | None = None
        self._users = 0
        self._waiting: dict[Watch, set[asyncio.Event]] = {}

    def __enter__(self) -> SharedWatch:
        self._users += 1
        return self

    def __exit__(self, *_: object) -> None:
        self._users -= 1
        if not self._users and self._opened is not None:
            (_inotify, reader), self._opened = self._opened, None
            reader.cancel()

    @contextlib.contextmanager
    def once(self, directory: Path, *, writes: bool) -> Iterator[Callable[[], Awaitable[object]]]:
        """Yields a function that waits for the next rename in the directory, and with `writes` for any other change too.

        Later changes cost nothing until the next call. If the directory cannot be watched, the wait lasts POLL_PERIOD."""
        try:
            inotify = self._instance()
            watch = inotify.add_watch(directory, _ALL_CHANGES if writes else _RENAMES)
        except OSError:
            yield partial(asyncio.sleep, POLL_PERIOD)
            return
        changed = asyncio.Event()
        self._waiting.setdefault(watch, set()).add(changed)
        try:
            yield changed.wait
        finally:
            self._waiting[watch].remove(changed)
            if not self._waiting[watch]:
                del self._waiting[watch]
                with contextlib.suppress(OSError):  # its event has removed it
                    inotify.rm_watch(watch)

    def _instance(self) -> Inotify:
        if self._opened is None:
            inotify = Inotify()
            reader = asyncio.create_task(self._read(inotify))
            reader.add_done_callback(lambda _: inotify.close())
            self._opened = inotify, reader
        return self._opened[0]

    async def _read(self, inotify: Inotify) -> None:
        async for event in inotify:
            for watch in self._waiting.keys() if Mask.Q_OVERFLOW in event else self._waiting.keys() & {event.watch}:
                for changed in self._waiting[watch]:
                    changed.set()
