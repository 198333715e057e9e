"""Turns Prometheus's results into the panels of a response. Pure."""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from swarm.basics.clock import timestamp
from swarm.rules.quantiles import bucket_width
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.api.dashboards.gaps import Results, Series, partial_times
from orchestrator.api.dashboards.lines import MAX_LINES, extremes, with_zeros_joined
from orchestrator.monitoring.panels import model

MAX_ROWS = 100  # of a table
MAX_UPDATES = 100
MAX_NAME = 100  # characters of a line's name
HUGE = 1e100  # exporters write larger values for "no limit"
_SECONDS = {"y": 365 * 86400, "w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}


def figures(panels: Sequence[model.Figure], results: Results) -> Iterator[Dashboard.Figure]:
    for panel in panels:
        series = results.get(panel.query)
        if series and not math.isnan(value := _number(series[0]["value"][1])):
            yield _figure(panel, value, results.get(panel.buckets, ()))


def charts(sections: Mapping[str, Sequence[model.Chart]], results: Results, times: range) -> Iterator[Dashboard.Chart]:
    for section, panels in sections.items():
        for panel in panels:
            if (drawn := chart(panel, results, times)).lines:
                drawn.section = section
                yield drawn


def chart(panel: model.Chart, results: Results, times: range) -> Dashboard.Chart:
    lines: Sequence[Dashboard.Line] = list(_lines(panel, results, times))
    is_by_label = any(map(model.label_of, panel.lines))
    lowest = MAX_LINES // 2 if panel.shows_lowest else 0
    if not lowest:
        lines = with_zeros_joined(lines)
    return Dashboard.Chart(
        title=panel.title,
        unit=panel.unit,
        lines=extremes(lines, lowest) if is_by_label else lines,
        has_more=len(lines) > MAX_LINES,
        lowest=lowest,
        has_ages=panel.has_ages,
        reaches=panel.reaches,
        has_estimates=model.are_estimates(*panel.lines.values()),
    )


def tables(
    panels: Sequence[model.TablePanel], results: Results, exists: Callable[[str, str], bool]
) -> Iterator[Dashboard.Table]:
    """Yields the table of each panel that has rows.

    Rows beyond their limits come first. `exists` gets the type and the name of a row."""
    for panel in panels:
        columns = [
            {each["metric"].get(panel.label, ""): _number(each["value"][1]) for each in results.get(column.query, ())}
            for column in panel.columns
        ]
        rows = [
            Dashboard.Row(
                name=name,
                cells=[
                    _figure(
                        column, values.get(name, math.nan), _about(results.get(column.buckets, ()), panel.label, name)
                    )
                    for column, values in zip(panel.columns, columns, strict=True)
                ],
            )
            for name in sorted({name for values in columns for name in values})
            if exists(panel.type, name)
        ]
        rows.sort(key=lambda row: not any(cell.severity for cell in row.cells))
        if rows:
            yield Dashboard.Table(
                title=panel.title, type=panel.type, rows=rows[:MAX_ROWS], has_more=len(rows) > MAX_ROWS
            )


def updates(result: Sequence[Series], times: range) -> list[Dashboard.Update]:
    found = {(int(float(value) / 1000), each["metric"]["service"]) for each in result for _, value in each["values"]}
    newest = sorted((each for each in found if each[0] >= times.start), reverse=True)[:MAX_UPDATES]
    return [Dashboard.Update(at=at, service=service) for at, service in newest]


def firing(alerts: Sequence[Mapping[str, Any]]) -> list[Dashboard.Alert]:
    """The critical ones first."""
    found = []
    for alert in alerts:
        if alert["state"] == "firing":
            labels = alert["labels"]
            type_, name = _subject(labels)
            found.append(
                Dashboard.Alert(
                    alert=labels["alertname"],
                    severity=labels.get("severity", ""),
                    type=type_,
                    name=name,
                    finding=labels.get("finding", ""),
                    summary=alert["annotations"].get("summary", ""),
                    since=timestamp(datetime.fromisoformat(alert["activeAt"]).timestamp()),
                )
            )
    return sorted(found, key=lambda each: (each.severity != model.CRITICAL, each.alert, each.name))


def retention(text: str) -> int:
    """The seconds in a text like `15d or 2GiB`. 0 if it names only a size."""
    return sum(int(count) * _SECONDS[unit] for count, unit in re.findall(r"(\d+)([ywdhms])(?![a-z])", text))


def _subject(labels: Mapping[str, str]) -> tuple[str, str]:
    if "finding" in labels:
        return labels.get("type", ""), labels.get("name", "")
    if "service" in labels:
        return "service", labels["service"]
    return ("node", labels["instance"]) if "instance" in labels else ("", "")


def _figure(panel: model.Figure, value: float, buckets: Iterable[Series]) -> Dashboard.Figure:
    return Dashboard.Figure(
        title=panel.title,
        unit=panel.unit,
        value=value,
        severity="" if math.isnan(value) else panel.limits.severity(value),
        is_estimate=model.are_estimates(panel.query),
        bucket_width=bucket_width(value, _bounds((each, each["value"][1]) for each in buckets)),
    )


def _lines(panel: model.Chart, results: Results, times: range) -> Iterator[Dashboard.Line]:
    for name, query in panel.lines.items():
        for series in results.get(query, ()):
            label = model.label_of(name)
            value = series["metric"].get(label, "(none)") if label else name
            partial = partial_times(panel, label, value, results)
            known = {int(at): _number(text) for at, text in series["values"] if int(at) not in partial}
            factors = _factors_while_new(_about(results.get(panel.lifetime, ()), label, value), times.step)
            values = [known.get(at, math.nan) * factors.get(at, 1) for at in times]
            if not all(map(math.isnan, values)):
                buckets = _about(results.get(panel.buckets, ()), label, value)
                widths = _bucket_widths(values, buckets, times) if buckets else ()
                yield Dashboard.Line(name=value[:MAX_NAME], values=values, bucket_widths=widths)


def _about(result: Sequence[Series], label: str, value: str) -> list[Series]:
    """The series that apply to one line or row. A series without the label applies to all."""
    return [each for each in result if each["metric"].get(label, value) == value]


def _factors_while_new(lifetimes: Iterable[Series], step: int) -> dict[int, float]:
    """By time, the factor that turns a rate over the whole window into the rate since its subject began.

    A few scrapes say too little, so they leave a gap."""
    window = model.window_of(step)
    lived = {int(at): float(seconds) for each in lifetimes for at, seconds in each["values"]}
    return {
        at: max(1, window / seconds) if seconds >= model.LEAST_WINDOW else math.nan for at, seconds in lived.items()
    }


def _bucket_widths(quantiles: Sequence[float], buckets: Sequence[Series], times: range) -> Iterator[float]:
    """A release may change the buckets, so each time has its own. They last while the rates of stopped tasks do."""
    by_time = defaultdict(list)
    for each in buckets:
        for at, factor in each["values"]:
            by_time[int(at)].append((each, factor))
    bounds: list[float] = []
    for at, quantile in zip(times, quantiles, strict=True):
        bounds = _bounds(by_time[at]) or bounds
        yield bucket_width(quantile, bounds)


def _bounds(buckets: Iterable[tuple[Series, str]]) -> list[float]:
    """The finite bounds of these buckets, in ascending order. The factor beside each bucket converts its unit."""
    bounds = set()
    for series, factor in buckets:
        with suppress(ValueError):  # Prometheus also ignores a bucket whose bound is no number
            bounds.add(float(series["metric"].get("le", "")) * float(factor))
    return sorted(filter(math.isfinite, bounds))


def _number(text: str) -> float:
    value = float(text)
    return value if abs(value) < HUGE else math.nan
