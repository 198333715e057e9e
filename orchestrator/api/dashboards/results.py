"""Turns Prometheus's results into the panels of a response. Pure."""

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from swarm.basics.clock import timestamp
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.api.dashboards.gaps import Results, Series, partial_times
from orchestrator.monitoring.panels import model

MAX_LINES = 6  # of a chart
MAX_ROWS = 100  # of a table
MAX_UPDATES = 100
MAX_NAME = 100  # characters of a line's name
HUGE = 1e100  # exporters write larger values for "no limit"
_SECONDS = {"y": 365 * 86400, "w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}


def figures(panels: Sequence[model.Figure], results: Results) -> Iterator[Dashboard.Figure]:
    for panel in panels:
        series = results.get(panel.query)
        if series and not math.isnan(value := _number(series[0]["value"][1])):
            yield _figure(panel, value)


def charts(sections: Mapping[str, Sequence[model.Chart]], results: Results, times: range) -> Iterator[Dashboard.Chart]:
    for section, panels in sections.items():
        for panel in panels:
            if (drawn := chart(panel, results, times)).lines:
                drawn.section = section
                yield drawn


def chart(panel: model.Chart, results: Results, times: range) -> Dashboard.Chart:
    lines = list(_lines(panel, results, times))
    is_by_label = any(map(model.label_of, panel.lines))
    if is_by_label and len(lines) > 1:
        lines = [line for line in lines if _peak(line)] or [_all_zero(lines)]
    return Dashboard.Chart(
        title=panel.title,
        unit=panel.unit,
        lines=_largest(lines) if is_by_label else lines,
        has_more=len(lines) > MAX_LINES,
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
                    _figure(column, values.get(name, math.nan))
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


def _figure(panel: model.Figure, value: float) -> Dashboard.Figure:
    severity = "" if math.isnan(value) else panel.limits.severity(value)
    return Dashboard.Figure(
        title=panel.title, unit=panel.unit, value=value, severity=severity, is_estimate=model.are_estimates(panel.query)
    )


def _lines(panel: model.Chart, results: Results, times: range) -> Iterator[Dashboard.Line]:
    for name, query in panel.lines.items():
        for series in results.get(query, ()):
            label = model.label_of(name)
            value = series["metric"].get(label, "(none)") if label else name
            partial = partial_times(panel, label, value, results)
            known = {int(at): _number(text) for at, text in series["values"] if int(at) not in partial}
            if not all(map(math.isnan, known.values())):
                yield Dashboard.Line(name=value[:MAX_NAME], values=[known.get(at, math.nan) for at in times])


def _largest(lines: Sequence[Dashboard.Line]) -> list[Dashboard.Line]:
    """The lines with the highest peaks, in the order of their names, so that colours stay the same."""
    by_peak = sorted(lines, key=lambda line: (-_peak(line), line.name))
    return sorted(by_peak[:MAX_LINES], key=lambda line: line.name)


def _peak(line: Dashboard.Line) -> float:
    return max((abs(each) for each in line.values if not math.isnan(each)), default=0)


def _all_zero(lines: Sequence[Dashboard.Line]) -> Dashboard.Line:
    """One line in place of many that never leave 0."""
    points = zip(*(line.values for line in lines), strict=True)
    return Dashboard.Line(name="all", values=[0 if 0 in values else math.nan for values in points])


def _number(text: str) -> float:
    value = float(text)
    return value if abs(value) < HUGE else math.nan
