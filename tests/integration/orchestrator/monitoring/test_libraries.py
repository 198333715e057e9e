"""The requests that services count themselves, and CPU throttling, on a real Prometheus."""

import math
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.features.findings.teams import caller_in_team
from orchestrator.monitoring.panels.definitions import INTERNAL
from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus, grafana_queries
from tests.support.snapshots.findings import swarm
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
type Rates = dict[str, float]  # by series
TITLES = ("Requests", "Errors (5xx)", "Errors (4xx)", "Latency (p95)")
USUAL = (10, 0.1, 0.2, 1.95)
HTTP, NUMBERS = ("200", "404", "503"), ("0", "5", "14")
NAMES, GO_NAMES = ("OK", "NOT_FOUND", "DEADLINE_EXCEEDED"), ("OK", "InvalidArgument", "DataLoss")


def counter(name: str, label: str, codes: tuple[str, ...] = HTTP) -> Rates:
    """Ten requests a second: two fail through the client's fault, and one through the server's."""
    return {f'{name}{{{label}="{code}"': rate for code, rate in zip(codes, (7, 2, 1), strict=True)}


def buckets(name: str, second: float = 1, labels: str = 'method="a"', rate: float = 10) -> Rates:
    """All requests take between one and two seconds."""
    bounds = {second: 0, 2 * second: rate, "+Inf": rate}
    return {f'{name}_bucket{{{labels},le="{bound}"': count for bound, count in bounds.items()}


def histogram(name: str, label: str, codes: tuple[str, ...] = HTTP, second: float = 1) -> Rates:
    rates = counter(f"{name}_count", label, codes)
    for series, rate in list(rates.items()):
        rates |= buckets(name, second, series.partition("{")[2], rate)
    return rates


OTEL = histogram("http_server_request_duration_seconds", "http_response_status_code")
OLD_OTEL = histogram("http_server_duration_milliseconds", "http_status_code", second=1000)
GO_COUNTS = counter("grpc_server_handled_total", "grpc_code", GO_NAMES)
GO = GO_COUNTS | buckets("grpc_server_handling_seconds")
LIBRARIES = {
    "otel": OTEL,
    "otel_old": OLD_OTEL,
    "otel_both": OTEL | OLD_OTEL,
    "otel_js": histogram("http_server_request_duration", "http_response_status_code"),
    "otel_js_old": histogram("http_server_duration", "http_status_code", second=1000),
    "micrometer": histogram("http_server_requests_seconds", "status")
    | {'http_server_requests_seconds_count{status="503",uri="/actuator/health"': 50},
    "flask": histogram("flask_http_request_duration_seconds", "status"),
    "express": histogram("http_request_duration_seconds", "status_code"),
    "dotnet": histogram("http_request_duration_seconds", "code"),
    "prom_client": histogram("http_request_duration_seconds", "status") | counter("http_requests_total", "status"),
    "fastapi": counter("http_requests_total", "status", ("2xx", "4xx", "5xx"))
    | buckets("http_request_duration_highr_seconds")
    | buckets("http_request_duration_seconds", 0.1),
    "promhttp": counter("http_requests_total", "code") | buckets("http_request_duration_seconds"),
    "otel_rpc": histogram("rpc_server_call_duration_seconds", "rpc_response_status_code", NAMES),
    "otel_rpc_numbers": histogram("rpc_server_call_duration_seconds", "rpc_grpc_status_code", NUMBERS),
    "otel_rpc_old": histogram("rpc_server_duration_milliseconds", "rpc_grpc_status_code", NUMBERS, 1000),
    "grpc": histogram("grpc_server_call_duration_seconds", "grpc_status", NAMES),
    "go": GO
    | buckets("grpc_server_handling_seconds", 1, 'grpc_type="bidi_stream"', 0)
    | {'grpc_server_handling_seconds_bucket{grpc_type="bidi_stream",le="+Inf"': 50}
    | {'grpc_server_handled_total{grpc_code="OK",grpc_service="grpc.health.v1.Health"': 50},
    "java": counter("grpc_server_handled_total", "code", NAMES) | buckets("grpc_server_handled_latency_seconds"),
}
EXPORTED = {
    **{f"blog_{name}": rates for name, rates in LIBRARIES.items()},
    "news_slow": counter("grpc_server_handled_total", "grpc_code", GO_NAMES)
    | buckets("grpc_server_handling_seconds", rate=0)
    | {'grpc_server_handling_seconds_bucket{method="a",le="+Inf"': 10},
    "news_old": OLD_OTEL,
    "shop_web": OTEL,  # has a domain too
    "shop_pricing": GO,
    "shop_mixed": OTEL | histogram("grpc_server_call_duration_seconds", "grpc_status", NAMES, 2),
    "shop_stock": {'grpc_server_handled_total{grpc_code="OK"': 4},
}
AGENT = 'job="swarm-agent",instance="m1"'


