"""The node keeps its own garbage within limits, and frees it when its disk runs out of bytes or inodes."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InUse, ResourceExhausted
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.feature_levels import CLEANUP_DELAY
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer
from swarm.v1.node_pb2 import ArchivedLog

from agent.host.disk import check_room
from agent.images.interface import Pruned
from agent.images.storage.partial import PartialImages
from agent.logs.archive import LogArchive
from agent.logs.retention import Retention
from agent.node import cleanup
from agent.node.cleanup import AGE_PERIOD, DAEMON_LOG_BYTES, KEPT_LOGS, PERIOD, Cleanup
from agent.node.cleanup_delay import CleanupDelay, note_first_start
from agent.node.host_problems import disk_problems
from agent.node.options import Options
from tests.support.clock import ManualClock

pytestmark = pytest.mark.virtual_time


class Host:
    """The image store, on a disk whose bytes and inodes are used to these percentages. Each image takes five of both."""

    def __init__(self, state: Path) -> None:
        self.state = self.directory = state
        self.partial = PartialImages(state / "images-partial")
        self.bytes = self.inodes = 10
        self.images, self.changes, self.is_busy = 20, 0, False
        self.limited: list[set[str]] = []
        self.tasks: list[Any] | None = []
        self.clock = ManualClock()
        self.archive = LogArchive(state / "logs" / "tasks", Retention(), self.clock)
        note_first_start(state)
        delay = CleanupDelay(state, self.clock)
        self.cleanup = Cleanup(Options(state, state), self, self.archive, lambda: self.tasks, self.clock, delay)

    def statvfs(self, _: object) -> Any:
        free = (100 - self.bytes) * 1000
        files = {"f_files": 1000, "f_favail": (100 - self.inodes) * 10}
        return SimpleNamespace(f_frsize=4096, f_blocks=100_000, f_bfree=free, f_bavail=free, **files)

    def stamp(self) -> int:
        return self.changes

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned:
        while self.images and not is_enough():
            self.images, self.bytes, self.inodes = self.images - 1, self.bytes - 5, self.inodes - 5
        return Pruned((), 0)

    async def remove_surplus(self, of_tasks: Collection[str], now: float) -> Pruned:
        if self.is_busy:
            raise InUse("images are being pulled")
        self.limited.append(set(of_tasks))
        return Pruned((), 0)

    def task(self, name: str, size: int, *, age: float = 0.0, runs: bool = False) -> Path:
        """Returns its log."""
        log = self.state / name / "log"
        log.parent.mkdir()
        log.touch()
        os.truncate(log, size)
        self.tasks.append(
            SimpleNamespace(
                task_id=name,
                task=types.Task(id=name, service_id=name),
                status=types.TaskStatus(at=timestamp(self.clock.wall() - age), container={"image_digest": name}),
                machine=SimpleNamespace(finished=not runs),
                container=SimpleNamespace(needs_log=runs, log_path=log, view=LocalContainer()),
            )
        )
        return log


upgraded = pytest.mark.parametrize("host", ["upgraded"], indirect=True)


@pytest.fixture
async def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> AsyncIterator[Host]:
    if getattr(request, "param", "new") == "upgraded":
        (tmp_path / "node.json").touch()
    made = Host(tmp_path)
    monkeypatch.setattr(os, "statvfs", made.statvfs)
    running = asyncio.create_task(made.cleanup.run())
    await asyncio.sleep(1)
    yield made
    await cancel_and_wait(running)


@pytest.mark.parametrize("measure", ["bytes", "inodes"])
@pytest.mark.parametrize(("used", "left"), [(84, 84), (85, 80), (97, 77)])
async def test_images_go_from_the_high_threshold_to_the_low_one(host: Host, measure: str, used: int, left: int) -> None:
    host.bytes = host.inodes = 50
    setattr(host, measure, used)
    await asyncio.sleep(PERIOD)
    assert getattr(host, measure) == left


async def test_status_warns_and_builds_stop_before_the_inodes_run_out(host: Host) -> None:
    host.inodes = 95
    assert ["95 % of its inodes" in each.problem for each in disk_problems(host.state)] == [True]
    check_room(host.state)
    host.inodes = 100
    with pytest.raises(ResourceExhausted):
        check_room(host.state)


async def test_a_threshold_of_100_removes_no_image(host: Host) -> None:
    host.cleanup.options = replace(host.cleanup.options, image_high_threshold=100)
    host.bytes, host.changes, host.limited = 100, 1, []
    await asyncio.sleep(PERIOD)
    assert host.images == 20 and not host.limited


async def test_the_limits_are_checked_after_a_change_and_every_hour_and_again_if_the_store_was_busy(host: Host) -> None:
    host.task("web", 0)
    await asyncio.sleep(10 * PERIOD)
    assert host.limited == [set()]
    host.changes, host.is_busy = 1, True
    await asyncio.sleep(PERIOD)
    host.is_busy = False
    await asyncio.sleep(10 * PERIOD)
    assert host.limited == [set(), {"web"}]
    host.clock.advance(AGE_PERIOD)
    await asyncio.sleep(PERIOD)
    assert len(host.limited) == 3


async def test_the_logs_of_exited_tasks_have_limits_in_age_and_size(host: Host) -> None:
    old, chatty = host.task("old", 10, age=KEPT_LOGS.age), host.task("chatty", KEPT_LOGS.size)
    staying = host.task("quiet", 10), host.task("running", 2 * KEPT_LOGS.size, age=KEPT_LOGS.age, runs=True)
    host.changes += 1
    await asyncio.sleep(PERIOD)
    assert [log.exists() for log in (old, chatty, *staying)] == [False, False, True, True]


async def test_large_logs_go_last_and_before_status_warns(host: Host) -> None:
    large, small = host.task("large", 64 << 20), host.task("small", 1000)
    await host.archive.add(large, ArchivedLog(task_id="removed", exited_at=timestamp(host.clock.wall())))
    for host.images, host.bytes in (20, 95), (0, 86):
        await asyncio.sleep(PERIOD)
        assert large.exists() and await host.archive.all()
    host.bytes = 89
    await asyncio.sleep(PERIOD)
    assert not any(disk_problems(host.state))
    assert (large.exists(), small.exists(), await host.archive.all()) == (False, True, [])


async def test_a_host_that_does_not_know_its_tasks_keeps_its_old_images_and_logs(host: Host) -> None:
    await host.archive.add(host.task("large", 64 << 20), ArchivedLog(task_id="removed"))
    host.tasks, host.images, host.bytes, host.changes, host.limited = None, 0, 99, 1, []
    await asyncio.sleep(PERIOD)
    assert await host.archive.all() and not host.limited


@upgraded
async def test_an_upgraded_host_keeps_its_old_images_and_logs_for_a_week(host: Host) -> None:
    old = host.task("old", 10, age=KEPT_LOGS.age)
    host.clock.advance(CLEANUP_DELAY - AGE_PERIOD)
    await asyncio.sleep(PERIOD)
    assert old.exists() and not host.limited
    host.clock.advance(AGE_PERIOD)
    await asyncio.sleep(PERIOD)
    assert not old.exists() and host.limited
    assert CleanupDelay(host.state, host.clock).left == 0


@upgraded
async def test_an_upgraded_host_frees_a_short_disk_at_once(host: Host) -> None:
    large = host.task("large", 64 << 20)
    host.images, host.bytes = 1, 95
    await asyncio.sleep(PERIOD)
    assert host.images == 0 and not large.exists()


async def test_the_log_of_a_running_daemon_is_rotated(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleanup, "DAEMON_LOG_BYTES", DAEMON_LOG_BYTES >> 20)
    path, older = host.state / "logs" / "resolver.log", host.state / "logs" / "resolver.log.1"
    path.parent.mkdir()
    with path.open("ab", buffering=0) as output:
        output.write(b"lost" + b"k" * 16)
        await asyncio.sleep(PERIOD)
        output.write(b"new")
    assert (older.read_bytes(), path.read_bytes()) == (b"k" * 16, b"new")
    os.utime(older, (host.clock.wall() - KEPT_LOGS.age - 1,) * 2)
    await asyncio.sleep(PERIOD)
    assert not older.exists()
