"""The charts of a service's own metrics, on a real Prometheus that has a history and scrapes the descriptions."""

import math
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import NotFound
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.api.dashboards.exported import reading
from orchestrator.features.findings.teams import caller_in_team
from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
ODD = "<b>$service}"
MANY = 2000  # metrics of shop.db
PAGES = {  # by task
    "shop_web.1": "# HELP sent Bytes to clients.\n# TYPE commits counter\n# HELP queue Waiting orders.\n"
    "# TYPE queue gauge\n# TYPE seats_total gauge\n# HELP wait_seconds Time in line.\n# TYPE wait_seconds histogram\n",
    "shop_web.2": "# HELP queue Waiting orders.\n# TYPE queue gauge\n# HELP votes Of the leader.\n# TYPE votes counter\n",
    "shop.db.1": "".join(f"# HELP table_{n % 20}_rows_{n} Rows.\n# TYPE table_{n % 20}_rows_{n} gauge\n" for n in range(MANY)),
    "blog_web.1": "# HELP queue Secret drafts.\n# HELP plain Secret plans.\n# TYPE plain counter\n",
}  # fmt: skip


def target(task: str) -> dict[str, str]:
    return {"service": task.rpartition(".")[0], "task": task, "instance": task, "node": "m1", "port": "9100"}


def samples(at: int, now: int) -> Iterator[tuple[str, str, str, float]]:
    """Each as its task, name, own labels and value."""
    for task in ("shop_web.1", "shop_web.2"):
        yield task, "up", "", 1
        yield task, "commits", "", 2 * at
        yield task, "queue", "", 5
        yield task, "seats_total", "", 40
        yield task, "plain", "", -3
        yield task, "room_celsius", f'room="{ODD}",', 20
        yield task, "started_seconds", "", now - 3600
        yield task, "sent_bytes_total", 'cpu="0",kind="html",', 1000 * at
        yield task, "sent_bytes_total", 'cpu="1",kind="image",', 9000 * at
        yield task, "sent_bytes_created", "", now
        for bound, share in (("0.1", 0), ("0.2", 1), ("+Inf", 1)):
            yield task, "wait_seconds_bucket", f'le="{bound}",', share * at
        for name in ("wait_seconds", "pause_milliseconds", "go_gc_seconds"):
            yield task, f"{name}_sum", "", 30 * at
            yield task, f"{name}_count", "", at
        yield task, "go_gc_seconds", 'quantile="0.5",', 0.25
    yield "shop_web.2", "votes", "", at
    yield "blog_web.1", "queue", "", 1000
    yield "blog_web.1", "drafts", "", 1
    if at == now:
        yield from (("shop.db.1", f"table_{n % 20}_rows_{n}", "", n) for n in range(MANY))
        yield from (("shop.db.1", "sessions", f'user="u{n}",', n) for n in range(500))


def history(now: int) -> Iterator[str]:
    for at in range(now - 900, now + 1, 15):
        for task, name, own, value in samples(at, now):
            labels = ",".join(f'{label}="{text}"' for label, text in target(task).items())
            yield f"{name}{{{own}{labels}}} {value} {at}\n"


class Exporter(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(PAGES[self.path[1:]].encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def exporting() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Exporter) as http:
        threading.Thread(target=http.serve_forever).start()
        try:
            yield f"127.0.0.1:{http.server_port}"
        finally:
            http.shutdown()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, programs: Path) -> Iterator[Server]:
    now = int(time.time()) // 60 * 60
    with exporting() as address:
        targets = [{"targets": [address], "labels": {**target(task), "__metrics_path__": f"/{task}"}} for task in PAGES]
        settings = {"scrape_configs": [{"job_name": "tasks", "scrape_interval": "2s", "static_configs": targets}]}
        with running(programs, tmp_path_factory.mktemp("prometheus"), now, history(now), settings) as made:
            eventually(lambda: len(Prometheus(made.get).ask('up{job="tasks"} == 1')) == len(PAGES), timeout=120)
            yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    async with agent_of(server, state("shop_web", "shop.db", "blog_web"), tmp_path) as made:
        yield made


async def page(agent: Agent, service: str = "shop_web", **more: Any) -> Dashboard.Exported:
    found = await agent.read("service", service, caller=caller_in_team("shop"), **more)
    assert not found.notices
    return found.exported


