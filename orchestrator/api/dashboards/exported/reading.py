"""Asks Prometheus for one page of a service's own metrics.

Only the list of names grows with the service. The series of a page are counted first, and a chart that would make the page
slow is left out, with its reason.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest

from orchestrator.api.dashboards import results
from orchestrator.api.dashboards.exported import catalogue, charts
from orchestrator.api.dashboards.exported.catalogue import Description, Metric, Type
from orchestrator.api.dashboards.queries import Queries
from orchestrator.api.dashboards.scope import Scope
from orchestrator.monitoring.panels import model

PAGE_SIZE = 12  # metrics
SAMPLE = 200  # series of a metric from which its labels are known
MAX_HELP = 500  # characters
# What the queries of one page may read. Prometheus needs a few seconds for either.
MAX_SERIES, MAX_SAMPLES = 10_000, 30_000_000


async def add_exported(page: Dashboard.Exported, queries: Queries, scope: Scope, request: DashboardRequest) -> None:
    service = scope.name
    within: dict[str, str | int] = {
        "match[]": charts.selector(service),
        "start": queries.times.start,
        "end": queries.now,
    }
    names, metadata = await asyncio.gather(
        queries.data("label/__name__/values", **within),
        _metadata(queries, ({"match_target": _target(service, f'port="{port}"')} for port in scope.ports)),
    )
    if names is None:
        return
    metrics = await asyncio.to_thread(catalogue.metrics_in, names, metadata)
    found = await asyncio.to_thread(catalogue.matching, metrics.values(), request.search)
    page.total, page.matching, page.page_size = len(metrics), len(found), PAGE_SIZE
    page.skipped = min(request.skip, max(0, len(found) - 1) // PAGE_SIZE * PAGE_SIZE)
    page.prefixes.update(await asyncio.to_thread(catalogue.prefixes, sorted(metrics)))
    shown = found[page.skipped : page.skipped + PAGE_SIZE]

    # One task of each port has described its metrics. The others may have more, such as those of a leader.
    lacking = [name for each in shown if not each.help for name in {each.name, each.name.removesuffix("_total")}]
    any_task = _target(service, 'port!=""')
    if more := await _metadata(queries, ({"match_target": any_task, "metric": name} for name in lacking)):
        metrics = await asyncio.to_thread(catalogue.metrics_in, names, {**metadata, **more})
        shown = [metrics.get(each.name, each) for each in shown]
    if shown:
        page.metrics.extend(await _charts(queries, service, shown, request.splits))


def _target(service: str, port: str) -> str:
    return f"{{service={model.quoted(service)}, {port}}}"


async def _metadata(queries: Queries, requests: Iterable[Mapping[str, str]]) -> dict[str, Description]:
    """Reads the types and help texts of metrics from Prometheus.

    Each request reads one target. `/api/v1/metadata` would mix the texts of all teams."""
    asked = list(requests)
    found = await asyncio.gather(*(queries.data("targets/metadata", limit=1, **each) for each in asked))
    return {
        row.get("metric") or request["metric"]: Description(row["type"], row["help"][:MAX_HELP])
        for request, rows in zip(asked, found, strict=True)
        for row in rows or ()
    }


async def _charts(
    queries: Queries, service: str, metrics: Sequence[Metric], splits: Mapping[str, str]
) -> list[Dashboard.Metric]:
    counting = f"count by (__name__) ({charts.selector(service, *(each.series for each in metrics))})"
    counted = (await queries.current([counting])).get(counting, ())
    counts = {each["metric"]["__name__"]: int(each["value"][1]) for each in counted}
    left_out = _left_out(metrics, counts, queries.seconds)
    drawn = [each for each in metrics if each.name not in left_out]

    sampling = {each: f"topk({SAMPLE}, {charts.selector(service, each.series)})" for each in drawn}
    samples = await queries.current(sampling.values())
    plans = {each: charts.plan(service, each, samples.get(sampling[each], ()), splits.get(each.name)) for each in drawn}
    history = await queries.lines(each.chart for each in plans.values())

    def described(metric: Metric) -> Dashboard.Metric:
        if (plan := plans.get(metric)) is None:
            return Dashboard.Metric(
                chart=Dashboard.Chart(title=metric.name), help=metric.help, meaning=left_out[metric.name]
            )
        chart = results.chart(plan.chart, history, queries.times)
        chart.fits_values = True
        is_read = all(query in history for query in plan.chart.lines.values())
        meaning = plan.meaning if chart.lines else "No values in this time" if is_read else "Prometheus did not answer"
        return Dashboard.Metric(chart=chart, help=metric.help, meaning=meaning, labels=plan.labels, split=plan.split)

    return [described(each) for each in metrics]


def _left_out(metrics: Sequence[Metric], counts: Mapping[str, int], seconds: int) -> dict[str, str]:
    """The metrics that are too costly to draw, each with the reason, by name.

    The first metrics have the first claim, so a search for a name gives that one the whole budget."""
    budget = left = min(MAX_SERIES, MAX_SAMPLES * SCRAPE_INTERVAL // seconds)
    reasons = {}
    for metric in metrics:
        count = counts.get(metric.series, 0)
        cost = count * (len(charts.QUANTILES) if metric.type is Type.HISTOGRAM else 1)
        if cost <= left:
            left -= cost
        elif cost <= budget:
            reasons[metric.name] = f"Left out: its {count:,} series would slow this page down. Search for its name"
        elif cost <= MAX_SERIES:
            reasons[metric.name] = f"Left out: its {count:,} series are too many for this range. Choose a shorter time"
        else:
            reasons[metric.name] = f"Left out: its {count:,} series are too many for a chart. Export fewer label values"
    return reasons
