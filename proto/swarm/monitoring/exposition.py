"""Collects the samples of one scrape, and writes them in Prometheus' text format.

The Prometheus library takes 8 MB, so it is only loaded for the first scrape.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from prometheus_client.core import Metric as Family


async def load() -> None:
    """Imports the library on a thread, because the import would block the event loop."""
    await asyncio.to_thread(import_module, "prometheus_client")


@dataclass(frozen=True)
class Metric:
    """The description of a metric. `kind` is counter, gauge or histogram."""

    name: str
    kind: str
    text: str
    labels: tuple[str, ...] = ()


class Histogram:
    """Counts values by upper bound. `total` is their sum. It works without the Prometheus library."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = tuple(bounds)
        self._counts = [0] * (len(self._bounds) + 1)
        self.total = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        self._counts[bisect_left(self._bounds, value)] += times
        self.total += value * times

    def buckets(self) -> list[tuple[str, float]]:
        """Each bound with the number of values up to it, in Prometheus' format."""
        found, count = [], 0
        for bound, more in zip((*map(str, self._bounds), "+Inf"), self._counts, strict=True):
            count += more
            found.append((bound, float(count)))
        return found


class Page:
    """The samples of one scrape."""

    def __init__(self) -> None:
        self._samples: dict[Metric, dict[tuple[str, ...], float | Histogram]] = {}

    def add(self, metric: Metric, value: float, *labels: str) -> None:
        """Adds `value` to the sample with these label values. The sample starts at 0."""
        samples = self._samples.setdefault(metric, {})
        before = samples.get(labels, 0.0)
        assert not isinstance(before, Histogram)
        samples[labels] = before + value

    def put(self, metric: Metric, histogram: Histogram, *labels: str) -> None:
        self._samples.setdefault(metric, {})[labels] = histogram

    def collect(self) -> Iterator[Family]:
        """The samples as the Prometheus library wants them."""
        from prometheus_client import core

        families = {
            "counter": core.CounterMetricFamily,
            "gauge": core.GaugeMetricFamily,
            "histogram": core.HistogramMetricFamily,
        }
        for metric, samples in self._samples.items():
            family = families[metric.kind](metric.name, metric.text, labels=metric.labels)
            for labels, found in samples.items():
                if isinstance(found, Histogram):
                    family.add_metric(labels, found.buckets(), found.total)
                else:
                    family.add_metric(labels, found)
            yield family

    def text(self) -> bytes:
        """The page, with the metrics of this process."""
        from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest

        registry = CollectorRegistry()
        registry.register(self)
        ProcessCollector(registry=registry)
        return generate_latest(registry)
