"""Queries that count events, including the first ones of a series. Pure.

Prometheus's `rate()` and `increase()` estimate. They miss the first value of a series, which may be all that a new domain has.
So here a series that was absent while its target was scraped counts from 0. What a target has at its first scrape may be old.

The estimates also stretch what they see to the whole window, so a burst reads up to a third too high. For the swarm's daemons,
`Counter` subtracts the value at the start of the window from that at its end.
Only if a counter was reset, or a scrape at either end has failed, does the estimate remain.
"""

from typing import NamedTuple

_TARGET, _TASK = "on (job, instance)", "on (instance, task_id, port)"
_LONGEST_PAUSE = "1h"  # after which an exporter's series may return with its old value
_STARTED, _UP = 'process_start_time_seconds{service=""}', 'up{service=""}'  # tasks have these series too
MINUTE, STEP = "1m", "$__rate_interval"  # the windows of a figure and of a chart


def _while_scraped(series: str, target: str, up: str, window: str) -> str:
    """The series whose target was scraped at the start of the window."""
    return f"{series} and {target} {up} offset {window} == 1"


def exported_rate(series: str, up: str, by: str) -> str:
    """The events a second of a task's own counter. It may be reset at any time, so a known series keeps the estimate."""
    new = f"{series} unless last_over_time({series}[{_LONGEST_PAUSE}] offset {STEP})"
    from_zero = f"({_while_scraped(new, _TASK, up, STEP)}) / ($__rate_interval_ms / 1000)"
    return f"sum by ({by}) ({from_zero} or rate({series}[{STEP}]))"


class Counter(NamedTuple):
    """Builds the queries for a counter of Prometheus.

    `from_zero` has further labels, which select the series that begin at 0."""

    name: str
    labels: str
    from_zero: str = ""

    def series(self, more: str = "") -> str:
        return f"{self.name}{{{self.labels}{more and ', '}{more}}}"

    def having(self, labels: str) -> Counter:
        return self._replace(labels=f"{self.labels}, {labels}")

    def rate(self, by: str, window: str = STEP) -> str:
        """The events a second. Only the estimate reads all samples, so a chart of weeks stays quick."""
        now, ago = self.series(), f"offset {window}"
        before = f"({now} {ago} or 0 * {self.series(self.from_zero)})"
        is_same_process = f"{_STARTED} == {_STARTED} {ago}"
        seconds = f"max by (job, instance) (timestamp({_STARTED}) - timestamp({_STARTED} {ago}) and {is_same_process})"
        exact = f"({now} - {before}) / {_TARGET} group_left () {seconds} >= 0"
        return f"sum by ({by}) ({exact} or rate({now}[{window}]))"

    def total(self, by: str = "") -> str:
        """The events in the dashboard's range, which may begin before the first scrape."""
        series, fresh = self.series(), self.series(self.from_zero)
        last = f"last_over_time({series}[$__range])"
        scrapes = f"max by (job, instance) (sum_over_time({_UP}[$__range]))"
        began_later = (
            _while_scraped(f"last_over_time({fresh}[$__range])", _TARGET, _UP, "$__range")
            + f" or {fresh} and count_over_time({fresh}[$__range]) < {_TARGET} group_left () {scrapes}"
        )
        before = f"({series} offset $__range or 0 * ({began_later}) or min_over_time({series}[$__range]))"
        exact = f"{last} - {before} >= 0 unless resets({series}[$__range]) > 0"
        return f"round(sum by ({by}) ({exact} or increase({series}[$__range])))"
