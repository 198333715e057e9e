"""Findings name their team, and members get those of the nodes that hold their tasks."""

from swarm.rules.reports import FREE_SPACE
from swarm.v1 import types_pb2 as types

from orchestrator.api.overview import status_of
from orchestrator.console.pages.overview import findings_page
from orchestrator.console.rights import Rights
from orchestrator.features.findings import all_findings
from orchestrator.features.findings.teams import caller_in_team
from tests.support.snapshots.findings import NOW, TEAMS, kinds, managers, node, service, swarm, task, three

RUNNING = types.TASK_STATE_RUNNING


def test_a_finding_names_the_team_that_owns_its_object() -> None:
    services = [service(name) for name in ("db", "shop_web", "shopping")]
    for each in services:
        each.stopped = True
    found = all_findings(swarm(*three(), *TEAMS, *services), managers("m1", "m2", "m3"), NOW)
    assert {each.name: each.team for each in found} == {"db": "db", "shop_web": "shop", "shopping": ""}


def test_members_get_only_the_problems_that_harm_their_tasks() -> None:
    workers = [node("w1"), node("w2")]
    for each in workers:
        each.description.problems.add(kind="disk-full", problem="has a full disk", advice=FREE_SPACE)
        each.description.problems.add(kind="proxy", problem="cannot serve other-team.test")
    tasks = task("t1", types.TASK_STATE_SHUTDOWN, on="w2"), task("t2", RUNNING, on="w1", ran=500)
    state, observed = swarm(*three(), *workers, *TEAMS, service(), *tasks), managers("m1", "m2", "m3")
    (found,) = status_of(state, observed, NOW, caller_in_team("db")).findings
    assert kinds([found]) == ["critical w1 disk-full"]
    assert "prune" not in found.advice and "ask an administrator to free space on w1" in found.advice
    assert "node?" in findings_page([found]).html() and "node?" not in findings_page([found], Rights()).html()
    assert not status_of(state, observed, NOW, caller_in_team("shop")).findings
    assert FREE_SPACE in {each.advice for each in status_of(state, observed, NOW).findings}


def test_members_hear_of_a_lost_manager_only_if_its_node_is_down() -> None:
    nodes, observed = three(), managers("m1", "m2", "m3", lost=["m3"])

    def of_nodes() -> list[str]:
        state = swarm(*nodes, *TEAMS, service(), task("t1", RUNNING, on="m3", ran=500))
        return kinds(
            [each for each in status_of(state, observed, NOW, caller_in_team("db")).findings if each.type != "service"]
        )

    assert of_nodes() == []
    nodes[2].status.state = types.NODE_STATE_DOWN
    assert of_nodes() == ["note m3 down"]
