"""The expressions of services in a real Prometheus: what they can read, and the findings and totals that they give."""

import json
import random
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlencode

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import Unavailable
from swarm.basics.names import PROMETHEUS_SERVICE, STACK_LABEL
from swarm.specs.promql import Scope, scoped_query
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.controllers.scaling import Load, recommend_replicas
from orchestrator.core.queries.expressions import promql_scope_of
from orchestrator.features.findings.workloads.alerts import GRACE_PERIOD, alert_and_expression_findings
from orchestrator.prometheus.expression_watch import ExpressionWatch
from tests.support.clock import ManualClock
from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import Agent, Server, agent_of, running
from tests.support.prometheus import Prometheus
from tests.support.snapshots.findings import node, swarm
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
SHOP = Scope("stack", "shop")
SECONDS = 2400
# Seconds of the history: the queue is stuck, its task is replaced, and Prometheus does not run.
STUCK, REPLACED, OUTAGE = range(600, 2000), range(900, 960), range(1200, 1600)
EARLIER = 86_400  # seconds; the history of the shop is there once more, without the blog


def history(now: int) -> Iterator[str]:
    for begin, stacks in ((now - SECONDS - EARLIER, ["shop"]), (now - SECONDS, ["shop", "blog"])):
        for at in (at for at in range(7, SECONDS, 15) if at not in OUTAGE):
            values: dict[str, float] = {'up{job="swarm-manager"}': 1}
            for stack in stacks if at not in REPLACED else ():
                own = f'stack="{stack}",service="{stack}_queue",port="9100",task_id="t{int(at > REPLACED.start)}"'
                values[f"up{{{own}}}"] = 1
                for queue in "ab":
                    values[f'jobs{{{own},queue="{queue}"}}'] = (70 if at in STUCK else 1) + 1000 * (stack == "blog")
                values[f"{stack}_total{{{own}}}"] = at
            if STUCK.start <= at < STUCK.stop - 300:  # Prometheus finds a series for five minutes more
                phase = "firing" if at < OUTAGE.start else "pending"
                values[f'ALERTS{{alertname="SlowResponses",service="shop_queue",alertstate="{phase}"}}'] = 1
            yield from (f"{series} {value} {begin + at}\n" for series, value in values.items())


