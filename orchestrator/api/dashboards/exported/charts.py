"""Chooses the queries, the unit and the split of one metric, from its type, its name and some of its series. Pure."""

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from orchestrator.api.dashboards.exported.catalogue import MAX_NAME, Metric, Type
from orchestrator.api.dashboards.gaps import Series
from orchestrator.core.queries.scraping import TARGET_LABELS
from orchestrator.monitoring.panels import model
from orchestrator.monitoring.panels.counting import exported_rate, lifetime
from orchestrator.monitoring.panels.definitions import MOST_SERIES
from orchestrator.monitoring.panels.model import Unit

MAX_LABELS = 12  # that a chart offers
QUANTILES = (99, 95, 50)  # percent
TIMESTAMPS = (1e9, 1e10)  # seconds between these are dates from 2001 on
MAX_SKEW = 300  # seconds by which the time of a past event may seem to lie ahead


class Measure(NamedTuple):
    """What a word in a metric's name says about its values."""

    unit: Unit = Unit.NUMBER
    rate: Unit = Unit.PER_SECOND  # of a counter
    factor: float = 1  # converts to these units


_SECONDS = {"seconds": 1, "milliseconds": 1e-3, "ms": 1e-3, "microseconds": 1e-6, "nanoseconds": 1e-9}
_BYTES = {"bytes": 1, "kilobytes": 1e3, "megabytes": 1e6}
_MEASURES = {
    **{word: Measure(Unit.SECONDS, Unit.SECONDS_PER_SECOND, factor) for word, factor in _SECONDS.items()},
    **{word: Measure(Unit.BYTES, Unit.BYTES_PER_SECOND, factor) for word, factor in _BYTES.items()},
    **{unit.value: Measure(unit) for unit in (Unit.CELSIUS, Unit.HERTZ, Unit.VOLTS, Unit.WATTS)},
    "joules": Measure(rate=Unit.WATTS),
    "ratio": Measure(Unit.SHARE),
    "percent": Measure(Unit.SHARE, factor=0.01),
    "count": Measure(),
}
# The sum of two temperatures or of two maxima means nothing.
_AMOUNTS = {Unit.NUMBER, Unit.BYTES, Unit.BYTES_PER_SECOND, Unit.PER_SECOND, Unit.WATTS}
_NO_AMOUNTS = {"max", "maximum", "min", "minimum", "avg", "average", "mean", "duration", "latency", "age", "lag"}


class ChartPlan(NamedTuple):
    """The chart for one of a service's own metrics. `labels` are those by which it can be split."""

    chart: model.Chart
    meaning: str
    labels: Sequence[str]
    split: str


def selector(service: str, *names: str) -> str:
    """The series that the service exports, or only those with these names."""
    if not names:
        named = ""
    elif len(names) == 1:
        named = f"__name__={model.quoted(names[0])}, "
    else:
        named = f"__name__=~{model.quoted(model.one_of(names))}, "
    return f'{{{named}service={model.quoted(service)}, port!=""}}'


def measure_of(name: str) -> Measure:
    """What a metric measures, judged by the last word of its name that is a unit."""
    found = next((_MEASURES[word] for word in reversed(_words(name)) if word in _MEASURES), Measure())
    return found._replace(unit=found.rate) if name.endswith("_per_second") else found


def _is_amount(metric: Metric) -> bool:
    return measure_of(metric.name).unit in _AMOUNTS and _NO_AMOUNTS.isdisjoint(_words(metric.name))


def _words(name: str) -> list[str]:
    return re.split("[_.:]", name.lower())


def plan(service: str, metric: Metric, sample: Sequence[Series], wanted: str | None) -> ChartPlan:
    """Plans the chart for a metric. `wanted` is the label that the user chose. One that the metric lacks means no split."""
    values: dict[str, set[str]] = defaultdict(set)
    for each in sample:
        for label, value in each["metric"].items():
            values[label].add(value)
    hidden = ("__name__", *TARGET_LABELS, {Type.HISTOGRAM: "le", Type.SUMMARY: "quantile"}.get(metric.type))
    own = sorted(label for label in values if label not in hidden and len(label) <= MAX_NAME)[:MAX_LABELS]
    labels = ["task", *(label for label in ("node", "port") if len(values[label]) > 1), *own]
    if wanted is None:
        wanted = _usual_split(metric, {label: values[label] for label in own}, values["task"])
    split = wanted if wanted in labels else ""
    chart, meaning = _Charts(service, metric, split).of_type(sample)
    is_sum = metric.type in (Type.GAUGE, Type.UNTYPED) and _is_amount(metric) and split != "task"
    if is_sum or metric.type is Type.COUNTER:
        containers = f"swarm_container_memory_bytes{{service={model.quoted(service)}}}"
        chart = chart._replace(tasks=model.Exporters(chart.source, containers, is_rate=metric.type is Type.COUNTER))
    return ChartPlan(chart, f"{metric.type.capitalize()}: {meaning}", labels, split)


