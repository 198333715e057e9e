"""The figures of a real Prometheus against the events from which its history was made."""

import math
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import groupby
from pathlib import Path

import pytest
from swarm.v1.dashboards_pb2 import Dashboard

from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
SECONDS = 1200  # of the history. The other times count from its start
NEW_DOMAIN, RESTART, BURST = 500, 800, 1170
ELECTION, REPLACED = 700, 900
AGENT, M1, M2 = (
    f'job="swarm-{job}",instance="{node}"' for job, node in (("agent", "m1"), ("manager", "m1"), ("manager", "m2"))
)


def samples(at: int) -> Iterator[tuple[str, float]]:
    for target in (AGENT, M1, M2):
        yield f"up{{{target}}}", 1
        yield f"process_start_time_seconds{{{target}}}", RESTART if target == AGENT and at > RESTART else 0

    # shop_web gets two bursts of 60 requests. The first is over before its series are scraped.
    if at > NEW_DOMAIN:
        bursts, route = (at < RESTART) + (at > BURST), f'{AGENT},service="shop_web",route="shop.test"'
        for code, count in (("2xx", 51), ("4xx", 6), ("5xx", 3)):
            yield f'swarm_route_responses_total{{{route},code="{code}"}}', bursts * count
        for bound, count in (("0.25", 48), ("0.5", 60), ("+Inf", 60)):
            yield f'swarm_route_latency_seconds_bucket{{{route},le="{bound}"}}', bursts * count
    # blog_web gets 2 a second, and did so long before the first scrape.
    count = 2 * (at - RESTART if at > RESTART else at + 10**6)
    yield f'swarm_route_responses_total{{{AGENT},service="blog_web",route="blog.test",code="2xx"}}', count

    ended = 'swarm_service_tasks_ended_total{{{},service="{}",state="failed",term="{}"}}'.format
    if at < ELECTION:
        yield ended(M1, "blog_web", 1), 500 + 7 * (at > 650)
    else:
        yield ended(M2, "blog_web", 2), 2 + 11 * (at > BURST)
    if at > BURST - 60:
        yield ended(M2, "shop_web", 2), 3 + 17 * (at > BURST)
    # Managers up to level 10 had no terms, and each counted the same failures.
    yield ended(M1 if at < ELECTION else M2, "shop.db", ""), 40 + (at > 650)

    # The only task of shop.db commits 4 times a second. Its successor is found late.
    task_id, began = ("old", 0) if at < REPLACED else ("new", REPLACED)
    task = f'service="shop.db",task="shop.db.1",task_id="{task_id}"'
    yield f"swarm_container_memory_bytes{{{AGENT},{task}}}", 1
    if not REPLACED < at < REPLACED + 30:
        yield f'up{{{task},node="m1",port="9100"}}', 1
        yield f'commits_total{{{task},node="m1",port="9100"}}', 4 * (at - began)

    # The task of blog_web overlaps with its successor. Later the service gets a second one.
    for slot, task_id, began, ended_at in ((1, "a", 0, 500), (1, "b", 430, SECONDS), (2, "c", 1000, SECONDS)):
        task = f'service="blog_web",task="blog_web.{slot}",task_id="{task_id}"'
        if began < at < ended_at:
            yield f"swarm_container_memory_bytes{{{AGENT},{task}}}", 1000
        if began + 30 < at < ended_at:
            yield f'up{{{task},node="m1",port="9100"}}', 1
            yield f'connections{{{task},node="m1",port="9100"}}', 10

    yield from exported_by_shop(at)


