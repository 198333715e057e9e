"""What becomes of a volume whose node is removed from the swarm."""

from __future__ import annotations

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.volumes.primaries import decide_primary
from orchestrator.core.store import Remove, Snapshot, copy_of, kinds
from orchestrator.core.volumes.remedies import volume_named
from orchestrator.core.volumes.removed_nodes import remember_volumes
from tests.unit.orchestrator.api.volumes.test_moves import node, service, task, volume, world


def holder(number: int, **used: bool) -> types.Node:
    made = node(number)
    made.description.hostname = made.spec.name
    made.description.used_volumes.add(name="data", **used)
    return made


def after_removal(snapshot: Snapshot, *, given_up: bool) -> types.VolumeHome:
    """The primary of the volume `data`, after w1 was removed and the leader has decided."""
    remembered = dict(remember_volumes(snapshot, snapshot.nodes["n1"], 2000.0, given_up=given_up))
    snapshot = snapshot.with_changes([Remove(kinds.NODE, "n1"), *remembered.values()])
    data = copy_of(volume_named(snapshot, "data"))
    if data.id:
        decide_primary(snapshot, data, 2000.0, 0)
    return data.home


@pytest.mark.parametrize(
    ("nodes", "given_up", "waits"),
    [
        pytest.param([holder(1), holder(2)], True, True, id="other contents are left"),
        pytest.param([holder(1)], False, True, id="nobody agreed to lose it"),
        pytest.param([holder(1)], True, False, id="nothing is left"),
        pytest.param([holder(1), holder(2, empty=True)], True, False, id="only an empty one is left"),
        pytest.param([holder(1, empty=True)], False, False, id="it was empty"),
    ],
)
def test_tasks_wait_for_an_undeclared_volume_of_a_removed_node(
    nodes: list[types.Node], given_up: bool, waits: bool
) -> None:
    primary = after_removal(world(*nodes, service(), task(1, "n1")), given_up=given_up)
    assert primary.node_id == ("n1" if waits else "")


def test_a_volume_starts_empty_only_if_it_was_given_up_and_nothing_is_left() -> None:
    alone, with_leftover = (world(holder(1), other, service(), volume()) for other in (node(2), holder(2)))
    emptied = after_removal(alone, given_up=True)
    assert (emptied.node_id, emptied.generation) == ("", 1), "the next contents must count as newer than the lost ones"
    assert after_removal(alone, given_up=False).node_id == after_removal(with_leftover, given_up=True).node_id == "n1"
