"""Finds out in which of its mounts a container changes a file, and whether that file is data.

The kernel reports the container's writes at once (`agent.host.fanotify`), but only while this process runs. For the time
in which nothing watched, one search goes by the times of the files. It cannot tell who changed them. A stamp file keeps this
time short: it says until when nothing was missed.
"""

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from swarm.host.threads import in_own_thread
from swarm.specs.storage.writers import is_data_file

from agent.host.fanotify import MountWatcher, WriteListener
from agent.host.file_systems import Storage
from agent.host.file_trees import regular_files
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
    """Watches the places of one container through all its runs.

    `on_change` gets a place, and whether the changed file is data. Other files are data only if a database has written them.
    It returns whether the watch of that place may end. Without a `stamp`, no later process continues the watch."""

    def __init__(
        self, kernel: MountWatcher, stamp: Path | None, on_change: Callable[[WatchedMount, bool], bool]
    ) -> None:
        self._kernel, self._stamp, self._on_change = kernel, stamp, on_change
        self._listeners: dict[WatchedMount, WriteListener] = {}  # of the places that are still watched
        self._gaps: dict[WatchedMount, float] = {}  # since when a change may have been missed
        self._unmarked: set[WatchedMount] = set()  # the kernel does not watch these, so their gaps never close
        self._seen_until = 0.0

    def seen_until(self) -> float | None:
        """Until when this or an earlier process has missed no change. None if none has watched the container."""
        try:
            return None if self._stamp is None else self._stamp.stat().st_mtime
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
            place, WriteListener(is_changed, partial(self._note_file, place), partial(self._miss, place))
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
        """Searches the gaps, and keeps the stamp current. Returns when no place is watched any more."""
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
            self._note(place, is_data=True)
        self.close()

    def close(self) -> None:
        """Stops watching. The next agent process searches for what changes from now on."""
        self._catch_up()
        while self._listeners:
            self._kernel.remove(self._listeners.popitem()[1])

    async def _mark(self, place: WatchedMount, pid: int, listener: WriteListener) -> None:
        descriptors = await in_own_thread(partial(_open_mounts, place, pid), OPEN_TIMEOUT)
        try:
            for descriptor, target in descriptors.items():
                self._kernel.add(descriptor, target, listener)
        finally:
            _close(descriptors)

    async def _search(self) -> None:
        async def search(place: WatchedMount, since: float) -> None:
            began = file_time()
            for path in await _newer_files(place, since):
                self._note_file(place, path)
            if place in self._unmarked:
                self._gaps[place] = began
            else:
                self._gaps.pop(place, None)

        found = await asyncio.gather(*(search(*gap) for gap in self._gaps.items()), return_exceptions=True)
        for error in filter(None, found):  # its gap stays
            if not isinstance(error, OSError):
                raise error
            log.warning("a search for changed files failed: %s", error)

    def _note_file(self, place: WatchedMount, path: str) -> None:
        if is_data_file(path, is_database=True):
            self._note(place, is_data=is_data_file(path))

    def _note(self, place: WatchedMount, *, is_data: bool) -> None:
        if place in self._listeners and self._on_change(place, is_data):
            self._gaps.pop(place, None)
            self._unmarked.discard(place)
            self._kernel.remove(self._listeners.pop(place))

    def _miss(self, place: WatchedMount) -> None:
        if place in self._listeners:
            self._gaps.setdefault(place, self._seen_until)

    def _catch_up(self) -> None:
        if self._listeners:
            now = file_time()
            self._kernel.flush()
            self._seen_until = min(self._gaps.values(), default=now)
            self._write_stamp(self._seen_until)

    def _write_stamp(self, at: float, *, only_first: bool = False) -> None:
        if self._stamp is None:
            return
        with suppress(OSError):  # then the next process searches a longer time
            self._stamp.touch(exist_ok=not only_first)
            os.utime(self._stamp, (at, at))


def _is_changed(place: WatchedMount, since: float, file: os.stat_result) -> bool:
    return file.st_mtime >= since and (file.st_size > 0 or not place.is_filled)


async def _newer_files(place: WatchedMount, since: float) -> list[str]:
    """Some files of the mount that have changed since this time, with a data file if there is one. Raises OSError."""
    is_cancelled = threading.Event()

    def search() -> list[str]:
        found: list[str] = []
        for point in place.storage.local:
            inside = Path(place.target, point.relative_to(place.storage.path))
            for file in regular_files(point, is_cancelled.is_set):
                if _is_changed(place, since, file.status) if place.is_filled else file.status.st_ctime >= since:
                    if is_data_file(path := str(inside / file.path)):
                        return [path]
                    found = found or [path]
        return found

    try:
        return await in_own_thread(search, SEARCH_TIMEOUT)
    finally:
        is_cancelled.set()


def _open_mounts(place: WatchedMount, pid: int) -> dict[int, Path]:
    """Opens the container's own mounts of the place's local file systems, and names their paths there. Raises OSError."""
    root, opened = os.open(f"/proc/{pid}/root", os.O_PATH), dict[int, Path]()
    try:
        for point in place.storage.local:
            inside = Path(place.target, point.relative_to(place.storage.path))
            try:
                opened[_open_same(root, inside, point)] = inside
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
