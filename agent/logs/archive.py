"""Keeps the logs of tasks that the managers have removed.

Each log has a directory with its files and a description. The description is written last, so a directory without one is
the leftover of a crash. The disk is the only state. `retention` decides how long a log stays.
"""

import asyncio
import contextlib
import logging
import os
import shutil
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.clock import Clock
from swarm.host import durable
from swarm.v1.node_pb2 import ArchivedLog

from agent.logs.files import NumberedFile, files_with_output
from agent.logs.masked import masked_end
from agent.logs.retention import Retention

log = logging.getLogger(__name__)

SHORTEST_PAUSE, LONGEST_PAUSE = 5.0, 600.0  # seconds between two checks of the limits
_DESCRIPTION = "description"


class LogArchive:
    def __init__(self, directory: Path, retention: Retention, clock: Clock) -> None:
        self._directory, self._retention, self._clock = directory, retention, clock
        self._writing = asyncio.Lock()
        self._grown = asyncio.Event()
        self._known: dict[str, ArchivedLog] = {}  # by the task's id; a description never changes

    async def add(self, path: Path, description: ArchivedLog) -> None:
        """Archives the complete log at `path`, unless it is empty. The caller removes the original.

        A failure is only logged, because a full disk must not keep a task from being removed."""
        try:
            if self._retention.age and (files := files_with_output(path)):
                async with self._writing:
                    self._grown.set()
                    await asyncio.to_thread(self._store, files, description)
        except OSError as error:
            log.warning("task %s: its log cannot be archived: %s", description.task_id, error)

    def _store(self, files: Sequence[NumberedFile], description: ArchivedLog) -> None:
        """Takes the newest files that fit into the archive."""
        if self._read(description.task_id) is not None:  # an earlier agent process was killed after this step
            return
        directory = self._directory / description.task_id
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700, parents=True)
        stored = ArchivedLog()
        stored.CopyFrom(description)
        for file in reversed(files):
            source = file.compressed_path if file.is_compressed else file.path
            size = stored.size_bytes + source.stat().st_size
            if size > self._retention.size:
                break
            try:
                os.link(source, directory / source.name)
            except OSError:  # the containers are on another disk
                shutil.copy2(source, directory)
            stored.size_bytes = size
        if stored.size_bytes:
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(masked_end(files[0].path), directory)
            durable.write_atomically(directory / _DESCRIPTION, stored.SerializeToString())

    def _ids(self) -> list[str]:
        try:
            return os.listdir(self._directory)  # noqa: PTH208
        except FileNotFoundError:
            return []

    def _read(self, task_id: str) -> ArchivedLog | None:
        try:
            found = ArchivedLog.FromString((self._directory / task_id / _DESCRIPTION).read_bytes())
        except FileNotFoundError, NotADirectoryError, DecodeError:
            return None
        return found if found.task_id == task_id else None

    async def all(self) -> list[ArchivedLog]:
        """Lists the archived logs. Raises OSError. Callers must not change the results."""

        def described() -> dict[str, ArchivedLog]:
            return {id_: found for id_ in self._ids() if (found := self._known.get(id_) or self._read(id_))}

        self._known = await asyncio.to_thread(described)
        return list(self._known.values())

    def path_of(self, archived: ArchivedLog) -> Path:
        """The path for `agent.logs.reading`."""
        return self._directory / archived.task_id / "log"

    async def remove(self, choose: Callable[[list[ArchivedLog]], Iterable[ArchivedLog]]) -> list[ArchivedLog]:
        """Deletes and returns the logs that `choose` picks among all. Also deletes leftovers. Raises OSError."""
        async with self._writing:
            found = await self.all()
            chosen = list(choose(found))
            staying = {each.task_id for each in found} - {each.task_id for each in chosen}
            for task_id in set(self._ids()) - staying:
                await asyncio.to_thread(shutil.rmtree, self._directory / task_id, True)
        return chosen

    async def run(self) -> None:
        """Keeps the archive within its limits, until it is cancelled."""
        while True:
            self._grown.clear()
            try:
                await self.remove(lambda found: self._retention.surplus(found, self._clock.wall()))
            except OSError as error:  # short of file descriptors for a moment
                log.warning("old logs cannot be deleted now: %s", error)
            await asyncio.sleep(SHORTEST_PAUSE)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(LONGEST_PAUSE, self._retention.age or LONGEST_PAUSE)):
                    await self._grown.wait()
