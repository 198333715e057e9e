"""Findings about the label `prometheus.port`, from the answers of Prometheus."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.errors import Unavailable
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.features.findings.finding import NOTE, WARNING
from orchestrator.features.findings.workloads.scrapes import GRACE_PERIOD, MAX_AGE, scrape_findings
from orchestrator.prometheus.scrape_watch import INTERVAL, read_targets, unscraped_services, watch_scrapes
from tests.support.managers.dispatcher_worlds import World, service, task

UP, DIRECT = {"service": "web", "port": "80"}, {"service": "web"}


async def labelled(ports: str = "80", state: types.TaskState.ValueType = types.TASK_STATE_RUNNING) -> World:
    world, web = World(), service("web")
    web.spec.labels["prometheus.port"] = ports
    await world.initialize(1)
    await world.commit(Create(web), *(Create(task(f"t{n}", "n1", address=n, state=state)) for n in (1, 2)))
    return world


def findings(snapshot: Snapshot, *rows: dict[str, str], age: float = 0) -> list[tuple[str, str]]:
    seen: Any = {}
    for now in (0, GRACE_PERIOD):
        seen = unscraped_services(snapshot, rows, {}, seen, now)
    return [(each.severity, each.problem) for each in scrape_findings(snapshot, seen, GRACE_PERIOD + age)]


@pytest.mark.parametrize(
    "ports", ["", "http", "0", "65536", "80,", "80 81", "80-90", "٨٠", "9" * 5000, "1," * 16 + "1"]
)
async def test_an_invalid_label_is_a_finding_without_prometheus(ports: str) -> None:
    (found,) = scrape_findings((await labelled(ports)).store.snapshot(), {}, 0)
    assert found.kind == "invalid-label" and len(found.problem) < 250


async def test_a_valid_label_is_no_finding_without_prometheus() -> None:
    assert not list(scrape_findings((await labelled("80, 81")).store.snapshot(), {}, 0))


async def test_failures_count_only_for_current_tasks_and_ports() -> None:
    snapshot = (await labelled()).store.snapshot()
    assert not findings(snapshot, UP, {**UP, "task_id": "gone"}, {**UP, "task_id": "t1", "port": "81"})
    ((_, problem),) = findings(snapshot, UP, {**UP, "task_id": "t2"})
    assert problem.startswith("cannot be scraped by Prometheus in 1 of its 2 tasks: port 80 of web.2: ")
    assert not findings(snapshot, UP, {**UP, "task_id": "t2"}, age=MAX_AGE)


async def test_a_prometheus_with_earlier_settings_is_named() -> None:
    snapshot = (await labelled()).store.snapshot()
    for rows, expected in (((), WARNING), ((DIRECT,), NOTE)):
        ((severity, problem),) = findings(snapshot, *rows)
        assert severity == expected and "settings from before an upgrade" in problem
    assert not findings((await labelled(state=types.TASK_STATE_STARTING)).store.snapshot())


async def test_a_prometheus_that_returns_gets_time_to_find_its_targets() -> None:
    snapshot = (await labelled()).store.snapshot()
    seen = unscraped_services(snapshot, (), {}, unscraped_services(snapshot, (), {}, {}, 0), MAX_AGE)
    assert seen and not list(scrape_findings(snapshot, seen, MAX_AGE))


async def test_failures_are_known_without_the_list_of_targets() -> None:
    async def ask(path: str, _: object) -> Any:
        if path == "targets":
            raise Unavailable("too long")
        return {"result": [{"metric": {**UP, "task_id": "t1"}}]}

    assert await read_targets(ask) == ([{**UP, "task_id": "t1"}], {})


@pytest.mark.virtual_time
async def test_a_swarm_without_prometheus_asks_no_agent() -> None:
    world, to_agent, observer = await labelled(), Mock(), Mock(unscraped={})
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(watch_scrapes(world.store, to_agent, observer, world.clock), 10 * INTERVAL)
    assert observer.unscraped == {} and not to_agent.called
