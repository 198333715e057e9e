"""`status` tells a node that is too old from one that is only down."""

from swarm.rules.feature_levels import OLDEST
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.features.findings import all_findings
from tests.support.snapshots.findings import NOW, managers, node, swarm, three


def down(name: str, level: int) -> types.Node:
    made = node(name)
    made.status.state = types.NODE_STATE_DOWN
    made.description.engine_version, made.description.feature_level = f"0.{level}", level
    return made


def finding_of(worker: types.Node) -> Finding:
    found = all_findings(swarm(types.Cluster(id="c"), *three(), worker), managers("m1", "m2", "m3"), NOW)
    (only,) = (each for each in found if each.type == "node")
    return only


def test_an_old_worker_needs_an_upgrade_and_no_removal() -> None:
    found = finding_of(down("w1", 7))
    assert (found.name, found.kind, found.note) == ("w1", "too-old", False)
    assert "its version 0.7 is too old" in found.problem
    assert "swarm upgrade" in found.advice and "Its data stays" in found.advice
    assert "node rm" not in found.advice and "rejoin" not in found.advice


def test_an_expired_certificate_needs_a_rejoin_too() -> None:
    worker = down("w1", 0)
    worker.description.certificate_expires_at.FromSeconds(int(NOW) - 1)
    assert "swarm rejoin" in finding_of(worker).advice


def test_other_nodes_keep_their_findings() -> None:
    left = down("w1", 7)
    left.status.cause = types.NODE_CAUSE_LEFT
    assert (finding_of(left).kind, finding_of(down("w1", OLDEST)).kind) == ("left", "down")
