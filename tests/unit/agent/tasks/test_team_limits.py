"""The loop that keeps the size limits of teams on their volumes."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait

from agent.tasks import team_limits
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.waiting import until


@pytest.mark.virtual_time
async def test_a_slow_count_is_rare_and_delays_no_new_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    applied, counts = [], []

    async def count(paths: list[Path], timeout: float) -> list[int]:
        counts.extend(paths)
        await asyncio.sleep(30)
        return [95]

    async def at_once(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", at_once)
    monkeypatch.setattr(team_limits, "tree_sizes", count)
    monkeypatch.setattr(team_limits, "limit_size", lambda _, limit: applied.append(limit))
    task = make_task("t1")
    task.team_id, task.team_limits.volume_bytes = "shop", 100
    mirror, volumes = mirror_of(make_revision(), task), Mock(all_users=lambda: {"shop-rows": ["t1"]})
    limits = team_limits.TeamLimitWatcher(lambda: mirror, volumes, Mock(), lambda: None)
    running = asyncio.create_task(limits.limit_and_watch_volume_sizes())
    await asyncio.sleep(100)
    assert [(each.volume, each.size_bytes) for each in limits.reports] == [("shop-rows", 95)] and len(counts) == 1
    mirror.tasks["t1"].team_limits.volume_bytes = 0
    await asyncio.sleep(team_limits.INTERVAL + 1)
    assert applied[-1] == 0 and not limits.reports
    await cancel_and_wait(running)


@pytest.mark.virtual_time
async def test_refused_connections_are_read_only_while_a_team_has_tasks_here() -> None:
    mirror, refused = mirror_of(make_revision(), make_task("t1")), AsyncMock(return_value=set())
    limits = team_limits.TeamLimitWatcher(lambda: mirror, Mock(), Mock(refused_destinations=refused), lambda: None)
    running = asyncio.create_task(limits.watch_refused_connections())
    await asyncio.sleep(100)
    assert refused.await_count == 1
    mirror.tasks["t1"].team_id, refused.return_value = "shop", {("web", "192.0.2.1")}
    limits.assigned.beat()
    await until(lambda: limits.reports)
    mirror.tasks.clear()
    refused.return_value = set()
    await until(lambda: not limits.reports)
    await cancel_and_wait(running)
