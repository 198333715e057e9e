"""An application's new version gets a snapshot if that is cheap, and starts in any case."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import DeadlineExceeded, ResourceExhausted
from swarm.basics.names import superseded_volume
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from agent.volumes import upgrades
from tests.support.agents.fakes import make_revision, make_task, mirror_of
from tests.support.agents.tasks import RUNNING, SNAPSHOT, Agents, agents, contents, rows
from tests.support.waiting import until

__all__ = ["agents", "rows"]


pytestmark = pytest.mark.slow


def world(*seconds: int, desired: types.TaskState.ValueType = RUNNING) -> Mirror:
    """A task for each time, in slots of their own."""
    tasks = [make_task(desired=desired) for _ in seconds]
    for number, (task, at) in enumerate(zip(tasks, seconds, strict=True), 1):
        task.id, task.slot, task.snapshot_at.seconds = f"t{number}", number, at
    mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    return mirror_of(make_revision(types.ContainerSpec(image="web", mounts=[mount])), *tasks)


async def started(agents: Agents, *seconds: int) -> types.TaskStatus:
    agents.current.apply(world(*seconds))
    last = f"t{len(seconds)}"
    await until(lambda: agents.current.workers[last].status.state == RUNNING, timeout=60)
    return agents.current.workers[last].status


async def test_the_snapshot_has_the_last_write_of_a_task_that_stops_first(agents: Agents, rows: Path) -> None:
    (await agents.start()).apply(world(1000, desired=types.TASK_STATE_READY))
    await until(lambda: agents.current.workers["t1"].status.state == types.TASK_STATE_READY, timeout=60)
    rows.write_text("last")
    status = await started(agents, 1000)
    rows.write_text("converted")
    assert contents(rows) == ["converted", "last"]
    assert (status.snapshots, status.snapshot_problem) == ([SNAPSHOT], "")


async def test_the_tasks_of_a_release_share_one_snapshot_and_two_releases_keep_theirs(
    agents: Agents, rows: Path
) -> None:
    await agents.start()
    times: list[int] = []
    for at in (1000, 1000, 2000, 3000, 3000):
        times.append(at)
        rows.write_text(str(len(times)))
        assert (await started(agents, *times)).snapshots == [superseded_volume("data", at)]
    assert contents(rows) == ["5", "3", "4"]


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("volumes.upgrades.MAX_COPIED", 1, "no reflinks"),
        ("volumes.upgrades.make_room", Mock(side_effect=ResourceExhausted("full")), "too little room"),
        (
            "volumes.upgrades.capture_together",
            AsyncMock(side_effect=DeadlineExceeded("it changes too fast")),
            "too fast",
        ),
        ("tasks.snapshots.TIMEOUT", 0, "was given up after"),
    ],
)
async def test_it_starts_without_one_and_says_so(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch, *, name: str, value: object, reason: str
) -> None:
    monkeypatch.setattr(upgrades, "has_reflinks", lambda *_: False)
    await agents.start()
    with monkeypatch.context() as obstacle:
        obstacle.setattr(f"agent.{name}", value)
        first = await started(agents, 1000)
    second = await started(agents, 1000, 1000)  # the new version has had the files by now
    for status in (first, second):
        assert "no snapshot of data was taken" in status.snapshot_problem and reason in status.snapshot_problem
        assert not status.snapshots
    assert contents(rows) == ["old"]


async def test_with_reflinks_the_size_does_not_count(
    agents: Agents, rows: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upgrades, "has_reflinks", lambda *_: True)
    monkeypatch.setattr(upgrades, "MAX_COPIED", 1)
    await agents.start()
    assert (await started(agents, 1000)).snapshots == [SNAPSHOT]


async def test_a_volume_without_files_needs_none(agents: Agents, rows: Path) -> None:
    rows.unlink()
    await agents.start()
    status = await started(agents, 1000)
    assert not (status.snapshots or status.snapshot_problem or agents.host.volumes.path(SNAPSHOT).exists())
