"""Turns the names of a service's series and their metadata into metrics, and searches them. Pure.

Prometheus has metadata only of running tasks. Without it, the conventions for names decide the type.
"""

import enum
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

MAX_PREFIXES = 16
MAX_WORDS = 10  # of a search
MAX_NAME = 250  # characters; a longer one would not fit into a request
_OF_PROMETHEUS = re.compile(
    "up|scrape_(duration_seconds|samples_scraped|samples_post_metric_relabeling|series_added)|ALERTS(_FOR_STATE)?"
)
_OF_RUNTIMES = "(go|process|promhttp|python|jvm|nodejs|dotnet)_.*"  # client libraries add these by themselves
_INCIDENTAL = re.compile(f"{_OF_RUNTIMES}|.*_(info|settings_.*|exporter_.*)")  # these come last


class Type(enum.StrEnum):
    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"
    SUMMARY = "summary"
    UNTYPED = "untyped"


class Description(NamedTuple):
    type: str = ""  # as Prometheus calls it
    help: str = ""


type Metadata = Mapping[str, Description]  # by the name in the exporter's comments
_DECLARED = {
    **{each.value: each for each in (Type.COUNTER, Type.GAUGE, Type.HISTOGRAM, Type.SUMMARY)},
    "info": Type.GAUGE,
    "stateset": Type.GAUGE,
}


class Metric(NamedTuple):
    name: str
    type: Type
    help: str = ""
    has_quantiles: bool = False  # of a summary

    @property
    def series(self) -> str:
        """The name of its most numerous series."""
        if self.type is Type.HISTOGRAM:
            return f"{self.name}_bucket"
        return f"{self.name}_sum" if self.type is Type.SUMMARY and not self.has_quantiles else self.name


def metrics_in(names: Collection[str], metadata: Metadata) -> dict[str, Metric]:
    """The metrics that these names of series make up, by name.

    The `_count` of a histogram or a summary is a counter of its own."""
    names = {name for name in names if len(name) <= MAX_NAME and not _OF_PROMETHEUS.fullmatch(name)}
    found = {each.name: each for each in _distributions(names, metadata)}
    parts = {f"{name}_{part}" for name in found for part in ("bucket", "sum")}
    for name in names - parts - found.keys():
        family, _, suffix = name.rpartition("_")
        if suffix == "created" and (family in found or f"{family}_total" in names):
            continue  # the time at which a counter began
        if suffix == "count" and family in found and found[family].type in (Type.HISTOGRAM, Type.SUMMARY):
            found[name] = Metric(name, Type.COUNTER, f"The number of observations. {found[family].help}".strip())
            continue
        # OpenMetrics describes these two without their suffixes.
        about = metadata.get(name) or (metadata.get(family) if suffix in ("total", "info") else None) or Description()
        by_name = Type.COUNTER if suffix == "total" else Type.UNTYPED
        declared = _DECLARED.get(about.type)
        found[name] = Metric(name, declared if declared in (Type.COUNTER, Type.GAUGE) else by_name, about.help)
    return found


def _distributions(names: Collection[str], metadata: Metadata) -> Iterator[Metric]:
    for name in names:
        family, _, suffix = name.rpartition("_")
        about = metadata.get(family, Description())
        is_declared = any(metadata.get(each, Description()).type in ("counter", "gauge") for each in (name, family))
        if suffix == "count" and not is_declared:
            if f"{family}_bucket" in names:
                yield Metric(family, Type.HISTOGRAM, about.help)
            elif f"{family}_sum" in names:
                yield Metric(family, Type.SUMMARY, about.help, has_quantiles=family in names)


def matching(metrics: Iterable[Metric], search: str) -> list[Metric]:
    """The metrics with all words in their names, and then those that need their help texts to match."""
    words = search.casefold().split()[:MAX_WORDS]

    def has_all(text: str) -> bool:
        return all(word in text.casefold() for word in words)

    def rank(metric: Metric) -> tuple[bool, bool, bool, str]:
        name = metric.name
        return name != search.strip(), not has_all(name), bool(_INCIDENTAL.fullmatch(name)), name

    return sorted((each for each in metrics if has_all(f"{each.name} {each.help}")), key=rank)


def prefixes(names: Sequence[str]) -> dict[str, int]:
    """The first two words that most names share."""
    own = (name for name in names if not re.fullmatch(_OF_RUNTIMES, name))
    counts = Counter(found[0] for name in own if (found := re.match("[^_]+_[^_]+_", name)))
    return {prefix: count for prefix, count in counts.most_common(MAX_PREFIXES) if 1 < count < len(names)}