def history(now: int) -> Iterator[str]:
    gauges, rates = [f"up{{{AGENT}", f"process_start_time_seconds{{{AGENT}"], {}
    for service, exported in EXPORTED.items():
        task = f'service="{service}",task="{service}.1",task_id="{service}"'
        gauges += [f'up{{{task},node="m1"', f"swarm_container_memory_bytes{{{task},{AGENT}"]
        rates |= {f"{series},{task}": rate for series, rate in exported.items()}
    for code, rate in (("2xx", 3), ("4xx", 0), ("5xx", 0)):
        rates[f'swarm_route_responses_total{{{AGENT},service="shop_web",route="a",code="{code}"'] = rate
    for name, rate in (("periods", 10), ("throttled_periods", 4)):
        rates[f'swarm_container_cpu_{name}_total{{{AGENT},service="shop_pricing",task="shop_pricing.1"'] = rate
    for at in range(now - 900, now + 1, 15):
        yield from (f"{series}}} 1 {at}\n" for series in gauges)
        yield from (f"{series}}} {rate * at} {at}\n" for series, rate in rates.items())
        if at > now - 300:  # a new task, which Prometheus has not found yet
            yield f'swarm_container_memory_bytes{{{AGENT},service="shop_stock",task="shop_stock.2",task_id="b"}} 1 {at}\n'


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, programs: Path) -> Iterator[Server]:
    now = int(time.time())
    with running(programs, tmp_path_factory.mktemp("prometheus"), now, history(now), {}) as made:
        eventually(lambda: Prometheus(made.get).ask("up"), timeout=120)
        yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    services = (
        types.Service(id=name, spec=types.ServiceSpec(name=name, labels={STACK_LABEL: name.partition("_")[0]}))
        for name in EXPORTED
    )
    base = state()
    others = (each for each in base.services if each.id not in EXPORTED)
    async with agent_of(server, swarm(*base.nodes, *base.tasks, *base.teams, *others, *services), tmp_path) as made:
        yield made


def rows(found: Dashboard, *titles: str) -> dict[str, tuple[float | None, ...]]:
    assert not found.notices
    return {
        row.name: tuple(
            None if math.isnan(cell.value) else round(cell.value, 3) for cell in row.cells if cell.title in titles
        )
        for row in found.tables[0].rows
    }


def figures(found: Dashboard) -> tuple[float, ...]:
    return tuple(round(each.value, 3) for each in found.figures if each.title in TITLES)


def lines(found: Dashboard, section: str, title: str) -> dict[str, float]:
    (chart,) = (each for each in found.charts if (each.section, each.title) == (section, title))
    return {line.name: round(line.values[-1], 3) for line in chart.lines}


async def test_each_library_fills_the_row_of_its_service_and_counts_each_request_once(agent: Agent) -> None:
    found = rows(await agent.read("stack", "blog"), *TITLES)
    assert found == {f"blog_{name}": USUAL for name in LIBRARIES}


async def test_a_stack_shows_its_slow_service_and_its_totals_count_only_visitors(agent: Agent) -> None:
    found = await agent.read("stack", "shop")
    assert rows(found, *TITLES) == {
        "shop_web": (3, 0, 0, None),
        "shop_pricing": USUAL,
        "shop_mixed": (20, 0.1, 0.2, 3.9),
        "shop_stock": (4, 0, 0, None),
    }
    assert lines(found, INTERNAL, "Latency (p95)") == {"shop_mixed": 3.9, "shop_pricing": 1.95}
    assert figures(found) == figures(await agent.read("swarm")) == (3, 0, 0)


async def test_a_task_that_is_not_scraped_leaves_a_gap_only_in_the_line_of_its_service(agent: Agent) -> None:
    found = lines(await agent.read("stack", "shop"), INTERNAL, "Requests")
    assert math.isnan(found.pop("shop_stock")) and found == {"shop_mixed": 20, "shop_pricing": 10}


async def test_a_service_has_its_own_figures_only_without_a_domain(agent: Agent) -> None:
    pricing, web = await agent.read("service", "shop_pricing"), await agent.read("service", "shop_web")
    assert figures(pricing) == tuple(lines(pricing, INTERNAL, title)["shop_pricing"] for title in TITLES) == USUAL
    assert figures(web) == (3, 0, 0) and INTERNAL not in {each.section for each in web.charts}


@pytest.mark.parametrize(("service", "width"), [("news_old", 1), ("news_slow", math.inf)])
async def test_a_latency_has_the_bucket_of_its_library(agent: Agent, service: str, width: float) -> None:
    own, stack = await agent.read("service", service), await agent.read("stack", "news")
    (row,) = (each for each in stack.tables[0].rows if each.name == service)
    assert [each.bucket_width for each in (*own.figures, *row.cells) if each.title == TITLES[-1]] == [width, width]
    (chart,) = (each for each in stack.charts if (each.section, each.title) == (INTERNAL, TITLES[-1]))
    assert [line.bucket_widths[-1] for line in chart.lines if line.name == service] == [width]


async def test_a_member_sees_only_the_requests_of_the_own_services(agent: Agent) -> None:
    found = await agent.read("swarm", caller=caller_in_team("shop"))
    assert rows(found, *TITLES)["shop_pricing"] == USUAL and "blog" not in str(found)


async def test_throttling_shows_for_the_service_with_a_cpu_limit(agent: Agent) -> None:
    stack, service = await agent.read("stack", "shop"), await agent.read("service", "shop_pricing")
    assert {name: value for name, (value,) in rows(stack, "Throttled").items() if value} == {"shop_pricing": 0.4}
    assert lines(stack, "Usage", "CPU throttling") == {"shop_pricing": 0.4}
    assert lines(service, "Usage", "CPU throttling") == {"shop_pricing.1": 0.4}


def test_grafana_has_the_charts_too(server: Server) -> None:
    prometheus = Prometheus(lambda target: server.get(f"{target}&time={server.now}"))
    found = [prometheus.ask(query) for query in grafana_queries("shop_pricing", "m1", internal=True)]
    assert found == [[{"service": "shop_pricing"}]] * len(TITLES)
