"""The dashboards' queries on a real Prometheus, which has three days of each metric for the services of two teams."""

import json
import math
import re
import time
from collections.abc import AsyncIterator, Iterator
from itertools import product
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied
from swarm.monitoring import table

from orchestrator.features.findings.teams import caller_in_team
from orchestrator.monitoring.panels import definitions, model
from orchestrator.monitoring.settings import DASHBOARDS, as_yaml
from tests.support.monitoring.clusters import REMOVED, STACKS, state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus, grafana_queries
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
DAY = 86400
VALUES = {
    "state": ("running", "failed"),
    "code": ("2xx", "4xx", "5xx"),
    "step": ("running",),
    "node": ("m1",),
    "type": ("service", "node"),
}
ALERTS = {
    "Own": {"finding": "crashing", "type": "service", "name": "shop_web", "severity": "critical"},
    "OwnErrors": {"service": "shop.db"},
    "Foreign": {"service": "blog_web"},
    "OfNode": {"instance": "m1"},
    "OfSwarm": {},
}


def history(now: int) -> Iterator[str]:
    """Counters grow by 1 a second. Each service was updated two days ago, and two minutes ago."""
    times = [*range(now - 3 * DAY, now - 600, 300), *range(now - 600, now + 1, 15)]
    used = "".join(path.read_text() for path in DASHBOARDS)
    for metric in (each for section in table.SECTIONS for each in section.metrics if each.name in used):
        name, bounds = (
            (f"{metric.name}_bucket", ("0.1", "+Inf")) if metric.kind == "histogram" else (metric.name, ("",))
        )
        services = list(STACKS) if {"service", "name"} & set(metric.labels) else [""]
        others = [[(label, value) for value in VALUES[label]] for label in metric.labels if label in VALUES]
        for service, bound, *more in product(services, bounds, *others):
            labels = (
                dict.fromkeys(metric.labels, service or "x") | dict(more) | {"instance": "m1", "job": "j", "le": bound}
            )
            if metric is table.FINDING_TEXTS and labels["type"] == "node":
                labels |= {"name": "m1", "finding": service}
            text = ",".join(f'{key}="{value}"' for key, value in labels.items() if value)
            for at in times:
                updated = max(each for each in (0, now - 2 * DAY, now - 120) if each <= at)
                value = updated if metric is table.UPDATE_START else 1 if metric.kind == "gauge" else at
                yield f"{name}{{{text}}} {value} {at}\n"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, programs: Path) -> Iterator[Server]:
    directory, now = tmp_path_factory.mktemp("prometheus"), int(time.time())
    rules = [{"alert": name, "expr": "vector(1)", "labels": labels} for name, labels in ALERTS.items()]
    rules.append({"alert": "Pending", "expr": "vector(1)", "for": "1h"})
    (directory / "rules.yaml").write_text(as_yaml({"groups": [{"name": "a", "interval": "1s", "rules": rules}]}))
    with running(programs, directory, now, history(now), {"rule_files": ["rules.yaml"]}) as made:
        eventually(lambda: len(Prometheus(made.get).ask("ALERTS")) == len(rules), timeout=120)
        yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    async with agent_of(server, state(), tmp_path) as made:
        yield made


@pytest.mark.parametrize(
    ("type_", "name", "alerts"),
    [
        ("swarm", "", set(ALERTS)),
        ("node", "m1", {"OfNode"}),
        ("stack", "shop", {"Own", "OwnErrors"}),
        ("service", "shop_web", {"Own"}),
    ],
)
async def test_each_panel_has_data_over_minutes_and_days(
    agent: Agent, server: Server, type_: str, name: str, alerts: set[str]
) -> None:
    panels = definitions.BY_TYPE[type_]
    for seconds, ages in ((600, {120}), (7 * DAY, {120, 2 * DAY})):
        found = await agent.read(type_, name, seconds)
        assert (list(found.notices), found.kept_seconds, found.end - found.start) == ([], 21 * DAY, seconds)
        assert [each.title for each in found.figures] == [each.title for each in panels.figures]
        assert [each.title for each in found.charts] == [
            each.title for title, charts in panels.sections.items() if title != definitions.INTERNAL for each in charts
        ]
        assert [each.title for each in found.tables] == [each.title for each in panels.tables]
        assert not any(math.isnan(cell.value) for each in found.tables for row in each.rows for cell in row.cells)
        assert {server.now - each.at for each in found.updates} == (set() if type_ == "node" else ages)
        assert {each.alert for each in found.alerts} == alerts


