"""`status` shows an unfit node, a closed tunnel port or a missing leader as one problem, with its effects below it."""

from collections.abc import Sequence
from dataclasses import replace

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.system_pb2 import Running

from orchestrator.core.store.objects import StoreObject
from orchestrator.features.findings import Observed, all_findings
from orchestrator.wording.findings import group_by_cause
from tests.support.snapshots.findings import NOW, managers, node, service, swarm, task, three

NAMES = ("m1", "m2", "m3")
HEALTHY = managers(*NAMES)
DISK, TUNNELS = types.HostFault.KIND_DISK_FAILS, types.HostFault.KIND_TUNNELS


def problems(objects: Sequence[StoreObject], observed: Observed = HEALTHY) -> dict[str, list[str]]:
    """Each problem and its effects, by their names and kinds."""
    groups = group_by_cause(all_findings(swarm(*objects), observed, NOW))
    return {
        f"{cause.name} {cause.kind}".strip(): [f"{each.name} {each.kind}" for each in effects]
        for cause, effects in groups
        if not cause.note
    }


def unfit(made: types.Node, fault: types.HostFault.Kind.ValueType) -> types.Node:
    made.status.state, made.status.cause = types.NODE_STATE_DOWN, types.NODE_CAUSE_UNFIT
    made.status.unfit.fault.kind = made.description.fault.kind = fault
    return made


def report_closed_tunnel(sender: types.Node, target: types.Node) -> None:
    target.description.address = "192.0.2.1"
    sender.description.closed_paths.add(node_id=target.id, port=4789, protocol=types.PORT_PROTOCOL_UDP, error="timeout")


def service_that_ran_on(node_id: str) -> list[StoreObject]:
    """The service `db`, whose only task has stopped on that node, and whose new task has just been created."""
    stopped, new = (
        task("old", types.TASK_STATE_SHUTDOWN, on=node_id, ran=3600),
        task("new", types.TASK_STATE_NEW, on=""),
    )
    new.meta.created_at.FromSeconds(int(NOW))
    return [service(), stopped, new]


def site_on(node_id: str) -> list[StoreObject]:
    routed = service()
    routed.spec.routes.add(domain="db.test")
    return [types.Cluster(id="c"), routed, task("t", types.TASK_STATE_RUNNING, on=node_id)]


def without_leader(*lost: str, answers: dict[str, Running | None]) -> Observed:
    return Observed(replace(managers(*NAMES, lost=lost).consensus, leader_id=""), answers=answers)


@pytest.mark.parametrize("fault", [DISK, TUNNELS])
def test_an_unfit_node_explains_the_outage_of_its_service(fault: types.HostFault.Kind.ValueType) -> None:
    assert problems([*three(), unfit(node("w1"), fault), *service_that_ran_on("w1")]) == {"w1 unfit": ["db down"]}


def test_an_unfit_node_does_not_explain_an_outage_elsewhere() -> None:
    found = problems([*three(), unfit(node("w1"), DISK), *service_that_ran_on("m1")])
    assert found == {"w1 unfit": [], "db down": []}


@pytest.mark.parametrize(
    ("fault", "expected"),
    [(DISK, {"m3 unfit": ["m3 unreachable"]}), (TUNNELS, {"m3 unfit": [], "m3 unreachable": []})],
)
def test_only_a_failed_disk_explains_an_unreachable_manager(
    fault: types.HostFault.Kind.ValueType, expected: dict[str, list[str]]
) -> None:
    """Managers do not talk to each other through the tunnels."""
    m1, m2, m3 = three()
    assert problems([m1, m2, unfit(m3, fault)], managers(*NAMES, lost=["m3"])) == expected


@pytest.mark.parametrize("kind", ["closed", "blocked"])
def test_a_closed_tunnel_port_explains_the_unfit_node_and_its_outage(kind: str) -> None:
    others, w1 = three(), unfit(node("w1"), TUNNELS)
    for other in others:
        report_closed_tunnel(*((other, w1) if kind == "closed" else (w1, other)))
    assert problems([*others, w1, *service_that_ran_on("w1")]) == {f"w1 {kind}-tunnel-4789": ["w1 unfit", "db down"]}


def test_a_closed_tunnel_port_of_another_node_does_not_explain_the_unfit_one() -> None:
    m1, m2, m3 = three()
    report_closed_tunnel(m1, m2)
    assert problems([m1, m2, m3, unfit(node("w1"), TUNNELS)]) == {"m2 closed-tunnel-4789": [], "w1 unfit": []}


def test_a_missing_leader_explains_the_stopped_tasks_and_proxies() -> None:
    observed = without_leader(answers={name: Running() for name in NAMES})
    assert problems([*three(), *site_on("m1")], observed) == {"no-leader": ["db down", "db unreachable"]}


def test_without_a_quorum_the_first_lost_manager_explains_the_outage() -> None:
    observed = without_leader("m2", "m3", answers={"m1": Running(proxy=True), "m2": None, "m3": None})
    assert problems([*three(), *site_on("m2")], observed) == {"m2 unreachable": ["db down"], "m3 unreachable": []}
