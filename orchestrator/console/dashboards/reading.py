"""Asks the managers for a dashboard."""

import re
import threading
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest

from orchestrator.client.calls import ALL_NODES_TIMEOUT
from orchestrator.console.chart import DAY
from orchestrator.console.paths import dashboard_path, number_in

if TYPE_CHECKING:
    from swarm.v1.overview_pb2_grpc import OverviewStub

    from orchestrator.client.caller import Caller

DEFAULT_SPAN = "1h"
PERIOD, LONG_PERIOD = 15, 60  # seconds between two readings, of up to a day and of more
SPLIT = "by."  # begins a parameter that names a metric, and whose value is a label
NO_SPLIT = "-"
_SECONDS = {"m": 60, "h": 3600, "d": DAY}


class DashboardChoice(NamedTuple):
    """Which dashboard, how much time, and which of a service's own metrics."""

    type: str
    name: str
    span: str
    search: str = ""
    skip: int = 0
    splits: tuple[tuple[str, str], ...] = ()  # metrics with their labels

    @classmethod
    def of(cls, query: Mapping[str, str]) -> DashboardChoice:
        """Reads the choice from the query of a page's address. Raises InvalidArgument."""
        span = query.get("span") or DEFAULT_SPAN
        if not re.fullmatch(r"[1-9][0-9]{0,3}[mhd]", span):
            raise InvalidArgument(f"span {span!r} is not a time like 15m, 6h or 7d; check the address of this page")
        splits = tuple((key.removeprefix(SPLIT), label) for key, label in query.items() if key.startswith(SPLIT))
        skip = min(number_in(query, "skip"), 2**32 - 1)
        return cls(query.get("type") or "swarm", query.get("name", ""), span, query.get("q", "").strip(), skip, splits)

    def path(self) -> str:
        splits = {SPLIT + metric: label for metric, label in self.splits}
        return dashboard_path(self.type, self.name, self.span, {"q": self.search, "skip": self.skip, **splits})


def seconds_in(span: str) -> int:
    return int(span[:-1]) * _SECONDS[span[-1]]


class DashboardReader:
    """Reads dashboards from the managers, and caches them.

    Pages are rendered after each change of the swarm, but Prometheus has new data only after a scrape."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: dict[DashboardChoice, tuple[float, Dashboard]] = {}  # with the time until which each is used

    def read(self, managers: Caller[OverviewStub], choice: DashboardChoice, now: float) -> Dashboard:
        """The dashboard for a choice, from the cache or from the managers. Raises the managers' errors."""
        with self._lock:
            self._kept = {key: kept for key, kept in self._kept.items() if kept[0] > now}
            if choice in self._kept:
                return self._kept[choice][1]
        request = DashboardRequest(
            type=choice.type,
            name=choice.name,
            seconds=seconds_in(choice.span),
            search=choice.search,
            skip=choice.skip,
            splits=dict(choice.splits),
        )
        found: Dashboard = managers.call(lambda stub: stub.GetDashboard, request, timeout=ALL_NODES_TIMEOUT)
        with self._lock:
            self._kept[choice] = now + (PERIOD if request.seconds <= DAY else LONG_PERIOD), found
        return found
