"""How healthy services were in the last hours."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.health_history import KEPT, PERIOD, Health, HealthHistory, HealthSeries
from orchestrator.core.store import Create, Store
from tests.support.managers.api import CONTEXT, Api, web
from tests.support.waiting import idle

START = 1_700_000_040.0  # the beginning of a period


def points(curve: HealthSeries, now: float) -> list[tuple[float, int, int]]:
    """The minute, and the healthy and desired tasks of each point."""
    return [((at - START) / PERIOD, health.healthy, health.desired) for at, health in curve.points(now)]


def test_a_short_failure_stays_visible() -> None:
    curve = HealthSeries()
    curve.note(START, Health(3, 3, 1))
    curve.note(START + 70, Health(3, 1, 1))
    curve.note(START + 75, Health(3, 3, 1))
    assert points(curve, START + 600) == [(0, 3, 3), (1, 1, 3), (2, 3, 3)]


def test_a_failure_is_worse_than_many_starting_tasks() -> None:
    curve = HealthSeries()
    curve.note(START, Health(9, 0, 1))
    curve.note(START + 1, Health(9, 8, 1, failing=True))
    curve.note(START + 2, Health(9, 9, 1))
    assert points(curve, START + 3) == [(0, 8, 9)]


def test_a_scaled_service_has_its_new_size() -> None:
    curve = HealthSeries()
    curve.note(START, Health(3, 3, 1))
    curve.note(START + 5, Health(5, 5, 1))
    assert points(curve, START + 10) == [(0, 5, 5)]


def test_old_points_are_forgotten_but_the_series_reaches_back_to_them() -> None:
    curve = HealthSeries()
    for minute in range(2 * KEPT):
        curve.note(START + minute * PERIOD, Health(3, minute % 2, 1))
    kept = points(curve, START + 2 * KEPT * PERIOD)
    assert kept[0][0] <= KEPT
    assert len(kept) <= KEPT + 2


async def test_every_manager_responds_with_the_series_of_the_services_it_has() -> None:
    api = await Api().start()
    created = await api.service.CreateService(control_pb2.CreateServiceRequest(spec=web(replicas=2)), CONTEXT)
    api.health.observe(api.snapshot, api.clock.wall())
    task = types_pb2.Task(id="t1", service_id=created.service.id, slot=1, revision_id=created.service.revision_id)
    task.desired_state = task.status.state = types_pb2.TASK_STATE_RUNNING
    await api.transactions.commit([Create(task)])
    api.clock.advance(PERIOD)
    api.health.observe(api.snapshot, api.clock.wall())
    (found,) = (await api.service.ListServiceHealth(control_pb2.ListServiceHealthRequest(), CONTEXT)).services
    assert found.service_id == created.service.id
    assert [(point.healthy, point.desired, point.revision) for point in found.points] == [(0, 2, 1), (1, 2, 1)]
    await api.service.RemoveService(control_pb2.RemoveRequest(reference="web"), CONTEXT)
    request = control_pb2.ListServiceHealthRequest(service_ids=["another"])
    assert not (await api.service.ListServiceHealth(request, CONTEXT)).services


async def test_the_history_outlives_a_restart(tmp_path: Path) -> None:
    """Also if the store of the new process does not have the services at once."""
    api, file = await Api().start(), tmp_path / "health.jsonl"
    await api.service.CreateService(control_pb2.CreateServiceRequest(spec=web()), CONTEXT)
    before, empty = HealthHistory(file), Store().snapshot()
    before.observe(api.snapshot, START)
    keeping = asyncio.create_task(before.keep())
    await idle()
    await cancel_and_wait(keeping)
    after = HealthHistory(file)
    after.observe(empty, START + 3 * PERIOD)
    after.observe(api.snapshot, START + 4 * PERIOD)
    now = START + 5 * PERIOD
    assert after.response((), now) == before.response((), now) != HealthHistory().response((), now)
    file.write_text("[1")
    assert not HealthHistory(file).response((), now).services


@pytest.mark.virtual_time
async def test_the_file_is_written_only_if_the_history_has_changed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("orchestrator.api.health_history.write_atomically", write := Mock())
    api, history = await Api().start(), HealthHistory(tmp_path / "health.jsonl")
    keeping = asyncio.create_task(history.keep())
    await asyncio.sleep(5 * PERIOD)
    await api.service.CreateService(control_pb2.CreateServiceRequest(spec=web()), CONTEXT)
    history.observe(api.snapshot, START)
    await asyncio.sleep(5 * PERIOD)
    await cancel_and_wait(keeping)
    assert write.call_count == 2