def _usual_split(metric: Metric, values: dict[str, set[str]], tasks: set[str]) -> str:
    """The label with the fewest values, and one with words before one with numbers: the mode of a CPU, not its number."""
    if metric.type in (Type.HISTOGRAM, Type.SUMMARY):
        return ""
    if metric.name.endswith("_info") and "version" in values:  # its value is always 1
        return "version"
    varied = [(all(map(str.isdigit, each)), len(each), label) for label, each in values.items() if len(each) > 1]
    if varied:
        return min(varied)[-1]
    if len(tasks) < 2 or metric.type is Type.COUNTER:
        return ""
    # All tasks may report the same thing. Those of a global service have a node's id instead of a number.
    return "task" if all(task.rpartition(".")[2].isdigit() for task in tasks) else "node"


class _Charts:
    """Chooses the queries for the chart of a metric. Each kind of chart comes with words for what it shows."""

    def __init__(self, service: str, metric: Metric, split: str) -> None:
        self._service, self._metric, self._split = service, metric, split
        self._measure, self._by = measure_of(metric.name), f"by ({model.grouping(split)})"
        self._is_gauge = metric.type in (Type.GAUGE, Type.UNTYPED)

    def of_type(self, sample: Sequence[Series]) -> tuple[model.Chart, str]:
        metric = self._metric
        if metric.type is Type.COUNTER:
            chart = self._chart(self._line("all", self._rate()))
            lived = lifetime(chart.source, model.grouping(self._split), is_up=True)
            return chart._replace(unit=self._measure.rate, lifetime=lived), "the rate, summed"
        if metric.type is Type.HISTOGRAM:
            buckets = self._scaled(f"group by (le) ({self._series('_bucket')})")
            chart = self._chart(self._quantiles())._replace(buckets=buckets)
            return chart, "the 95th percentile" if self._split else "percentiles"
        if metric.has_quantiles and not self._split:  # quantiles of several series cannot be joined
            highest = self._scaled(f"max by (quantile) ({self._series()})")
            return self._chart({"{{quantile}}": highest}), "the highest quantiles"
        if metric.type is Type.SUMMARY:
            return self._chart(self._line("mean", f"{self._rate('_sum')} / {self._rate('_count')}")), "the mean"
        return self._times(sample) if self._is_date(sample) else self._values()

    def _values(self) -> tuple[model.Chart, str]:
        if not _is_amount(self._metric):
            return self._chart(self._line("all", f"max {self._by} ({self._series()})")), "the highest value"
        summed = f"sum {self._by} ({self._series()})"
        if self._split == "task":  # during an update, a task and its successor have the same name
            summed = f"max {self._by} (sum by (task, task_id) ({self._series()}))"
        return self._chart(self._line("all", summed)), "the value, summed"

    def _times(self, sample: Sequence[Series]) -> tuple[model.Chart, str]:
        """Of deadlines, such as expiries, the earliest matters. Of past events, the latest does."""
        chosen, meaning = f"max {self._by} ({self._series()})", "the latest time"
        if any(float(value) * self._measure.factor > at + MAX_SKEW for at, value in (each["value"] for each in sample)):
            chosen, meaning = f"(min {self._by} ({self._series()} > 0) or {chosen})", "the earliest time"
        return self._chart(self._named("all", f"time() - {self._scaled(chosen)}"))._replace(has_ages=True), meaning

    def _chart(self, lines: dict[str, str]) -> model.Chart:
        return model.Chart(
            self._metric.name,
            self._measure.unit,
            lines,
            source=selector(self._service, "up"),
            host_label="node",
            shows_lowest=self._is_gauge,
        )

    def _is_date(self, sample: Sequence[Series]) -> bool:
        values = [float(each["value"][1]) * self._measure.factor for each in sample]
        looks_so = "timestamp" in self._metric.name or any(TIMESTAMPS[0] < each < TIMESTAMPS[1] for each in values)
        return self._measure.unit is Unit.SECONDS and looks_so

    def _quantiles(self) -> dict[str, str]:
        lines: dict[str, str] = {}
        for percent in (95,) if self._split else QUANTILES:
            lines |= self._line(f"p{percent}", f"histogram_quantile({percent / 100}, {self._rate('_bucket', 'le')})")
        return lines

    def _series(self, suffix: str = "") -> str:
        return selector(self._service, self._metric.name + suffix)

    def _rate(self, suffix: str = "", kept: str = "") -> str:
        return exported_rate(self._series(suffix), selector(self._service, "up"), model.grouping(self._split, kept))

    def _scaled(self, query: str) -> str:
        return f"{query} * {self._measure.factor}"

    def _line(self, name: str, query: str) -> dict[str, str]:
        return self._named(name, self._scaled(query))

    def _named(self, name: str, query: str) -> dict[str, str]:
        if not self._split:
            return {name: query}
        ends = ("topk", "bottomk") if self._is_gauge else ("topk",)
        return {f"{{{{{self._split}}}}}": " or ".join(f"{end}({MOST_SERIES}, {query})" for end in ends)}
