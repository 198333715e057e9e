"""Who gets the findings of alerts, and when the managers ask Prometheus for them."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.names import PROMETHEUS_SERVICE, STACK_LABEL
from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusResponse

from orchestrator.cli.commands.swarm import upgrade
from orchestrator.core.store import Create
from orchestrator.features.findings.finding import ExpressionResult, finding
from orchestrator.features.findings.workloads.alerts import alert_and_expression_findings
from orchestrator.features.notifications.settling import problems_to_report
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.expression_watch import ExpressionWatch
from orchestrator.prometheus.metrics import manager_page
from tests.support.managers.dispatcher_worlds import World, service
from tests.support.monitoring.clusters import cluster


def alerting(stack: str) -> types.Service:
    made = service(f"{stack}_web")
    made.spec.labels[STACK_LABEL] = stack
    made.spec.alerts.extend(types.Alert(name=name, expr="jobs > 9") for name in "AB")
    return made


async def world_of(*services: types.Service) -> World:
    world = await cluster(1)
    await world.commit(*map(Create, services))
    return world


async def watch_for(world: World, ask: Any, rounds: int) -> None:
    watch = ExpressionWatch(world.store, lambda _: ask, world.clock, {})
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(watch.run(), rounds * SCRAPE_INTERVAL)


async def test_without_monitoring_a_note_says_that_alerts_have_no_effect() -> None:
    (found,) = alert_and_expression_findings((await world_of(alerting("shop"))).store.snapshot(), {})
    assert found.note and found.problem == "has alerts without effect, because monitoring is off"


async def test_alerts_reach_the_webhook_but_neither_prometheus_nor_an_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    world = await world_of(web := alerting("shop"), service(PROMETHEUS_SERVICE))
    snapshot = world.store.snapshot()
    found = list(
        alert_and_expression_findings(
            snapshot, {(web.id, f"alert-{name}"): ExpressionResult(firing_since=1) for name in "AB"}
        )
    )
    assert len(problems_to_report(found)) == 2
    found.append(finding("service", "db", "crashing", "crashes", "wait"))
    page = manager_page(snapshot, world.log, 0, TaskCounters(), found, with_reasons=True)
    assert b"crashing" in page and b"alert-" not in page

    client = Mock()
    client.overview().call.return_value = GetStatusResponse(findings=found)
    monkeypatch.setattr(upgrade, "new_session", lambda _: client)
    assert [each.kind for each in upgrade.ManagerCalls(Mock()).problems()] == ["crashing"]


@pytest.mark.parametrize("names", [("web", PROMETHEUS_SERVICE), ()])
@pytest.mark.virtual_time
async def test_nothing_is_asked_without_expressions_or_without_monitoring(names: tuple[str, ...]) -> None:
    ask = Mock()
    await watch_for(await world_of(*(map(service, names) if names else [alerting("shop")])), ask, 4)
    ask.assert_not_called()


@pytest.mark.virtual_time
async def test_the_slow_queries_of_one_stack_delay_no_other() -> None:
    asked = []

    async def ask(path: str, parameters: dict[str, Any]) -> Any:
        asked.append(stack := "blog" if "blog" in parameters["query"] else "shop")
        await asyncio.sleep(1000 if stack == "blog" else 0)
        return {"result": []}

    await watch_for(await world_of(alerting("blog"), alerting("shop"), service(PROMETHEUS_SERVICE)), ask, 10)
    assert asked.count("blog") == 1 and asked.count("shop") > 20
