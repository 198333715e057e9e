"""The charts on the page of a service or a node: requests, errors, latency, CPU and memory."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm.basics.clock import seconds_of
from swarm.monitoring.usage import PERIOD
from swarm.rules.traffic import count, errors, percentile
from swarm.v1.monitoring_pb2 import UsageHistory, UsagePoint

from orchestrator.console.chart import BYTES, PERCENT, RATE, SECONDS, Values, chart
from orchestrator.console.markup import Markup, Region, tag
from orchestrator.console.pages.parts import block, heading, link_button
from orchestrator.console.paths import dashboard_path, service_path
from orchestrator.console.reading import ServiceDetails

SPANS = {"15m": 900, "1h": 3600, "6h": 6 * 3600}  # seconds
DEFAULT_SPAN = "1h"


def service_charts(details: ServiceDetails, history: UsageHistory | None, span: str) -> tuple[Markup | Region, ...]:
    """`history` is None while the nodes are being asked."""
    spec = details.summary.service.spec
    marks = [seconds_of(revision.meta.created_at) for revision in details.revisions if revision.number > 1]
    path, dashboard = service_path(spec.name), dashboard_path("service", spec.name)
    return charts(path, dashboard, history, span, details.now, has_routes=bool(spec.routes), marks=marks)


def charts(
    path: str,
    dashboard: str,
    history: UsageHistory | None,
    span: str,
    now: float,
    *,
    has_routes: bool = False,
    marks: Sequence[float] = (),
) -> tuple[Markup | Region, ...]:
    """`path` is that of the page, and `dashboard` that of the longer history."""
    span = span if span in SPANS else DEFAULT_SPAN
    links = (tag("a", each, href=f"{path}&span={each}#usage", aria_current=each == span and "true") for each in SPANS)
    notes = [] if history is None else list(history.missing)
    if history is not None and not history.points and not notes:
        notes = ["No data yet. The nodes add a point each minute."]
    end = int(now) // PERIOD * PERIOD
    times = range(end - SPANS[span], end + 1, PERIOD)
    return (
        heading(
            tag("h2", "Usage", id="usage"),
            link_button("Dashboard", dashboard),
            tag("nav", links, class_="choice", aria_label="Time range"),
        ),
        block("chart-notes", (tag("p", note, class_="note") for note in notes)),
        Region("charts", _drawn(history or UsageHistory(), times, has_routes, marks)),
    )


def _drawn(history: UsageHistory, times: range, has_routes: bool, marks: Sequence[float]) -> dict[str, Markup]:
    points = {point.at + PERIOD: point for point in history.points}  # by the end of their minute

    def line(value: Callable[[UsagePoint], float | None]) -> Values:
        return [value(points[at]) if at in points else None for at in times]

    def latency(share: float) -> Values:
        return line(lambda point: percentile(point.responses, share))

    of_routes = (
        ("requests", "Requests", RATE, {"": line(lambda point: count(point.responses) / PERIOD)}),
        ("errors", "Errors (5xx)", PERCENT, {"": line(_error_share)}),
        ("latency", "Latency", SECONDS, {"p95": latency(0.95), "p50": latency(0.5)}),
    )
    of_tasks = (
        ("cpu", "CPU (100 % is one core)", PERCENT, {"": line(lambda point: point.cpu_seconds / PERIOD)}),
        ("memory", "Memory", BYTES, {"": line(lambda point: point.memory_bytes)}),
    )
    shown = (*of_routes, *of_tasks) if has_routes else of_tasks
    return {id_: chart(id_, title, unit, lines, times=times, marks=marks) for id_, title, unit, lines in shown}


def _error_share(point: UsagePoint) -> float | None:
    requests = count(point.responses)
    return errors(point.responses) / requests if requests else None
