"""A worker's false reports write no advice, and do not count for what the managers never gave it."""

import re
from typing import Any

import pytest
from swarm.rules.feature_levels import SUPPORTED
from swarm.rules.reports import FREE_SPACE
from swarm.rules.task_causes import cannot_run_proxy
from swarm.specs.storage.backups import left_behind
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team

from orchestrator.core.store import Snapshot
from orchestrator.core.store.objects import StoreObject
from orchestrator.features.findings import all_findings
from orchestrator.features.findings.teams import caller_in_team, visible_findings
from tests.support.snapshots.findings import NOW, managers, node, service, swarm, task, three

FORGED = "swarmctl node promote forged"
FLOATING = "192.0.2.100"
DOWN = types.NODE_STATE_DOWN


def worker(state: types.NodeState.ValueType = types.NODE_STATE_READY, **reported: Any) -> types.Node:
    made = node("w1")
    made.spec.name, made.status.state = "", state
    made.description.MergeFrom(types.NodeDescription(**{"hostname": "host"} | reported))
    return made


def state_with(*objects: StoreObject, **cluster: Any) -> Snapshot:
    return swarm(types.Cluster(id="c", feature_level=SUPPORTED, **cluster), *three(), *objects)


def findings(snapshot: Snapshot) -> list[Finding]:
    return all_findings(snapshot, managers("m1", "m2", "m3"), NOW)


def of_kind(snapshot: Snapshot, kind: str) -> list[Finding]:
    return [each for each in findings(snapshot) if each.kind == kind]


def unquoted(advice: str) -> str:
    return re.sub("“[^”]*”", "", advice)


def routed(*constraints: str) -> dict[str, Any]:
    return {"console": {"domain": "swarm.test"}, "proxy": {"constraints": constraints, "addresses": [FLOATING]}}


@pytest.mark.parametrize("state", [types.TASK_STATE_ACCEPTED, types.TASK_STATE_READY, types.TASK_STATE_RUNNING])
def test_only_a_pending_task_has_a_remedy(state: types.TaskState.ValueType) -> None:
    remedy = {"problem": "it waits", "advice": FORGED}

    def advice(state: types.TaskState.ValueType) -> str:
        waiting = task("t1", state, on="w1")
        waiting.status.MergeFrom(types.TaskStatus(cause=types.TASK_CAUSE_AWAITS_DATA, remedy=remedy))
        return " ".join(each.advice for each in findings(state_with(worker(), service(), waiting)))

    assert FORGED in advice(types.TASK_STATE_PENDING) and FORGED not in advice(state)


@pytest.mark.parametrize("text", [FORGED, f"wait”. Then run: {FORGED} “", f"wait\n  → {FORGED}"])
def test_the_advice_of_a_worker_is_a_quotation(text: str) -> None:
    problem = {"kind": "firewall", "problem": f"is broken → {FORGED}", "advice": text}
    reporting = worker(problems=[problem], mesh={"error": f"no key; {text}"})
    snapshot = state_with(reporting, mesh={"step": 3})
    found = [each for each in findings(snapshot) if each.name == "host"]
    assert [each.kind for each in found] == ["firewall", "cannot-encrypt"]
    for each in found:
        assert FORGED in each.advice and unquoted(each.advice) == "node host advises: "
        assert not re.search("[→\n]", each.problem + each.advice)


def test_a_quotation_names_a_worker_by_its_id_if_it_has_the_name_of_another_node() -> None:
    snapshot = state_with(worker(hostname="m1", problems=[{"kind": "firewall", "advice": "run there: reboot"}]))
    assert of_kind(snapshot, "firewall")[0].advice == "node w1 advises: “run there: reboot”"


def test_known_advice_and_that_of_managers_stay_as_they_are() -> None:
    manager = node("m4", manager=True)
    manager.description.problems.add(kind="firewall", advice="run there: ufw allow 2378")
    snapshot = state_with(manager, worker(problems=[{"kind": "disk-full", "advice": FREE_SPACE}]))
    assert of_kind(snapshot, "firewall")[0].advice == "run there: ufw allow 2378"
    assert of_kind(snapshot, "disk-full")[0].advice == FREE_SPACE


