"""`status` on a manager without a quorum."""

import asyncio
import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import types_pb2 as types
from swarm.v1.system_pb2 import Running

from orchestrator.api.overview import status_of
from orchestrator.core.store import Store
from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.findings.observer import Observer
from tests.support.clock import ManualClock
from tests.support.snapshots.findings import NOW, kinds, managers, service, swarm, task, three

NAMES = ("m1", "m2", "m3")
ALONE = replace(managers(*NAMES, lost=NAMES[1:]).consensus, leader_id="")


def site(hosts, nodes=None):
    """A routed service with a task on each of the hosts. A task's id is its host."""
    routed, nodes = service(), nodes or three()
    routed.spec.routes.add(domain="db.test")
    routed.spec.mode.replicated.replicas = len(hosts)
    return swarm(types.Cluster(id="c"), *nodes, routed, *(task(on, types.TASK_STATE_RUNNING, on=on) for on in hosts))


def test_a_service_is_critical_exactly_if_no_task_or_no_proxy_is_left() -> None:
    for seed in range(100):
        rng = random.Random(seed)
        hosts = rng.sample(NAMES, rng.randint(1, 3))
        answers = {
            name: rng.choice((None, Running(), Running(task_ids=[name]), Running(task_ids=[name], proxy=True)))
            for name in NAMES
        }
        left = sum(bool(answers[name] and answers[name].task_ids) for name in hosts)
        is_reachable = left > 0 and any(answer and answer.proxy for answer in answers.values())
        status = status_of(site(hosts), Observed(ALONE, answers=answers), NOW)
        severities = {each.severity for each in status.findings if each.name == "db"}
        assert ("critical" not in severities, status.running_tasks) == (is_reachable, left), seed
        assert bool(severities) == (not is_reachable or left < len(hosts)), seed


def test_a_manager_that_may_be_cut_off_warns_before_it_advises_a_recovery() -> None:
    (advice,) = {each.advice for each in all_findings(swarm(*three()), Observed(ALONE), NOW) if each.type == "manager"}
    assert advice.startswith("this manager may be the one that is cut off")
    assert advice.index("another manager") < advice.index("loses all changes") < advice.index("swarmctl swarm recover")


def test_a_node_that_cannot_tell_counts_as_the_store_says() -> None:
    found = all_findings(site(["m1"]), Observed(ALONE, answers={"m2": None, "m3": None}), NOW)
    assert "db" not in {each.name for each in found}


def test_a_leader_also_names_the_service_if_no_proxy_runs() -> None:
    nodes = three()
    for each in nodes:
        assert "critical db unreachable" not in kinds(all_findings(site(["m1"], nodes), managers(*NAMES), NOW))
        each.description.problems.add(kind="proxy", cause=types.HostProblem.CAUSE_NO_PROXY, problem="nginx has port 80")
    assert "critical db unreachable" in kinds(all_findings(site(["m1"], nodes), managers(*NAMES), NOW))


@pytest.mark.virtual_time
async def test_a_manager_is_lost_since_this_one_last_reached_it() -> None:
    clock, consensus = ManualClock(NOW), SimpleNamespace(status=lambda: managers(*NAMES, lost=["m3"]).consensus)
    observer = Observer(Store(), consensus, clock)
    watching = asyncio.create_task(observer.watch_manager_reachability())
    await asyncio.sleep(1)
    consensus.status = lambda: ALONE
    clock.advance(30)
    await asyncio.sleep(30)
    found = all_findings(swarm(*three()), observer.observed(), clock.wall())
    assert {each.name: each.since.seconds for each in found} == {"m2": NOW, "m3": 0}
    await cancel_and_wait(watching)
