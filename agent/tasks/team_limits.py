"""Applies the teams' size limits to volumes, and reports which limits their services have reached on this node.

A *team* is a tenant of the swarm. Its limits restrict the size of each volume, and where its services may connect to.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from swarm.basics.errors import DeadlineExceeded
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.v1.types_pb2 import LimitReport, Task

from agent.host.disk import tree_sizes
from agent.network.interface import DataPlane
from agent.session.mirror import Mirror
from agent.volumes.project_quotas import limit_size
from agent.volumes.store import VolumeStore

INTERVAL = 10.0  # seconds between two checks
# Without project quotas, the node counts the files of each volume.
DUTY_CYCLE = 0.02  # the share of the time that counting one volume may take
COUNT_TIMEOUT = 600.0  # seconds
MAX_COUNT_AGE = 3600.0  # seconds
NEARLY_FULL = 0.9
MAX_REPORTS = 32  # of each kind in a description, whose size is limited


@dataclass(eq=False)
class TeamLimitWatcher:
    """Applies the teams' size limits to volumes, and reports nearly full volumes and refused connections.

    `changed` is called when `reports` has changed. `mirror` returns the node's assignments. The caller must signal
    `assigned` whenever the assignments change."""

    mirror: Callable[[], Mirror]
    volumes: VolumeStore
    data_plane: DataPlane
    changed: Callable[[], None]
    assigned: Pulse = field(default_factory=Pulse)
    _refused: list[LimitReport] = field(default_factory=list)
    _nearly_full: list[LimitReport] = field(default_factory=list)
    _counts: dict[str, tuple[int, float]] = field(default_factory=dict)  # by volume: bytes, and until when they hold

    @property
    def reports(self) -> list[LimitReport]:
        return [*self._refused, *self._nearly_full]

    async def watch_refused_connections(self) -> None:
        while True:
            refused = sorted(await self.data_plane.refused_destinations())[:MAX_REPORTS]
            reports = [LimitReport(service_id=service_id, refused=address) for service_id, address in refused]
            if reports != self._refused:
                self._refused = reports
                self.changed()
            await self._wait_for_next_check()

    async def limit_and_watch_volume_sizes(self) -> None:
        while True:
            reports = [report async for report in self._apply_limits_and_find_nearly_full()][:MAX_REPORTS]
            if reports != self._nearly_full:
                self._nearly_full = reports
                self.changed()
            await self._wait_for_next_check()

    async def _wait_for_next_check(self) -> None:
        await self.assigned.wait_until(lambda: self.reports or self._tasks_with_team_limits())
        await sleep_about(INTERVAL)

    def _tasks_with_team_limits(self) -> dict[str, Task]:
        return {id_: task for id_, task in self.mirror().tasks.items() if task.team_id or task.HasField("team_limits")}

    async def _measure_volume(self, name: str) -> int:
        """The total size of the volume's files in bytes, or 0 if adding them up takes longer than COUNT_TIMEOUT.

        The result is cached. The longer the measurement took, the longer it stays in the cache."""
        now = asyncio.get_running_loop().time
        began = now()
        self._counts = {volume: count for volume, count in self._counts.items() if count[1] > began}
        if name not in self._counts:
            size = 0
            with suppress(DeadlineExceeded):
                (size,) = await tree_sizes([self.volumes.path(name)], timeout=COUNT_TIMEOUT)
            self._counts[name] = size, now() + min(MAX_COUNT_AGE, (now() - began) / DUTY_CYCLE)
        return self._counts[name][0]

    async def _apply_limits_and_find_nearly_full(self) -> AsyncIterator[LimitReport]:
        tasks = self._tasks_with_team_limits()
        users = await asyncio.to_thread(self.volumes.all_users) if tasks else {}
        for name, ids in sorted(users.items()):
            task = next((tasks[id_] for id_ in ids if id_ in tasks), None)
            if task is None or not self.volumes.is_directory(name):
                continue
            limit = task.team_limits.volume_bytes
            size = await asyncio.to_thread(limit_size, self.volumes.path(name), limit)
            is_enforced = size is not None
            if size is None and limit:
                size = await self._measure_volume(name)
            if limit and size and size >= limit * NEARLY_FULL:
                step = max(1, limit // 100)  # each new size is a write of the managers
                yield LimitReport(
                    service_id=task.service_id,
                    volume=name,
                    size_bytes=size // step * step,
                    limit_bytes=limit,
                    is_enforced=is_enforced,
                )
