"""A service that runs, but fails many requests."""

import asyncio
from collections.abc import Mapping
from unittest.mock import Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.traffic import WINDOW
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic, Traffic

from orchestrator.core.consensus import Leadership
from orchestrator.core.store import Snapshot, Store
from orchestrator.features.findings.finding import FailingService
from orchestrator.features.findings.observer import Observer
from orchestrator.features.findings.routes.traffic import traffic_findings
from tests.support.clock import ManualClock
from tests.support.snapshots.findings import NOW, judged, running, swarm, task


def is_reported(failing: Mapping[str, FailingService]) -> bool:
    return any(traffic_findings(running(), failing))


def answered(good: int, bad: int) -> Traffic:
    responses = Responses(classes={2: good, 5: bad}, latency={10: good + bad})
    counted = ServiceTraffic(routes={"db.test": responses}, tasks={"t": responses}, revisions={"r": responses})
    return Traffic(services={"db": counted})


def history(*steps: Traffic) -> list[bool]:
    """Whether the service fails after each step. They are 100 seconds apart."""
    failing: dict[str, FailingService] = {}
    return [is_reported(failing := judged(running(), step, failing, NOW + 100 * n)) for n, step in enumerate(steps)]


def test_too_few_requests_and_a_minority_of_errors_are_no_verdict() -> None:
    assert history(answered(0, 19), answered(50, 50), answered(9, 11)) == [False, False, True]


@pytest.mark.virtual_time
@pytest.mark.parametrize(("per_second", "expected"), [(6, 20), (0.5, 50)])
async def test_a_busy_service_is_judged_by_its_newest_responses(per_second: float, expected: int) -> None:
    """Two of three requests fail, after a good minute."""
    now, store = asyncio.get_running_loop().time, Mock(snapshot=running, history=Store().history)
    began, observer = now(), Observer(store, Mock(), ManualClock(NOW))

    async def read(_: Snapshot, seconds: float) -> Traffic:
        bad = round(per_second * min(seconds, now() - began) * 2 / 3)
        return answered(round(per_second * seconds) - bad, bad)

    watching = asyncio.create_task(observer.watch_traffic(read))
    await asyncio.sleep(expected - 1)
    assert not any(each.is_mostly for each in observer.observed().failing.values())
    await asyncio.sleep(2)
    assert observer.observed().failing["db"].is_mostly
    await cancel_and_wait(watching)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("leader_id", "bad", "rounds"), [("m1", 0, 2), ("m1", 30, 12), ("", 0, 12)])
async def test_a_follower_asks_rarely_while_all_is_well(leader_id: str, bad: int, rounds: int) -> None:
    consensus = Mock(leadership=lambda: Leadership(1, leader_id, is_leader=False, ready=False))
    observer, windows = Observer(Mock(snapshot=running), consensus, ManualClock(NOW)), []

    async def read(_: Snapshot, seconds: float) -> Traffic:
        windows.append(seconds)
        return answered(1, bad)

    watching = asyncio.create_task(observer.watch_traffic(read))
    await asyncio.sleep(59)
    await cancel_and_wait(watching)
    assert windows.count(WINDOW) == rounds


async def reports(share: float, seconds: float, *, closes: bool = False) -> dict[int, Finding]:
    """The finding in each second. Of 10 requests a second, this share fails for that long, after a good minute."""
    snapshot, now = running(), asyncio.get_running_loop().time
    began, clock, found = now(), Mock(wall=lambda: NOW + now()), {}
    observer = Observer(Mock(snapshot=lambda: snapshot, history=Store().history), Mock(), clock)

    async def read(_: Snapshot, window: float) -> Traffic:
        age = now() - began
        bad = round(10 * share * max(0.0, min(age, seconds) - max(0.0, age - window)))
        traffic = answered(round(10 * window) - bad, 0 if closes else bad)
        traffic.services["db"].closed = bad if closes else 0
        return traffic

    watching = asyncio.create_task(observer.watch_traffic(read))
    for second in range(1, 100):
        await asyncio.sleep(1)
        for each in traffic_findings(snapshot, observer.observed().failing):
            found[second] = each
    await cancel_and_wait(watching)
    return found


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("share", "closes", "severity", "words"),
    [
        (0.25, False, "warning", "50 of its last 200 requests got a server error (5xx)"),
        (0.25, True, "warning", "50 of its last 200 requests got no response"),
        (1.0, True, "critical", "close connections"),
    ],
)
async def test_a_lasting_share_is_reported_within_30_s_and_clears(
    share: float, closes: bool, severity: str, words: str
) -> None:
    found = await reports(share, 50, closes=closes)
    assert found[30].severity == severity and words in found[30].problem
    assert list(found) == list(range(min(found), max(found) + 1)) and max(found) < 80


@pytest.mark.virtual_time
@pytest.mark.parametrize(("share", "seconds"), [(0.05, 100), (1.0, 6)])
async def test_a_small_share_and_a_short_burst_are_not_reported(share: float, seconds: float) -> None:
    assert not await reports(share, seconds)


def test_it_does_not_flap() -> None:
    steps = answered(40, 60), answered(60, 40), answered(0, 1), Traffic(), answered(80, 20), answered(60, 40)
    assert history(*steps) == [True, True, True, True, False, False]


def test_it_clears_some_minutes_after_the_last_request() -> None:
    assert history(answered(0, 20), Traffic(), Traffic(), Traffic()) == [True, True, True, False]


def test_it_says_how_old_the_requests_of_a_quiet_site_are() -> None:
    failing = judged(running(), Traffic(), judged(running(), answered(0, 20), {}, NOW), NOW + 100)
    (found,) = traffic_findings(running(), failing)
    assert found.problem.endswith("(5xx) in the minute before 2027-01-15 08:00:00 UTC, and none has come since")
    (found,) = traffic_findings(running(), judged(running(), answered(0, 1), failing, NOW + 105))
    assert found.problem.endswith("(5xx) within the last minute")


def test_it_clears_when_an_update_has_replaced_the_tasks() -> None:
    failing = judged(running(), answered(1, 29), {}, NOW)
    (found,) = traffic_findings(running(), judged(running(), answered(2, 38), failing, NOW + 5))
    assert (found.kind, found.since.seconds) == ("server-errors", NOW)
    assert found.problem == "runs, but 38 of its last 40 requests got a server error (5xx) within the last minute"
    assert not judged(running("r2"), answered(1, 29), failing, NOW)


def test_it_clears_after_an_update_in_which_old_and_new_tasks_served_together() -> None:
    old, new = running(), task("u", types.TASK_STATE_RUNNING)
    new.revision_id = "r2"
    both = swarm(*old.services.routed(), *old.tasks.of_service("db"), new)
    for before in {}, judged(old, answered(1, 29), {}, NOW):
        failing = judged(both, answered(1, 29), before, NOW)
        assert failing and not judged(running("r2"), answered(1, 29), failing, NOW)


def test_the_proxys_own_errors_count_only_if_tasks_ran_all_the_time() -> None:
    refused = Traffic(services={"db": ServiceTraffic(routes={"db.test": Responses(classes={5: 3})})})
    assert not judged(running(since=5), refused, {}, NOW)
    (found,) = traffic_findings(running(), judged(running(), refused, {}, NOW))
    assert "listen on the route's port" in found.advice