def exported_by_shop(at: int) -> Iterator[tuple[str, float]]:
    """Its second task is scraped late, and one series pauses. The first errors come all at once."""
    for slot in (1, 2) if at > REPLACED else (1,):
        target = f'service="shop_web",task="shop_web.{slot}",task_id="api{slot}",node="m1",port="9100"'
        yield f"up{{{target}}}", 1
        yield f'requests_total{{{target},code="200"}}', 10**6
        if not 100 < at < RESTART:
            yield f'requests_total{{{target},code="404"}}', 10**6
        if slot == 1 and at > NEW_DOMAIN:
            yield f'requests_total{{{target},code="500"}}', 20
            yield f"wait_seconds_count{{{target}}}", 20
            yield f"wait_seconds_sum{{{target}}}", 30
            for bound, count in (("1.0", 0), ("2.0", 20), ("+Inf", 20)):
                yield f'wait_seconds_bucket{{{target},le="{bound}"}}', count


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, programs: Path) -> Iterator[Server]:
    now = int(time.time()) // 60 * 60
    lines = (f"{name} {value} {now - SECONDS + at}\n" for at in range(7, SECONDS, 15) for name, value in samples(at))
    with running(programs, tmp_path_factory.mktemp("prometheus"), now, lines, {}) as made:
        eventually(lambda: Prometheus(made.get).ask("vector(1)"), timeout=120)
        yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    async with agent_of(server, state("shop.db", "blog_web", "shop_web"), tmp_path) as made:
        yield made


def known(chart: Dashboard.Chart) -> Sequence[float]:
    return [round(value, 6) for value in chart.lines[0].values if not math.isnan(value)]


async def test_bursts_count_whole_also_the_first_of_a_domain(agent: Agent) -> None:
    found = await agent.read("service", "shop_web", 900)
    figures = {each.title: each for each in found.figures}
    charts = {each.title: each for each in found.charts}
    for title, value in (("Requests", 1), ("Errors (5xx)", 0.05), ("Errors (4xx)", 0.1)):
        assert figures[title].value == pytest.approx(value) and not figures[title].is_estimate
        assert [each for each in known(charts[title]) if each] == [value] * 9  # a minute, and the last 30 seconds
    assert figures["Latency (p95)"].is_estimate and charts["Latency"].has_estimates
    assert known(charts["Latency"]) == [round(figures["Latency (p95)"].value, 6)] * 9 == [0.4375] * 9


async def test_neither_the_first_scrape_nor_a_restart_changes_a_steady_rate(agent: Agent) -> None:
    found = await agent.read("service", "blog_web", 1800)
    first_minute = found.charts[0].lines[0].values[-SECONDS // found.step :][: 60 // found.step]
    assert all(map(math.isnan, first_minute))
    assert set(known(found.charts[0])) == {2} and len(known(found.charts[0])) > 65


@pytest.mark.parametrize("seconds", [600, 3600])
@pytest.mark.parametrize(("service", "failures"), [("shop_web", 20), ("blog_web", 20), ("shop.db", 1)])
async def test_failed_tasks_are_exact(agent: Agent, service: str, failures: int, seconds: int) -> None:
    """The longer range begins before the first scrape, at which the first leader had already counted failures."""
    figures = {each.title: each.value for each in (await agent.read("service", service, seconds)).figures}
    assert figures["Failed tasks"] == failures


async def test_a_replaced_task_leaves_a_gap_and_no_dip(agent: Agent) -> None:
    (metric,) = (await agent.read("service", "shop.db", 900)).exported.metrics
    assert set(known(metric.chart)) == {4} and len(known(metric.chart)) > 40


async def test_the_line_of_a_task_does_not_add_its_successor(agent: Agent) -> None:
    found = await agent.read("service", "blog_web", 900)
    (metric,), (memory,) = found.exported.metrics, (each for each in found.charts if each.title == "Memory")
    assert (metric.split, set(known(metric.chart)), set(known(memory))) == ("task", {10}, {1000})


async def test_the_sum_of_a_gauge_has_a_gap_until_a_new_task_is_scraped(agent: Agent) -> None:
    (metric,) = (await agent.read("service", "blog_web", 300, splits={"connections": ""})).exported.metrics
    assert [value for value, _ in groupby(map(str, metric.chart.lines[0].values))] == ["10.0", "nan", "20.0"]


async def test_a_new_series_of_a_task_counts_from_zero_and_an_old_one_makes_no_spike(agent: Agent) -> None:
    found = await agent.read("service", "shop_web", 900)
    charts = {each.chart.title: each.chart for each in found.exported.metrics}
    counted = {
        line.name: round(sum(value for value in line.values if value > 0) * found.step)
        for line in charts["requests_total"].lines
    }
    assert counted == {"200": 0, "404": 0, "500": 20}
    assert set(known(charts["wait_seconds"])) == {1.99}
