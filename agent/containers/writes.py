"""Finds out in which of its mounts a container changes a file. It stops looking at a mount after the first change.

The kernel reports the container's writes at once (`agent.host.fanotify`), but only while this process runs. For the time
in which nothing watched, one search goes by the times of the files. It cannot tell who changed them. A stamp file keeps this
time short: it says until when nothing was missed.
"""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.process import run
from swarm.host.threads import in_own_thread

from agent.host.fanotify import MountWatcher, WriteListener
from agent.host.file_systems import Storage
from agent.host.mount_calls import open_in_root

log = logging.getLogger(__name__)

STAMP_INTERVAL = 30.0  # seconds
OPEN_TIMEOUT = 10.0  # seconds
SEARCH_TIMEOUT = 3600.0  # seconds
LAST_SEARCH_TIMEOUT = 10.0  # seconds that a container's exit waits for a search
_CLOCK_REALTIME_COARSE = 5  # from linux/time.h


@dataclass(frozen=True)
class WatchedMount:
    """A mount of a container. If an image has filled it, only files with contents count, and not a change of the owner."""

    target: str
    storage: Storage
    is_filled: bool = False


def file_time() -> float:
    """The time that a file gets if it is changed now. It lags behind the usual clock."""
    return time.clock_gettime(_CLOCK_REALTIME_COARSE)


class WriteWatch:
    """Watches the places of one container through all its runs. `on_change` is called once for each place."""

    def __init__(self, kernel: MountWatcher, stamp: Path, on_change: Callable[[WatchedMount], None]) -> None:
        self._kernel, self._stamp, self._on_change = kernel, stamp, on_change
        self._listeners: dict[WatchedMount, WriteListener] = {}  # of the places without a change
        self._gaps: dict[WatchedMount, float] = {}  # since when a change may have been missed
        self._unmarked: set[WatchedMount] = set()  # the kernel does not watch these, so their gaps never close
        self._seen_until = 0.0

    def seen_until(self) -> float | None:
        """Until when this or an earlier process has missed no change. None if none has watched the container."""
        try:
            return self._stamp.stat().st_mtime
        except OSError:
            return None

    async def add(self, place: WatchedMount, pid: int, missed_since: float | None = None) -> None:
        """Watches a place of the container whose process is `pid`, or 0 if it has exited.

        Without `missed_since`, the container must not have started yet."""
        now = file_time()
        self._seen_until = self._seen_until or now
        if missed_since is not None:
            self._gaps.setdefault(place, missed_since)
        is_changed = partial(_is_changed, place, missed_since or now)
        listener = self._listeners.setdefault(
            place, WriteListener(is_changed, partial(self._note, place), partial(self._miss, place))
        )
        self._unmarked.discard(place)
        try:
            if pid:
                await self._mark(place, pid, listener)
        except OSError as error:
            log.info("%s is searched for changes, because it cannot be watched: %s", place.storage.path, error)
            self._unmarked.add(place)
            self._gaps.setdefault(place, now)
        self._write_stamp(min(self._gaps.values(), default=now), only_first=True)

    async def run(self) -> None:
        """Searches the gaps, and keeps the stamp current. Returns when all places have changed."""
        while self._listeners:
            await self._search()
            self._catch_up()
            await asyncio.sleep(STAMP_INTERVAL)

    async def settle(self) -> None:
        """Reports all changes so far, and ends the watch. A place counts as changed if its search takes too long."""
        self._kernel.flush()
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_SEARCH_TIMEOUT):
                self._unmarked.clear()
                await self._search()
        for place in list(self._gaps):
            self._note(place)
        self.close()

    def close(self) -> None:
        """Stops watching. The next agent process searches for what changes from now on."""
        self._catch_up()
        while self._listeners:
            self._kernel.remove(self._listeners.popitem()[1])

    async def _mark(self, place: WatchedMount, pid: int, listener: WriteListener) -> None:
        descriptors = await in_own_thread(partial(_open_mounts, place, pid), OPEN_TIMEOUT)
        try:
            for descriptor in descriptors:
                self._kernel.add(descriptor, listener)
        finally:
            _close(descriptors)

    async def _search(self) -> None:
        async def search(place: WatchedMount, since: float) -> None:
            began = file_time()
            if await _has_newer_file(place, since):
                self._note(place)
            elif place in self._unmarked:
                self._gaps[place] = began
            else:
                self._gaps.pop(place, None)

        found = await asyncio.gather(*(search(*gap) for gap in self._gaps.items()), return_exceptions=True)
        for error in filter(None, found):  # its gap stays
            if not isinstance(error, SwarmError):
                raise error
            log.warning("a search for changed files failed: %s", error)

    def _note(self, place: WatchedMount) -> None:
        self._gaps.pop(place, None)
        self._unmarked.discard(place)
        if (listener := self._listeners.pop(place, None)) is not None:
            self._kernel.remove(listener)
            self._on_change(place)

    def _miss(self, place: WatchedMount) -> None:
        self._gaps.setdefault(place, self._seen_until)

    def _catch_up(self) -> None:
        if self._listeners:
            now = file_time()
            self._kernel.flush()
            self._seen_until = min(self._gaps.values(), default=now)
            self._write_stamp(self._seen_until)

    def _write_stamp(self, at: float, *, only_first: bool = False) -> None:
        with suppress(OSError):  # then the next process searches a longer time
            self._stamp.touch(exist_ok=not only_first)
            os.utime(self._stamp, (at, at))


def _is_changed(place: WatchedMount, since: float, file: os.stat_result) -> bool:
    return file.st_mtime >= since and (file.st_size > 0 or not place.is_filled)


async def _has_newer_file(place: WatchedMount, since: float) -> bool:
    """Whether a file of the mount has changed since this time. Raises SwarmError."""
    moment = f"@{since - 1e-6:.6f}"
    is_new = ("-size", "+0", "-newermt", moment) if place.is_filled else ("-newerct", moment)
    command = ["nice", "find", *map(str, place.storage.local), "-xdev", "-type", "f", *is_new, "-print", "-quit"]
    return bool((await run(command, timeout=SEARCH_TIMEOUT, check=False)).stdout)


def _open_mounts(place: WatchedMount, pid: int) -> list[int]:
    """Opens the container's own mounts of the place's local file systems. Raises OSError."""
    root, opened = os.open(f"/proc/{pid}/root", os.O_PATH), list[int]()
    try:
        for point in place.storage.local:
            inside = Path(place.target, point.relative_to(place.storage.path))
            try:
                opened.append(_open_same(root, inside, point))
            except FileNotFoundError:  # one below the place may be hidden by another mount of the container
                if point == place.storage.path:
                    raise
    except OSError:
        _close(opened)
        raise
    finally:
        os.close(root)
    return opened


def _open_same(root: int, inside: Path, outside: Path) -> int:
    wanted, descriptor = outside.stat(), open_in_root(root, bytes(inside), os.O_PATH)
    if not os.path.samestat(os.fstat(descriptor), wanted):
        os.close(descriptor)
        raise FileNotFoundError(f"the container has other files at {inside}")
    return descriptor


def _close(descriptors: Iterable[int]) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
