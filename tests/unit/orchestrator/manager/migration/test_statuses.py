"""Statuses that have only a sentence get their cause."""

import pytest
from swarm.rules.task_causes import cannot_run_proxy, has_left, is_silent
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Snapshot
from orchestrator.manager.migration.statuses import migrate_statuses


def migrated(*objects) -> Snapshot:
    before = Snapshot().with_changes(list(map(Create, objects)))
    after = before.with_changes(migrate_statuses(before))
    assert not migrate_statuses(after)
    return after


def down(id_: str, message: str) -> types.Node:
    return types.Node(id=id_, status={"state": types.NODE_STATE_DOWN, "message": message})


def test_a_node_that_is_down_gets_the_cause_of_its_sentence() -> None:
    nodes = migrated(down("a", "the node left the swarm"), down("b", "its host was shut down"), down("c", "late")).nodes
    assert [(has_left(nodes[id_]), is_silent(nodes[id_])) for id_ in "abc"] == [(1, 0), (0, 0), (0, 1)]


@pytest.mark.parametrize(("problem", "is_down"), [("cannot run its proxy: no HAProxy", True), ("is slow", False)])
def test_a_problem_with_the_proxy_gets_its_cause(problem: str, is_down: bool) -> None:
    node = types.Node(id="n", description={"problems": [{"problem": problem}]})
    assert cannot_run_proxy(migrated(node).nodes["n"]) == is_down


@pytest.mark.parametrize(
    ("state", "message", "previous", "cause", "reason"),
    [
        ("COMPLETED", "update completed", "r1", "UNSPECIFIED", ""),
        ("PAUSED", "update paused: web.1 failed: exit code 1", "r1", "FAILURE", "web.1 failed: exit code 1"),
        ("ROLLBACK_STARTED", "rolling back on request", "", "REQUEST", ""),
        ("ROLLBACK_COMPLETED", "rolled back", "r2", "REQUEST", ""),
        ("ROLLBACK_COMPLETED", "rolled back: web.1 failed", "", "FAILURE", "web.1 failed"),
        ("ROLLBACK_STARTED", "rolling back: db failed in 2 of its stack", "", "STACK", "db failed in 2 of its stack"),
    ],
)
def test_an_update_gets_its_cause_and_reason(state: str, message: str, previous: str, cause: str, reason: str) -> None:
    status = types.UpdateStatus(state=f"UPDATE_STATE_{state}", message=message)
    after = migrated(types.Service(id="s", previous_revision_id=previous, update_status=status)).services["s"]
    status.MergeFrom(types.UpdateStatus(cause=f"UPDATE_CAUSE_{cause}", reason=reason))
    assert after.update_status == status
