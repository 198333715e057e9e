"""Asks a real Prometheus."""

import json
import re
from collections.abc import Callable
from urllib.parse import quote

from orchestrator.monitoring.panels.definitions import INTERNAL, STACK
from orchestrator.monitoring.panels.model import filled
from orchestrator.monitoring.settings import DASHBOARDS


def hurried(settings: str) -> str:
    """Prometheus then scrapes often, and alerts fire soon."""
    return re.sub(r"(interval|for): \d+[smh]", r"\1: 3s", settings)


class Prometheus:
    """`get` returns the page at a path."""

    def __init__(self, get: Callable[[str], str]) -> None:
        self._get = get

    def ask(self, query: str) -> list[dict[str, str]]:
        """The labels of the results."""
        page = self._get(f"/api/v1/query?query={quote(query)}")
        assert page.startswith("{"), page
        return [each["metric"] for each in json.loads(page)["data"]["result"]]

    def up(self) -> set[str]:
        """Each as `JOB INSTANCE`."""
        return {f"{each['job']} {each['instance']}" for each in self.ask("up == 1")}

    def problems(self) -> set[tuple[str, str]]:
        """What the firing alerts are about, each with its finding."""
        alerts = self.ask('ALERTS{alertname="SwarmProblem", alertstate="firing"}')
        return {(each["name"], each["finding"]) for each in alerts}


def grafana_queries(service: str, node: str, step: int = 30, *, internal: bool = False) -> set[str]:
    """Those of all panels and annotations in Grafana's files.

    `internal` chooses the charts of services without a domain, instead of all the others."""
    found = set()
    for document in (json.loads(path.read_text()) for path in DASHBOARDS):
        targets = [target for panel in document["panels"] for target in panel.get("targets", ())]
        found |= {each["expr"] for each in (*targets, *document["annotations"].get("list", ()))}
    of_internal = {query for chart in STACK.sections[INTERNAL] for query in chart.lines.values()}
    found = found & of_internal if internal else found - of_internal
    return {filled(query, service=service, node=node, seconds=600, step=step) for query in found}
