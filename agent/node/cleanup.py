"""Keeps this node's own garbage within limits, and frees it when a disk fills up.

Garbage is the build cache, interrupted transfers, images that only deployments and tasks brought here (`pruning`), the logs
of exited tasks, and the older part of the daemons' logs. A host in no swarm has no limits for images, as in Docker.
On an upgraded host, the limits of age and number begin late (`cleanup_delay`). A short disk is freed at once.
"""

import asyncio
import logging
import os
import shutil
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from swarm.basics.clock import Clock
from swarm.basics.errors import InUse, SwarmError
from swarm.basics.names import DISK_FILLING
from swarm.host.paths import exists

from agent.host.disk import used_percent
from agent.host.trash import TRASH
from agent.images.interface import Pruned
from agent.images.storage.partial import PartialImages
from agent.logs import files as log_files
from agent.logs.archive import LogArchive
from agent.logs.retention import Retention
from agent.node.cleanup_delay import CleanupDelay
from agent.node.host_problems import disk_problems, disks
from agent.node.options import Options
from agent.tasks.views import archived_log_description
from agent.tasks.worker import TaskWorker

log = logging.getLogger(__name__)

PERIOD = 60.0  # seconds between two checks of the disks
AGE_PERIOD = 3600.0  # seconds between two checks of the limits, while no image comes or goes
KEPT_LOGS = Retention(age=30 * 86400.0, size=1 << 30)  # of exited tasks that the managers still list
LOGS_ON_FULL_DISK = Retention(age=float("inf"), size=16 << 20, count=100)
DAEMON_LOG_BYTES = 16 << 20


class CleanedStore(Protocol):
    directory: Path

    @property
    def partial(self) -> PartialImages: ...

    def stamp(self) -> object: ...

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned: ...

    async def remove_surplus(self, of_tasks: Collection[str], now: float) -> Pruned: ...


@dataclass(eq=False)
class Cleanup:
    """Removes old images and logs from the node.

    `tasks` returns the node's tasks, also the exited ones. It returns None unless a manager has listed them."""

    options: Options
    images: CleanedStore
    archive: LogArchive
    tasks: Callable[[], Collection[TaskWorker] | None]
    clock: Clock
    delay: CleanupDelay
    _checked: object = None

    async def run(self) -> None:
        """Frees the space of old images, logs and other leftovers regularly, until cancelled."""
        on_short_disk = TRASH.until_empty, self._free_images, self._limit_logs
        steps = self.images.partial.limit, *on_short_disk, self._limit_garbage, self.delay.store
        while True:
            for step in steps:
                try:
                    await step()
                except (SwarmError, OSError) as error:
                    log.log(logging.INFO if isinstance(error, InUse) else logging.WARNING, "cannot clean up: %s", error)
            await asyncio.sleep(PERIOD)

    def _is_above_threshold(self, *places: Path) -> bool:
        return self.options.image_high_threshold < 100 and self.options.image_high_threshold <= _fullest(*places)

    async def _free_images(self) -> None:
        place = self.images.directory
        if self._is_above_threshold(place):
            before = _fullest(place)
            pruned = await self.images.evict(lambda: _fullest(place) <= self.options.image_low_threshold)
            if pruned.images or pruned.cache:
                log.warning(
                    "the disk was %.0f %% full: removed %d unused images and %d build cache records; now it is %.0f %% full",
                    before, len(pruned.images), len(pruned.cache), _fullest(place),
                )  # fmt: skip

    async def _limit_logs(self) -> None:
        """Logs cannot be fetched again. So they go only shortly before `status` would warn of the disk."""
        state = self.options.state
        is_short = self._is_above_threshold(*disks(state)) and any(disk_problems(state, known=[DISK_FILLING]))
        if is_short and self.tasks() is not None:
            await self._remove_task_logs(LOGS_ON_FULL_DISK)
            await self.archive.remove(lambda found: LOGS_ON_FULL_DISK.surplus(found, self.clock.wall()))
        oldest = self.clock.wall() - KEPT_LOGS.age
        await asyncio.to_thread(_rotate_daemon_logs, state / "logs", float("inf") if is_short else oldest)

    async def _limit_garbage(self) -> None:
        due = self.images.stamp(), self.clock.monotonic() // AGE_PERIOD
        if (tasks := self.tasks()) is None or self.delay.left or due == self._checked:
            return
        of_tasks = {task.status.container.image_digest for task in tasks}
        archive = self.options.log_retention  # a log lasts at least as long as it would there
        await self._remove_task_logs(
            replace(KEPT_LOGS, age=max(KEPT_LOGS.age, archive.age), size=max(KEPT_LOGS.size, archive.size))
        )
        if self.options.image_high_threshold < 100:
            pruned = await self.images.remove_surplus(of_tasks, self.clock.wall())
            if pruned.images:
                log.info("removed %d old images that nothing uses", len(pruned.images))
        self._checked = due

    async def _remove_task_logs(self, retention: Retention) -> None:
        exited = {
            task.task_id: task for task in self.tasks() or () if task.machine.finished and not task.container.needs_log
        }
        logs = [archived_log_description(task.task, task.status, task.container.view) for task in exited.values()]
        for each in logs:
            each.size_bytes, _ = await asyncio.to_thread(
                log_files.size_and_time, exited[each.task_id].container.log_path
            )
        for each in retention.surplus((each for each in logs if each.size_bytes), self.clock.wall()):
            await asyncio.to_thread(log_files.remove, exited[each.task_id].container.log_path)


def _fullest(*places: Path) -> float:
    return max((used_percent(os.statvfs(place)) for place in places if exists(place)), default=0.0)


def _rotate_daemon_logs(directory: Path, oldest: float) -> None:
    """Moves the end of a large NAME.log to NAME.log.1, and removes those from before `oldest`. Raises OSError.

    The daemons keep their files open and append to them, so this copies and truncates."""
    for path in directory.glob("*.log"):
        older = path.with_suffix(".log.1")
        if path.stat().st_size > DAEMON_LOG_BYTES:
            with path.open("r+b") as source:
                with suppress(OSError), older.open("wb") as target:  # on a full disk, the log is only emptied
                    shutil.copymode(path, older)
                    source.seek(-DAEMON_LOG_BYTES, os.SEEK_END)
                    shutil.copyfileobj(source, target)
                source.truncate(0)
        if exists(older) and older.stat().st_mtime < oldest:
            older.unlink()
