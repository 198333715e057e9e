"""Finds the steps at which Prometheus knows only a part of a line. Pure.

A rate over a window with missing scrapes is too low, and so is a sum that lacks a host. Scrapes are missing if a host is lost,
or if Prometheus itself did not run. Once the series of a lost host have left the window, the other hosts have the whole sum.

Counts are also lost when an agent restarts, and before a task's first scrape and after its last.
"""

from collections.abc import Iterator, Mapping, Sequence
from statistics import median_low
from typing import Any

from swarm.monitoring.scrapes import SCRAPE_INTERVAL

from orchestrator.monitoring.panels import model

ENOUGH = 0.9  # the share of a window's scrapes that must have succeeded
UNSEEN = 2 * SCRAPE_INTERVAL  # seconds of counts that a start or a stop may cost
_UP = 'up{job="swarm-agent", service=""}[$__rate_interval]'
_STARTED = 'process_start_time_seconds{job="swarm-agent", service=""}'
_SCRAPES = f"max(count_over_time({_UP}))"
_TOO_MUCH = f"* {1000 * UNSEEN} / $__rate_interval_ms > 1 - {ENOUGH}"  # follows a number of starts and stops
_IS_NEW = f"({_STARTED} > bool {_STARTED} offset $__rate_interval + 1 or {_STARTED} >= bool 0)"  # also to Prometheus
_LOST = f"avg_over_time({_UP}) < {ENOUGH} or {_IS_NEW} {_TOO_MUCH}"

type Series = Mapping[str, Any]  # has `metric`, and `value` or `values`
type Results = Mapping[str, Sequence[Series]]  # by query; lacks the queries that failed


def queries(chart: model.Chart) -> Iterator[str]:
    """The queries whose results `partial_times` needs."""
    if chart.source:
        yield _SCRAPES
        yield from (query for line in chart.lines for query in _of_losses(chart, model.label_of(line)))


def partial_times(chart: model.Chart, label: str, value: str, results: Results) -> set[int]:
    """The times at which the line in which `label` has this value lacks data.

    Without a label, it is a line that adds up all series."""
    if not chart.source:
        return set()
    lost = (each for query in _of_losses(chart, label) for each in results.get(query, ()))
    times = {int(at) for each in lost if each["metric"].get(label, value) == value for at, _ in each["values"]}
    for each in results.get(_SCRAPES, ()):
        usual = median_low(float(count) for _, count in each["values"])
        times.update(int(at) for at, count in each["values"] if float(count) < ENOUGH * usual)
    return times


def _of_losses(chart: model.Chart, label: str) -> Iterator[str]:
    lost = f'label_replace({_LOST}, "{chart.host_label}", "$1", "instance", "(.*)")'
    before = (
        f"last_over_time({chart.source}[{SCRAPE_INTERVAL}s] offset $__rate_interval)"  # an exact count begins there
    )
    series = f"(last_over_time({chart.source}[$__rate_interval]) or {before}) and on ({chart.host_label}) {lost}"
    yield f"group by ({model.grouping(label)}) ({series})"
    if tasks := chart.tasks:
        of_tasks = _of_changing_tasks if tasks.is_rate else _of_new_tasks
        yield of_tasks(tasks.targets, tasks.containers, label if label in ("task", "service") else "")


def _of_new_tasks(targets: str, containers: str, by: str) -> str:
    """A query for the groups in which too many tasks run, but were not scraped yet.

    An older task that cannot be scraped is a finding instead."""
    new = f"{containers} unless {containers} offset {2 * UNSEEN}s"
    return f"count by ({by}) ({new} unless on (task_id) {targets} == 1) / count by ({by}) ({containers}) > 1 - {ENOUGH}"


def _of_changing_tasks(targets: str, containers: str, by: str) -> str:
    """A query for the groups in which too many tasks have just started or stopped.

    Prometheus knows a task's container earlier than its target."""
    seen = " or ".join(f"last_over_time({each}[$__rate_interval])" for each in (targets, containers))
    ran = f"group by (service, task, task_id) ({seen})"
    changing = f"{ran} unless on (task_id) ({targets} and {targets} offset $__rate_interval)"
    return f"count by ({by}) ({changing}) / count by ({by}) ({ran}) {_TOO_MUCH}"
