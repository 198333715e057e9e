"""Finds the steps at which Prometheus knows only a part of a line. Pure.

A rate over a window with missing scrapes is too low, and so is a sum that lacks a host. Scrapes are missing if a host is lost,
or if Prometheus itself did not run. Once the series of a lost host have left the window, the other hosts have the whole sum.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median_low
from typing import Any

from orchestrator.monitoring.panels import model

ENOUGH = 0.9  # the share of a window's scrapes that must have succeeded
_UP = 'up{job="swarm-agent", service=""}[$__rate_interval]'
_SCRAPES = f"max(count_over_time({_UP}))"
_LOST = f"avg_over_time({_UP}) < {ENOUGH}"

Series = Mapping[str, Any]  # has `metric`, and `value` or `values`
Results = Mapping[str, Sequence[Series]]  # by query; lacks the queries that failed


def queries(chart: model.Chart) -> Iterator[str]:
    """Those whose results `partial_times` needs."""
    if chart.source:
        yield _SCRAPES
        yield from (_of_lost_hosts(chart, model.label_of(line)) for line in chart.lines)


def partial_times(chart: model.Chart, label: str, value: str, results: Results) -> set[int]:
    """Of the line in which `label` has this value. Without a label, of a line that adds up all series."""
    if not chart.source:
        return set()
    lost = results.get(_of_lost_hosts(chart, label), ())
    times = {int(at) for each in lost if each["metric"].get(label, value) == value for at, _ in each["values"]}
    for each in results.get(_SCRAPES, ()):
        usual = median_low(float(count) for _, count in each["values"])
        times.update(int(at) for at, count in each["values"] if float(count) < ENOUGH * usual)
    return times


def _of_lost_hosts(chart: model.Chart, label: str) -> str:
    lost = f'label_replace({_LOST}, "{chart.host_label}", "$1", "instance", "(.*)")'
    series = f"last_over_time({chart.source}[$__rate_interval]) and on ({chart.host_label}) {lost}"
    return f"group by ({model.grouping(label)}) ({series})"