@pytest.fixture(scope="module")
def server(programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    now = int(time.time()) // 60 * 60
    with running(programs, tmp_path_factory.mktemp("prometheus"), now, history(now), {}) as made:
        eventually(lambda: Prometheus(made.get).ask("vector(1)"), timeout=120)
        yield made


@pytest.fixture
async def agent(server: Server, tmp_path: Path) -> AsyncIterator[Agent]:
    async with agent_of(server, state(), tmp_path) as made:
        yield made


def random_expression(rng: random.Random, depth: int = 3) -> str:
    matcher = rng.choice(["", '{stack="blog"}', '{stack=~".+"}', '{queue!="a"}', """{queue!='"} or jobs{a="'}"""])
    selector = rng.choice(["jobs", "jobs", "blog_total", "shop_total"]) + matcher
    if not depth:
        return rng.choice([selector, f"rate({selector}[2m] offset 1m)", f"max_over_time({selector}[5m:1m])"])
    one, other = random_expression(rng, depth - 1), random_expression(rng, depth - 1)
    return rng.choice([
        f"{one} {rng.choice(['+', '-', '*', '^', '>', '< bool', 'or', 'unless', 'and on ()'])} {other}",
        f"({one}) / ignoring (queue) group_left max without (queue) ({other})",
        f"{rng.choice(['sum', 'count by (stack)', 'min without (queue)', '-', 'ceil'])} ({one})",
        f"quantile(0.5, {one}) * scalar({other}) - -2 ^ 2",
        f'label_replace({one}, "copy", "$1\\"", "stack", "(\\\\w*)")',
    ])  # fmt: skip


def test_a_scoped_query_yields_what_the_expression_would_without_other_stacks(server: Server) -> None:
    def evaluated(query: str, at: int) -> Any:
        answer = json.loads(server.get(f"/api/v1/query?{urlencode({'query': query, 'time': at})}"))
        series = answer["data"]["result"] if answer["status"] == "success" else None
        return series and sorted(f"{float(each['value'][1]):.9g}" for each in series)

    rng, with_results = random.Random(1), 0
    for _ in range(300):
        expression = random_expression(rng, rng.randint(0, 3))
        expected = evaluated(expression, server.now - EARLIER)
        assert evaluated(scoped_query(expression, SHOP).text, server.now) == expected, expression
        with_results += bool(expected)
    assert with_results > 50


class Manager:
    """Watches the service shop_queue."""

    def __init__(self, agent: Agent, server: Server, *others: Any, **settings: Any) -> None:
        labels = {STACK_LABEL: "shop", "prometheus.port": "9100"}
        spec = types.ServiceSpec(name="shop_queue", labels=labels, mode={"replicated": {"replicas": 1}}, **settings)
        self.service, self.begin = types.Service(id="queue", spec=spec), server.now - SECONDS
        monitoring = types.Service(id="prometheus", spec=types.ServiceSpec(name=PROMETHEUS_SERVICE))
        self.snapshot = swarm(node("m1"), self.service, monitoring, *others)
        ask = agent.through.find(state())
        self.watch = ExpressionWatch(Mock(snapshot=lambda: self.snapshot), lambda _: ask, ManualClock(0), {})

    async def findings_at(self, *times: float) -> list[Finding]:
        for at in times:
            self.watch.clock = ManualClock(self.begin + at)
            await self.watch.look_at_stack(SHOP, [self.service])
            await self.watch.look_at_latency([self.service])
        return list(alert_and_expression_findings(self.snapshot, self.watch.readings))


def stuck(expression: str = "last_over_time(jobs[20s]) > 50") -> list[types.Alert]:
    return [types.Alert(name="Stuck", expr=expression, duration={"seconds": 120}, summary="Jobs wait.")]


async def test_an_alert_fires_once_through_a_replacement_and_an_outage(agent: Agent, server: Server) -> None:
    manager = Manager(agent, server, alerts=stuck())
    firing = [at for at in range(0, SECONDS, 30) if await manager.findings_at(at)]
    assert firing == list(range(STUCK.start + 150, STUCK.stop + 90, 30))
    (found,) = await Manager(agent, server, alerts=stuck()).findings_at(
        REPLACED.stop
    )  # a manager that has just started
    assert (found.kind, found.problem) == ("alert-Stuck", "has the alert Stuck: Jobs wait.")
    assert found.from_metrics and not found.note and found.since == timestamp(manager.begin + STUCK.start + 15)


async def test_a_restarted_manager_resolves_nothing_before_prometheus_answers(agent: Agent, server: Server) -> None:
    team = Team(id="shop", spec=TeamSpec(name="shop"))
    team.notifications.notices.add(type="service", name="shop_queue", kind="alert-Stuck", at=timestamp(1))
    manager = Manager(agent, server, team, alerts=stuck())
    find, manager.watch.find_prometheus = manager.watch.find_prometheus, Mock(side_effect=Unavailable("away"))
    assert await manager.findings_at(SECONDS)
    manager.watch.find_prometheus = find
    assert not await manager.findings_at(SECONDS)


async def test_slow_responses_stay_a_problem_after_a_restart_of_prometheus(agent: Agent, server: Server) -> None:
    manager = Manager(agent, server, routes=[{"domain": "shop.test"}])
    assert not await manager.findings_at(STUCK.start - 30)
    for at in range(STUCK.start + 30, STUCK.stop, 120):
        assert [each.kind for each in await manager.findings_at(at)] == ["slow-responses"]
    assert not await manager.findings_at(SECONDS + 15)


@pytest.mark.parametrize(
    ("expression", "problem", "is_note"),
    [
        ("blog_total > 0", "no service of its stack exports blog_total", True),
        ("jobs + on (stack) jobs", "Prometheus refuses the expression", False),
    ],
)
async def test_an_alert_that_cannot_fire_says_why(
    agent: Agent, server: Server, expression: str, problem: str, is_note: bool
) -> None:
    manager = Manager(agent, server, alerts=stuck(expression))
    assert not await manager.findings_at(300)
    (found,) = await manager.findings_at(300 + GRACE_PERIOD)
    assert (found.problem, found.note) == (f"cannot fire its alert Stuck: {problem}", is_note)


@pytest.mark.parametrize(
    ("expression", "replicas", "problem"),
    [
        ("sum(jobs)", 7, ""),
        ("scalar(max(jobs))", 4, ""),
        ("max(jobs) * 1e300", 9, ""),
        ("jobs", 1, "the expression yields several series"),
        ("max(jobs) * 0 / 0", 1, "the expression yields no number"),
        ("max(job)", 1, "no service of its stack exports job"),
    ],
)
async def test_a_total_sets_the_replicas(
    agent: Agent, server: Server, expression: str, replicas: int, problem: str
) -> None:
    manager = Manager(agent, server, autoscale={"max_replicas": 9, "expr": expression, "target": 20})
    found = await manager.findings_at(700, 700 + GRACE_PERIOD)
    assert [each.problem.partition(": ")[2] for each in found] == [problem] * bool(problem)
    load = Load(total=manager.watch.total_of(manager.service))
    assert min(9, recommend_replicas(manager.snapshot, manager.service, load, 0, 0).replicas) == replicas


async def test_a_service_does_not_shrink_while_an_exporter_is_not_scraped(agent: Agent, server: Server) -> None:
    manager = Manager(agent, server, autoscale={"max_replicas": 9, "expr": "max(jobs) or vector(0)", "target": 20})
    manager.service.scaling.replicas = 5
    for at, replicas in ((300, 1), (OUTAGE.stop - 10, 5)):
        await manager.findings_at(at)
        load = Load(total=manager.watch.total_of(manager.service))
        assert recommend_replicas(manager.snapshot, manager.service, load, 0, 0).replicas == replicas


@pytest.mark.parametrize(
    ("name", "stack", "scope"),
    [
        ("shop_web", "shop", SHOP),
        ("shop_web", "blog", Scope("service", "shop_web")),
        ("web", "", Scope("service", "web")),
        ("web", "-", Scope("service", "web")),
    ],
)
def test_a_service_reads_only_a_stack_of_its_own_team(name: str, stack: str, scope: Scope) -> None:
    assert (
        promql_scope_of(state(), types.Service(spec=types.ServiceSpec(name=name, labels={STACK_LABEL: stack}))) == scope
    )