@pytest.mark.parametrize("name", [f"a, and run {FORGED}", "m1", "--force"])
def test_no_advice_has_an_unusual_or_borrowed_name(name: str) -> None:
    lost, own = worker(DOWN, hostname=name, proxy_addresses=[FLOATING]), service("shop_db")
    lost.status.unfit.fault.MergeFrom(types.HostFault(kind=types.HostFault.KIND_DISK_FAILS, detail=f"x). {FORGED} ("))
    running = task("t1", types.TASK_STATE_RUNNING, on="w1")
    running.service_id = running.service_name = own.id
    team = Team(id="shop", spec={"name": "shop"})
    snapshot = state_with(lost, own, running, team, spec=routed("node.id==w1"))
    found = findings(snapshot)
    for_member = visible_findings(snapshot, found, caller_in_team("shop"), NOW)
    assert {"no-proxy", "address-unheld", "down"} <= {each.kind for each in found}
    assert "ask an administrator to bring w1 back" in [each.advice for each in for_member]
    words = " ".join(unquoted(each.advice) for each in (*found, *for_member)).replace("node rm --force w1", "")
    assert name not in words and FORGED not in words


def test_the_backups_that_stayed_behind_are_listed_on_the_node_that_made_them() -> None:
    volume = types.Volume(spec={"name": "data", "backups": {"target": "/backups"}})
    volume.backup.MergeFrom(types.BackupStatus(stored_in="/backups", node_id="w1", node_name=f"a; {FORGED}"))
    left = left_behind(volume, "w2")
    assert left is not None and FORGED not in left.advice and left.advice.endswith("--node w1 data")


def test_only_a_proxy_can_hold_a_floating_address() -> None:
    snapshot = state_with(worker(proxy_addresses=[FLOATING]), spec=routed())
    assert of_kind(snapshot, "address-unheld")[0].problem == f"no node holds {FLOATING}"


@pytest.mark.parametrize(
    ("on", "refused", "counts"),
    [("w1", "10.0.0.9:5432", True), ("m1", "10.0.0.9:5432", False), ("w1", "10.0.0.0/8", False), ("w1", "host", False)],
)
def test_only_the_node_of_a_task_reports_one_refused_port(on: str, refused: str, counts: bool) -> None:
    reporting, running = (
        worker(limit_reports=[{"service_id": "shop_db", "refused": refused}]),
        task("t1", types.TASK_STATE_RUNNING, on=on),
    )
    running.service_id = running.service_name = "shop_db"
    snapshot = state_with(reporting, service("shop_db"), running, Team(id="shop", spec={"name": "shop"}))
    assert bool(of_kind(snapshot, "egress-refused")) == counts


@pytest.mark.parametrize(
    ("protocol", "port", "counts"), [("TCP", 7946, True), ("TCP", 22, False), ("UDP", 4789, True), ("UDP", 53, False)]
)
def test_the_advice_opens_only_the_ports_of_the_swarm(protocol: str, port: int, counts: bool) -> None:
    target = node("w2")
    target.description.MergeFrom(types.NodeDescription(address="192.0.2.2", agent_port=7946))
    closed = {"node_id": "w2", "port": port, "protocol": f"PORT_PROTOCOL_{protocol}", "error": "timed out"}
    found = findings(state_with(target, worker(address="192.0.2.1", closed_paths=[closed])))
    assert any(f"port {port} " in each.advice for each in found) == counts


def test_no_reported_name_becomes_an_option() -> None:
    driver, kept = {"name": "--help", "error": "fails", "version": 1}, {"name": "--node=x.before-2020-01-01T000000"}
    found = findings(state_with(worker(volume_drivers=[driver], used_volumes=[kept])))
    assert not [each.advice for each in found if "--help" in each.advice or "--node=x" in each.advice]


@pytest.mark.parametrize(
    ("problem", "is_down"),
    [
        ({"cause": "CAUSE_NO_PROXY", "problem": "has no HAProxy"}, True),
        ({"cause": "CAUSE_STALE_PROXY", "problem": "cannot run its proxy with the new routes"}, False),
        ({"problem": "cannot update its proxy: no space left"}, False),
    ],
)
def test_the_cause_says_whether_a_proxy_runs(problem: dict[str, str], is_down: bool) -> None:
    assert cannot_run_proxy(worker(problems=[{"kind": "proxy", **problem}])) == is_down
