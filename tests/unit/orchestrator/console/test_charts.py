"""The charts of a service."""

import math
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.rules.quantiles import bucket_width
from swarm.rules.traffic import UNBOUNDED
from swarm.v1.dashboards_pb2 import Dashboard
from swarm.v1.monitoring_pb2 import UsageHistory
from swarm.v1.traffic_pb2 import Responses

from orchestrator.console.chart import HEIGHT, MAX_STEPS, UNITS, Timeline, Unit, chart, ticks
from orchestrator.console.pages.service import service_page
from orchestrator.console.reading import ServiceDetails
from tests.support.console.pages import NOW, summary, words_in


@given(st.sampled_from(list(UNITS.values())), st.floats(1, 1e7))
def test_an_axis_fits_its_values_and_has_distinct_labels(unit: Unit, factor: float) -> None:
    highest = unit.least * factor
    levels = ticks(highest)
    assert levels[0] == 0 and 0.999 * highest < levels[-1] <= 2 * highest
    assert len({unit.text(level, levels[-1]) for level in levels}) == len(levels) <= MAX_STEPS + 1


@pytest.mark.slow
@given(st.sampled_from(list(UNITS)), st.lists(st.floats(-1e99, 1e99) | st.just(math.nan), min_size=4, max_size=4))
def test_any_values_lie_inside_their_chart(unit: str, values: list[float]) -> None:
    found = Dashboard.Chart(unit=unit, fits_values=True, lines=[Dashboard.Line(values=values)])
    (line,) = re.findall(r'd="([^"]*)" class="line"', chart("a", found, Timeline(range(4))))
    heights = [float(each) for each in re.findall(r" ([^ML]+)", line)]
    assert len(heights) == sum(not math.isnan(each) for each in values) and all(0 <= each <= HEIGHT for each in heights)


def test_an_axis_of_hours_has_round_labels() -> None:
    found = Dashboard.Chart(unit="seconds", lines=[Dashboard.Line(values=[15800] * 4)])
    assert words_in(chart("a", found, Timeline(range(4)))).startswith("6 h 4 h 2 h 0 h")


def test_charts_have_axes_units_and_gaps() -> None:
    shop, history = summary("shop", 1, 1), UsageHistory()
    shop.service.spec.routes.add(domain="shop.test")
    responses = Responses(classes={2: 516, 4: 24, 5: 60}, latency={25: 600})
    for minutes_ago in (99, 5, 2, 1):
        at = 60 * (int(NOW) // 60 - minutes_ago)
        history.points.add(at=at, responses=responses, cpu_seconds=90, memory_bytes=1_200_000_000)
    charts = service_page(ServiceDetails(NOW, shop), None, history, "15m").regions()["charts"].children
    assert [words_in(html).replace(" 21:58 22:03 22:08 22:13", ":") for html in charts.values()] == [
        "Requests 10/s 7.5/s 5/s 2.5/s 0/s: all 10/s",
        "Errors (5xx) 10 % 7.5 % 5 % 2.5 % 0 %: all 10 %",
        "Errors (4xx) 4 % 3 % 2 % 1 % 0 %: all 4 %",
        "Latency 30 ms 20 ms 10 ms 0 ms: p95 ~20 ms p50 ~20 ms",
        "CPU (100 % is one core) 150 % 100 % 50 % 0 %: all 150 %",
        "Memory 1.5 GB 1 GB 0.5 GB 0 GB: all 1.2 GB",
    ]
    assert re.findall(r'd="([^"]*)" class="line"', charts["memory"]) == ["M11 20.0M14 20.0L15 20.0"]

    history.partial_responses.append(history.points[1].at)
    page = service_page(ServiceDetails(NOW, shop), None, history, "15m")
    after = page.regions()["charts"].children
    assert re.findall(r'd="([^"]*)" class="line"', after["requests"]) == ["M14 0.0L15 0.0"]
    assert after["memory"] == charts["memory"] and "has a gap" in page.html()


def test_a_latency_beyond_the_last_bucket_says_so_without_prometheus() -> None:
    shop, history = summary("shop", 1, 1), UsageHistory()
    shop.service.spec.routes.add(domain="shop.test")
    history.points.add(at=60 * (int(NOW) // 60 - 1), responses=Responses(latency={25: 9, UNBOUNDED: 1}))
    charts = service_page(ServiceDetails(NOW, shop), None, history, "15m").regions()["charts"].children
    assert words_in(charts["latency"]).endswith("p95 &gt; 30 s p50 ~20 ms")


@pytest.mark.parametrize(
    ("quantile", "bounds", "text"),
    [
        (1.33, (1.2, 1.4), "~1.3 s"),
        (0.277, (0.2, 0.3), "~300 ms"),
        (1.234, (1.23, 1.24), "~1.23 s"),
        (0.3, (1, 10), "~300 ms"),
        (0, (0, 1), "~0 ms"),
        (-4.4, (-5, -4, 1), "~-4 s"),
        (9.9, (1, 10), "~10 s"),
        (2.5, (1, 2.5), "> 2.5 s"),
        (1.33, (), "~1 s"),
        (math.nan, (1, 10), "–"),
    ],
)
def test_a_quantile_has_the_digits_of_its_bucket(quantile: float, bounds: tuple[float, ...], text: str) -> None:
    assert UNITS["seconds"].estimate(quantile, bucket_width(quantile, bounds)) == text


def test_empty_charts_say_why() -> None:
    details = ServiceDetails(NOW, summary("db", 1, 1))
    assert list(service_page(details).regions()["charts"].children) == ["cpu", "memory"]
    assert "No data yet" in service_page(details, None, UsageHistory()).html()
    assert "w1 is down" in service_page(details, None, UsageHistory(missing=["w1 is down"])).html()
