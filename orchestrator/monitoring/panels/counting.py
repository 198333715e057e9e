"""Queries that count events, including the first ones of a series. Pure.

Prometheus's `rate()` and `increase()` estimate. They miss the first value of a series, which may be all that a new domain has.
So here a series that was absent while its target was scraped counts from 0. What a target has at its first scrape may be old.

The estimates also stretch what they see to the whole window, so a burst reads up to a third too high.
So these queries subtract the value at the start of the window from that at its end.
Only if a counter was reset, or a scrape at either end has failed, does the estimate remain.
"""

from typing import NamedTuple

from swarm.monitoring.scrapes import SCRAPE_INTERVAL

_DAEMON_LABELS, _TASK_LABELS = "job, instance", "instance, task_id, port"  # these identify a target
_TARGET, _TASK = f"on ({_DAEMON_LABELS})", f"on ({_TASK_LABELS})"
_LONGEST_ABSENCE = "10m"  # after which a service, task or host that returns counts as new
_LONGEST_PAUSE = "1h"  # after which an exporter's series may return with its old value
_STARTED, _UP = 'process_start_time_seconds{service=""}', 'up{service=""}'  # tasks have these series too
MINUTE, STEP = "1m", "$__rate_interval"  # the windows of a figure and of a chart


def _while_scraped(series: str, target: str, up: str, window: str) -> str:
    """The series whose target was scraped at the start of the window."""
    return f"{series} and {target} {up} offset {window} == 1"


def _exact_rate(series: str, up: str, target_labels: str, window: str) -> str:
    """The rate of each series that was scraped at both ends of the window."""
    seconds = f"max by ({target_labels}) (timestamp({up}) - timestamp({up} offset {window}))"
    return f"({series} - {series} offset {window}) / on ({target_labels}) group_left () {seconds} >= 0"


def container_rate(series: str, by: str = "", window: str = STEP) -> str:
    """The rate of a counter that an agent reads from containers. Each task has its own series, so none is reset."""
    return f"sum by ({by}) ({_exact_rate(series, _UP, _DAEMON_LABELS, window)} or rate({series}[{window}]))"


def exported_rate(series: str, up: str, by: str) -> str:
    """The events a second of a task's own counter, which may be reset at any time."""
    exact = f"{_exact_rate(series, up, _TASK_LABELS, STEP)} unless resets({series}[{STEP}]) > 0"
    new = f"{series} unless last_over_time({series}[{_LONGEST_PAUSE}] offset {STEP})"
    from_zero = f"({_while_scraped(new, _TASK, up, STEP)}) / ($__rate_interval_ms / 1000)"
    return f"sum by ({by}) ({from_zero} or ({exact}) or rate({series}[{STEP}]))"


def lifetime(series: str, by: str, *, is_up: bool = False) -> str:
    """The seconds for which each group of these series has existed, if it began within the window.

    A rate over the whole window is too low for that group. The successor of a task continues the life of its slot.
    Like `rate()`, this counts from half a scrape before the first sample. With `is_up`, failed scrapes do not count."""
    scrapes = f"{'sum' if is_up else 'count'}_over_time"
    kept = ", ".join(filter(None, (by, "service, task")))
    of_slots = f"sum by ({kept}) (max without (port) ({scrapes}({series}[{STEP}])))"
    since_last = f"time() - max by ({by}) (timestamp({series}))"
    earlier = f"max by ({by}) ({scrapes}({series}[{_LONGEST_ABSENCE}] offset {STEP})) > 0"
    return f"(max by ({by}) ({of_slots}) - 0.5) * {SCRAPE_INTERVAL} + ({since_last}) unless {earlier}"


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
