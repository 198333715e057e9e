"""What Chromium shows of a service, against the values of its exporter and its proxy in a real Prometheus."""

import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.async_api import Page, Route, async_playwright

from orchestrator.console import layout
from orchestrator.console.dashboards.page import dashboard_page
from orchestrator.console.dashboards.reading import DashboardChoice, seconds_in
from orchestrator.console.rights import ADMIN
from tests.support.chromium import CHROMIUM
from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
DAY = 86400
SECONDS = 600  # for which the service has run. The other times count from its start
RELEASE, BURST = 150, 400
AGENT = 'job="swarm-agent",instance="m1"'
SERVICE = f'{AGENT},service="shop_web"'
CHARTS = """charts => Object.fromEntries(charts.map(chart => [
    chart.querySelector("strong").textContent,
    Object.fromEntries([...chart.querySelectorAll(".key")].map(
        key => [key.firstChild.textContent, key.querySelector("b").textContent]))]))"""


def exported(at: int, now: int) -> Iterator[tuple[str, str, float]]:
    """Each as its name, own labels and value."""
    yield "up", "", 1
    yield "db_up", 'db="orders",', 1
    yield "db_up", 'db="payments",', 0
    yield from (("shard_up", f'shard="s{number}",', int(number != 37)) for number in range(60))
    yield "cert_expiry_timestamp_seconds", "", now + 3 * DAY
    yield "backup_timestamp_seconds", 'db="orders",', now - DAY
    yield "backup_timestamp_seconds", 'db="payments",', 0
    yield "jobs_total", "", 6 * (at + 20)
    yield "mails_total", "", 500 + 120 * (at > BURST)
    yield "laps_total", "", 2 * (at % 300)
    for name, observed, bounds in (
        ("narrow_seconds", 1.3, ("1.0", "1.2", "1.4", "1.6")),
        ("size_bytes", 145, ("130", "140", "150", "160")),
        ("slow_milliseconds", 120_000, ("1000", "10000")),
    ):
        yield f"{name}_count", "", at
        yield from ((f"{name}_bucket", f'le="{le}",', at * (observed <= float(le))) for le in (*bounds, "+Inf"))


def samples(at: int, now: int) -> Iterator[tuple[str, float]]:
    """The host is older than the service, whose only task is replaced once."""
    yield f"up{{{AGENT}}}", 1
    yield f"process_start_time_seconds{{{AGENT}}}", 0
    if at < 0:
        return
    task_id, began = ("old", 0) if at < RELEASE else ("new", RELEASE)
    container = f'{SERVICE},task="shop_web.1",task_id="{task_id}"'
    yield f"swarm_service_tasks_desired{{{SERVICE}}}", 1
    yield f"swarm_container_memory_bytes{{{container}}}", 1
    yield f"swarm_container_cpu_seconds_total{{{container}}}", (at - began) / 2
    yield f"swarm_container_network_receive_bytes_total{{{container}}}", 500 + 6000 * (at > BURST)
    yield f'swarm_route_responses_total{{{SERVICE},route="shop.test",code="2xx"}}', 4 * at
    for le, count in (("10.0", 0), ("30.0", 0), ("+Inf", 4 * at)):
        yield f'swarm_route_latency_seconds_bucket{{{SERVICE},route="shop.test",le="{le}"}}', count
    for name, own, value in exported(at, now):
        yield f'{name}{{{own}service="shop_web",task="shop_web.1",task_id="new",node="m1",port="9100"}}', value


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, programs: Path) -> Iterator[Server]:
    now = int(time.time()) // 300 * 300  # the charts of all ranges end here
    times = range(7 - 4 * 3600, SECONDS, 15)
    lines = (f"{name} {value} {now - SECONDS + at}\n" for at in times for name, value in samples(at, now))
    with running(programs, tmp_path_factory.mktemp("prometheus"), now, lines, {}) as made:
        eventually(lambda: Prometheus(made.get).ask("vector(1)"), timeout=120)
        yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    async with agent_of(server, state("shop_web"), tmp_path) as made:
        yield made


@pytest.fixture
async def tab() -> AsyncIterator[Page]:
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        yield await browser.new_page()
        await browser.close()


async def show(tab: Page, agent: Agent, type_: str, name: str, span: str) -> dict[str, dict[str, str]]:
    """Opens a dashboard. Returns the latest reading of each line, by the titles of the charts."""
    found = await agent.read(type_, name, seconds_in(span))
    assert not found.notices
    page = layout.document(dashboard_page(DashboardChoice(type_, name, span), found, [], ADMIN))

    async def serve(route: Route) -> None:
        document = layout.file(urlsplit(route.request.url).path[1:]) or page
        await route.fulfill(body=document.body, content_type=document.content_type)

    await tab.route("**/*", serve)
    await tab.goto("http://127.0.0.1/dashboards")
    return await tab.locator(".chart").evaluate_all(CHARTS)


async def test_the_charts_agree_with_the_exporter_in_each_range(tab: Page, agent: Agent) -> None:
    for span in ("15m", "24h", "15d"):
        charts = await show(tab, agent, "service", "shop_web", span)
        assert charts["db_up"] == {"orders": "1", "payments": "0"}
        assert charts["shard_up, the highest 3 and the lowest 3"]["s37"] == "0"
        assert charts["narrow_seconds"] == {"p50": "~1.3 s", "p95": "~1.4 s", "p99": "~1.4 s"}
        assert charts["size_bytes"] == {"p50": "~140 B", "p95": "~150 B", "p99": "~150 B"}
        assert charts["jobs_total"] == {"all": "6/s"}
        assert charts["cert_expiry_timestamp_seconds"] == {"all": "in 3 days"}
        assert charts["backup_timestamp_seconds"] == {"orders": "1 day ago", "payments": "never"}
        assert set(charts["slow_milliseconds"].values()) == {"> 10 s"}
        assert set(charts["Latency"].values()) == {"> 30 s"}
    await show(tab, agent, "stack", "shop", "15m")
    for place in ("#figures", "#table-service"):
        assert "> 30 s" in await tab.locator(place).inner_text()


@pytest.mark.parametrize("span", ["24h", "15d"])
async def test_the_requests_and_the_cpu_of_a_new_service_are_not_diluted(agent: Agent, span: str) -> None:
    for type_, name in (("service", "shop_web"), ("swarm", "")):
        found = await agent.read(type_, name, seconds_in(span))
        latest = {each.title: each.lines[0].values[-1] for each in found.charts}
        assert (latest["Requests"], latest["CPU (100 % is one core)"]) == pytest.approx((4, 0.5), rel=0.02)


async def test_a_burst_reads_as_high_as_it_was_and_a_reset_makes_no_dip(agent: Agent) -> None:
    found = await agent.read("service", "shop_web", 300)
    values = {each.title: each.lines[0].values for each in (*found.charts, *(m.chart for m in found.exported.metrics))}
    assert (set(values["mails_total"]), set(values["Network"])) == ({0, 2}, {0, 100})
    assert 1.5 < min(values["laps_total"]) <= max(values["laps_total"]) == pytest.approx(2)
