"""The charts on the page of a service or a node: requests, errors, latency, CPU and memory."""

import math
from collections.abc import Callable, Collection, Sequence

from swarm.basics.clock import seconds_of
from swarm.monitoring.usage import PERIOD
from swarm.rules.traffic import client_errors, count, errors, latency_width, percentile
from swarm.v1.dashboards_pb2 import Dashboard
from swarm.v1.monitoring_pb2 import UsageHistory, UsagePoint
from swarm.v1.traffic_pb2 import Responses

from orchestrator.console.chart import Timeline, chart
from orchestrator.console.markup import Markup, Region, tag
from orchestrator.console.pages.parts import block, heading, link_button
from orchestrator.console.paths import dashboard_path, service_path
from orchestrator.console.reading import ServiceDetails

SPANS = {"15m": 900, "1h": 3600, "6h": 6 * 3600}  # seconds
DEFAULT_SPAN = "1h"


def service_charts(details: ServiceDetails, history: UsageHistory | None, span: str) -> tuple[Markup | Region, ...]:
    """The charts on a service's page. `history` is None while the nodes are being asked."""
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
    """The section with the usage charts. `path` is that of the page, and `dashboard` that of the longer history."""
    span = span if span in SPANS else DEFAULT_SPAN
    links = (tag("a", each, href=f"{path}&span={each}#usage", aria_current=each == span and "true") for each in SPANS)
    notes = [] if history is None else list(history.missing)
    if history is not None and not history.points and not notes:
        notes = ["No data yet. The nodes add a point each minute."]
    end = int(now) // PERIOD * PERIOD
    times = range(end - SPANS[span], end + 1, PERIOD)
    history = history or UsageHistory()
    if {point.at for point in history.points if point.at + PERIOD in times} & {
        *history.partial_usage,
        *history.partial_responses,
    }:
        notes.append("A chart has a gap while the figures of one of its nodes are unknown.")
    drawn = {id_: chart(id_, each, Timeline(times, marks)) for id_, each in _charts(history, times, has_routes).items()}
    return (
        heading(
            tag("h2", "Usage", id="usage"),
            link_button("Dashboard", dashboard),
            tag("nav", links, class_="choice", aria_label="Time range"),
        ),
        block("chart-notes", (tag("p", note, class_="note") for note in notes)),
        Region("charts", drawn),
    )


def _charts(history: UsageHistory, times: range, has_routes: bool) -> dict[str, Dashboard.Chart]:
    """The usage charts, by the ids of their elements."""

    def made(
        title: str, unit: str, partial: Collection[int], **lines: Callable[[UsagePoint], float | None]
    ) -> Dashboard.Chart:
        whole = {point.at + PERIOD: point for point in history.points if point.at not in partial}  # by their ends
        found = Dashboard.Chart(title=title, unit=unit)
        for name, value_of in lines.items():
            values = (value_of(whole[at]) if at in whole else None for at in times)
            found.lines.add(name=name, values=[math.nan if value is None else value for value in values])
        return found

    responses, usage = set(history.partial_responses), set(history.partial_usage)
    of_routes = {
        "requests": made("Requests", "per-second", responses, all=lambda point: count(point.responses) / PERIOD),
        "errors": made("Errors (5xx)", "share", responses, all=_share(errors)),
        "client-errors": made("Errors (4xx)", "share", responses, all=_share(client_errors)),
        "latency": made(
            "Latency",
            "seconds",
            responses,
            p95=lambda point: percentile(point.responses, 0.95),
            p50=lambda point: percentile(point.responses, 0.5),
        ),
    }
    of_routes["latency"].has_estimates = True
    for line in of_routes["latency"].lines:
        line.bucket_widths.extend(map(latency_width, line.values))
    of_tasks = {
        "cpu": made("CPU (100 % is one core)", "cores", usage, all=lambda point: point.cpu_seconds / PERIOD),
        "memory": made("Memory", "bytes", usage, all=lambda point: point.memory_bytes),
    }
    return of_routes | of_tasks if has_routes else of_tasks


def _share(part: Callable[[Responses], int]) -> Callable[[UsagePoint], float | None]:
    return lambda point: part(point.responses) / requests if (requests := count(point.responses)) else None