def latest(metric: Dashboard.Metric) -> tuple[str, dict[str, float]]:
    return metric.chart.unit, {line.name: round(line.values[-1], 3) for line in metric.chart.lines}


async def test_each_type_has_its_chart_and_its_unit(agent: Agent) -> None:
    first, second = await page(agent), await page(agent, skip=reading.PAGE_SIZE)
    metrics = {each.chart.title: each for each in (*first.metrics, *second.metrics)}
    assert [(name, *latest(each)) for name, each in metrics.items()] == [
        ("commits", "per-second", {"all": 4}),
        ("pause_milliseconds", "seconds", {"mean": 0.03}),
        ("pause_milliseconds_count", "per-second", {"all": 2}),
        ("plain", "number", {"shop_web.1": -3, "shop_web.2": -3}),
        ("queue", "number", {"shop_web.1": 5, "shop_web.2": 5}),
        ("room_celsius", "celsius", {"shop_web.1": 20, "shop_web.2": 20}),
        ("seats_total", "number", {"shop_web.1": 40, "shop_web.2": 40}),
        ("sent_bytes_total", "bytes-per-second", {"html": 2000, "image": 18000}),
        ("started_seconds", "seconds", {"shop_web.1": 3600, "shop_web.2": 3600}),
        ("votes", "per-second", {"all": 1}),
        ("wait_seconds", "seconds", {"p99": 0.199, "p95": 0.195, "p50": 0.15}),
        ("wait_seconds_count", "per-second", {"all": 2}),
        ("go_gc_seconds", "seconds", {"0.5": 0.25}),
        ("go_gc_seconds_count", "per-second", {"all": 2}),
    ]
    helps = [metrics[name].help for name in ("queue", "votes", "wait_seconds", "plain")]
    assert helps == ["Waiting orders.", "Of the leader.", "Time in line.", ""]
    assert not any(math.isnan(value) for each in first.metrics for line in each.chart.lines for value in line.values)


@pytest.mark.parametrize(
    ("name", "label", "lines"),
    [
        ("sent_bytes_total", "-", {"all": 20000}),
        ("sent_bytes_total", "task", {"shop_web.1": 10000, "shop_web.2": 10000}),
        ("sent_bytes_total", "cpu", {"0": 2000, "1": 18000}),
        ("queue", "-", {"all": 10}),
        ("queue", "task) (queue) or sum by (service", {"all": 10}),
        ("room_celsius", "room", {ODD: 20}),
        ("wait_seconds", "task", {"shop_web.1": 0.195, "shop_web.2": 0.195}),
        ("go_gc_seconds", "task", {"shop_web.1": 30, "shop_web.2": 30}),
    ],
)
async def test_a_chart_is_split_as_chosen(agent: Agent, name: str, label: str, lines: dict[str, float]) -> None:
    assert latest((await page(agent, search=name, splits={name: label})).metrics[0])[1] == lines


async def test_a_search_reads_names_and_help_texts_of_this_service_alone(agent: Agent) -> None:
    async def found(search: str) -> list[str]:
        return [each.chart.title for each in (await page(agent, search=search)).metrics]

    assert await found("WAIT") == ["wait_seconds", "wait_seconds_count", "queue"]
    assert await found("orders queue") == ["queue"]
    assert await found("secret") == await found("drafts") == await found('"} or {a=".*') == []
    with pytest.raises(NotFound):
        await page(agent, "blog_web")


async def test_the_work_for_a_page_does_not_grow_with_the_metrics(agent: Agent) -> None:
    found = await page(agent, "shop.db", skip=10**6)
    assert (found.total, found.skipped + len(found.metrics)) == (MANY + 1, MANY + 1)
    assert set(found.prefixes.values()) == {MANY // 20}
    assert agent.requests < 100 and agent.received < 1 << 20


async def test_a_chart_of_too_many_series_says_so(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    (drawn,) = (await page(agent, "shop.db", search="sessions")).metrics
    assert drawn.chart.has_more and [line.name for line in drawn.chart.lines][-1] == "u499"
    monkeypatch.setattr(reading, "MAX_SERIES", 100)
    left_out, after, *_ = (await page(agent, "shop.db")).metrics
    assert "500 series are too many" in left_out.meaning and not left_out.chart.lines and after.chart.lines