async def test_values_have_their_units_and_limits(agent: Agent) -> None:
    figures = {each.title: (each.value, each.severity) for each in (await agent.read("stack", "shop")).figures}
    assert figures["Requests"] == (pytest.approx(6), "")  # of two services: the dot in shop.db is no wildcard
    assert figures["Errors (5xx)"] == (pytest.approx(1 / 3), "critical")
    assert figures["Missing tasks"] == (0, "")


async def test_a_removed_service_keeps_its_lines_but_has_no_row(agent: Agent) -> None:
    found = await agent.read("swarm")
    assert REMOVED in {line.name for line in found.charts[0].lines}
    assert [row.name for each in found.tables for row in each.rows] == ["blog_web", "shop.db", "shop_web", "m1"]


async def test_a_member_gets_only_the_own_services(agent: Agent) -> None:
    ann = caller_in_team("shop")
    found = await agent.read("swarm", caller=ann)
    assert not re.search("blog|shopxdb|Node|Host|Manager|OfSwarm", str(found))
    assert [row.name for each in found.tables for row in each.rows] == ["shop.db", "shop_web"]
    assert {each.task_name for each in found.failures} == {"shop.db.1", "shop_web.1"}
    assert {each.alert for each in found.alerts} == {"Own", "OwnErrors"}
    assert {each.title: each.value for each in found.figures}["Requests"] == pytest.approx(6)
    own, whole = await agent.read("service", "shop_web", caller=ann), await agent.read("service", "shop_web")
    assert own.charts == whole.charts

    of_no_team = await agent.read("swarm", caller=caller_in_team("removed"))
    assert not (of_no_team.figures or of_no_team.charts or of_no_team.tables or of_no_team.alerts or of_no_team.notices)
    for type_, name, error in (
        ("service", "blog_web", NotFound),
        ("service", 'shop_web"} or up{a="', NotFound),
        ("stack", "blog", NotFound),
        ("stack", "", NotFound),
        ("node", "m1", PermissionDenied),
        ("up", "", InvalidArgument),
    ):
        with pytest.raises(error):
            await agent.read(type_, name, caller=ann)


async def test_a_failed_query_leaves_the_other_panels(agent: Agent) -> None:
    agent.breaks = "swarm_host_cpus"
    found = await agent.read("node", "m1")
    assert found.notices == ["Data from Prometheus is missing: it refused a query (bad_data)"]
    assert [each.title for each in found.charts if each.section == "Host"] == ["Memory", "Disk"]
    agent.breaks = "api"
    found = await agent.read("service", "shop_web")
    assert "not ready" in found.notices[0] and found.failures and not found.charts


@settings(deadline=None)
@given(name=st.text(st.sampled_from("a\"\\`'{}()[]|.*+?^$#\n\t\0é😀 -"), min_size=1, max_size=8))
def test_any_name_matches_only_itself(server: Server, name: str) -> None:
    def matches(value: str) -> bool:
        series = f'label_replace(vector(1), "name", {json.dumps(value.replace("$", "$$"), ensure_ascii=False)}, "", "")'
        tail = model.filled(
            '"hit", "yes", "name", "$service")', service=model.one_of([name]), node="", seconds=1, step=1
        )
        (labels,) = Prometheus(server.get).ask(f"label_replace({series}, {tail}")
        return "hit" in labels

    assert matches(name) and not matches(f"{name}b") and not matches("b" * len(name))


@pytest.mark.essential
def test_each_query_of_grafana_has_a_result(server: Server) -> None:
    prometheus = Prometheus(lambda target: server.get(target if "ALERTS" in target else f"{target}&time={server.now}"))
    assert not [query for query in grafana_queries("shop_web", "m1", step=300) if not prometheus.ask(query)]
