"""The parts of a dashboard.

Queries use Grafana's variables. `$service` and `$node` are regular expressions, and stand between double quotes.
Members of teams get only the panels whose queries have `$service`. So such a query must filter each of its metrics by it.
"""

import enum
import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from string import Template
from typing import NamedTuple

from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.specs import promql

WARNING, CRITICAL = "warning", "critical"
ANY = ".+"
SETTLING = 10  # seconds that a scrape may take. Its samples have the time at which it began
LEAST_WINDOW = 60  # seconds; four scrapes
WINDOW_OVERLAP = 30  # seconds; two scrapes, so that no change falls between two windows


class Unit(enum.StrEnum):
    COUNT = "count"
    PER_SECOND = "per-second"
    PER_MINUTE = "per-minute"
    SHARE = "share"
    CORES = "cores"
    SECONDS = "seconds"
    BYTES = "bytes"
    BYTES_PER_SECOND = "bytes-per-second"
    SECONDS_PER_SECOND = "seconds-per-second"
    NUMBER = "number"  # of any size
    CELSIUS = "celsius"
    HERTZ = "hertz"
    VOLTS = "volts"
    WATTS = "watts"


class Thresholds(NamedTuple):
    """The values at which a figure becomes a problem.

    `steps` has the severity from each value upwards, in ascending order. An empty severity is fine."""

    steps: tuple[tuple[float, str], ...] = ()
    below: str = ""

    def severity(self, value: float) -> str:
        return next((severity for least, severity in reversed(self.steps) if value >= least), self.below)


NO_LIMITS = Thresholds()


class Figure(NamedTuple):
    """One current value. As the column of a table, one for each row.

    A quantile has `buckets`: a query with a series for each `le`, whose value converts that bound to `unit`."""

    title: str
    unit: Unit
    query: str
    limits: Thresholds = NO_LIMITS
    buckets: str = ""


class Exporters(NamedTuple):
    """Selects the tasks whose own metrics a chart adds up."""

    targets: str
    containers: str
    is_rate: bool  # which needs a whole window of scrapes, and not only one


class Chart(NamedTuple):
    """A chart of a dashboard.

    `lines` has the queries by their names. `{{label}}` as a name makes a line for each value of that label."""

    title: str
    unit: Unit
    lines: Mapping[str, str]
    limits: Thresholds = NO_LIMITS
    reaches: float = 0.0  # the least top of its axis
    source: str = ""  # selects series of the agents that it adds up; the chart has a gap while one of those is lost
    host_label: str = "instance"  # names the host in those series
    tasks: Exporters | None = None
    buckets: str = ""  # of quantiles, as in a figure
    lifetime: str = ""  # of rates: a query from `counting.lifetime`
    shows_lowest: bool = False  # among too many lines, a low one matters as much as a high one
    has_ages: bool = False  # its values are the seconds since a time


class TablePanel(NamedTuple):
    """A table with a row for each value of `label`, which links to the dashboard of this `type`."""

    title: str
    type: str
    label: str
    columns: tuple[Figure, ...]


@dataclass(frozen=True)
class Dashboard:
    figures: tuple[Figure, ...]
    sections: Mapping[str, tuple[Chart, ...]]
    tables: tuple[TablePanel, ...] = ()

    def for_members(self) -> Dashboard:
        """The dashboard for members of teams: without the panels about hosts, managers and other teams."""
        return Dashboard(
            tuple(each for each in self.figures if _are_filtered([each.query])),
            {
                title: tuple(each for each in charts if _are_filtered(each.lines.values()))
                for title, charts in self.sections.items()
            },
            tuple(each for each in self.tables if _are_filtered(column.query for column in each.columns)),
        )


def _are_filtered(queries: Iterable[str]) -> bool:
    return all("$service" in query for query in queries)


def are_estimates(*queries: str) -> bool:
    """Whether the values are known only as closely as the buckets of a histogram lie."""
    return any("histogram_quantile(" in query for query in queries)


def label_of(line: str) -> str:
    """The label that names the lines of a query. Empty if the name is fixed."""
    return line[2:-2] if line.startswith("{{") else ""


def one_of(names: Iterable[str]) -> str:
    """A regular expression in RE2's syntax that matches only these names. Without names, it matches nothing."""
    return "|".join(re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", name) for name in sorted(names)) or r"[^\s\S]"


def quoted(text: str) -> str:
    """A string in a query. No character can end it, or begin a variable."""
    return promql.quoted(text).replace("$", r"\u0024")


def grouping(*labels: str) -> str:
    """The labels for `by (…)`. Only Prometheus 3 has names that need quotes."""
    return ", ".join(each if re.fullmatch(r"[A-Za-z_]\w*", each, re.ASCII) else quoted(each) for each in labels if each)


def window_of(step: int) -> int:
    """The seconds over which a chart takes rates. Each such window holds the same number of scrapes."""
    return SCRAPE_INTERVAL * math.ceil(max(LEAST_WINDOW, step + WINDOW_OVERLAP) / SCRAPE_INTERVAL)


def filled(query: str, *, service: str, node: str, seconds: int, step: int) -> str:
    """The query for Prometheus. No character of `service` or `node` can end its string."""
    return Template(
        query
    ).safe_substitute(  # leaves the `$1` of label_replace
        service=quoted(service)[1:-1],
        node=quoted(node)[1:-1],
        __range=f"{seconds}s",
        __rate_interval=f"{window_of(step)}s",
        __rate_interval_ms=1000 * window_of(step),
    )
