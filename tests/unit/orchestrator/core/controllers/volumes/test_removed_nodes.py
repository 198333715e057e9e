"""What becomes of a volume whose node is removed from the swarm."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.volumes.primaries import decide_primary
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Remove, Snapshot, copy_of, kinds
from orchestrator.core.volumes.removed_nodes import record_data_of_removed_node
from tests.support.snapshots.volumes import node, service, task, volume, world


def holder(number: int, **used: bool) -> types.Node:
    made = node(number)
    made.description.hostname = made.spec.name
    made.description.used_volumes.add(name="data", **used)
    return made


def after_removal(snapshot: Snapshot) -> types.VolumeHome:
    """The primary of the volume `data`, after w1 was removed and the leader has decided."""
    snapshot = snapshot.with_changes(
        [Remove(kinds.NODE, "n1"), *record_data_of_removed_node(snapshot, snapshot.nodes["n1"], 2000.0)]
    )
    data = copy_of(stored_volume_or_placeholder(snapshot, "data"))
    if data.id:
        decide_primary(snapshot, data, 2000.0, 0)
    return data.home


@pytest.mark.parametrize(
    "nodes",
    [
        pytest.param([holder(1), holder(2)], id="other contents are left"),
        pytest.param([holder(1)], id="nothing is left"),
        pytest.param([holder(1), holder(2, empty=True)], id="only an empty one is left"),
        pytest.param([holder(1, empty=True)], id="a task runs since it was empty"),
    ],
)
def test_tasks_wait_for_an_undeclared_volume_of_a_removed_node(nodes: list[types.Node]) -> None:
    assert after_removal(world(*nodes, service(), task(1, "n1"))).node_id == "n1"


@pytest.mark.parametrize(
    ("nodes", "waits"),
    [
        pytest.param([holder(1)], True, id="the only contents"),
        pytest.param([holder(1), holder(2)], False, id="one of several"),
        pytest.param([holder(1, empty=True)], False, id="no files"),
    ],
)
def test_later_services_wait_for_an_idle_volume_of_a_removed_node(nodes: list[types.Node], waits: bool) -> None:
    assert after_removal(world(*nodes)).node_id == ("n1" if waits else "")


def test_nothing_waits_for_what_was_set_aside_on_a_removed_node() -> None:
    lost = holder(1)
    lost.description.used_volumes[0].name = "data.before-2027-01-05T045900"
    assert record_data_of_removed_node(world(lost, node(2), service()), lost, 2000.0) == []


def test_a_declared_volume_starts_empty_only_if_it_had_no_files() -> None:
    emptied = after_removal(world(holder(1, empty=True), node(2), service(), volume()))
    assert (emptied.node_id, emptied.generation) == ("", 1), "the next contents must count as newer than the lost ones"
    assert after_removal(world(holder(1), node(2), service(), volume())).node_id == "n1"


def test_no_copy_takes_over_unasked_from_a_removed_node() -> None:
    assert after_removal(world(holder(1), node(2, copy_at=1000), service(), volume())).node_id == "n1"


def test_the_consent_that_earlier_releases_stored_loads_and_counts_for_nothing() -> None:
    stored = volume("gone")
    stored.home.removed.MergeFromString(b"\x0a\x02w1\x18\x01")  # hostname "w1", and field 3
    decide_primary(world(node(2), service(), stored), stored, 2000.0, 0)
    assert (stored.home.node_id, stored.home.removed.hostname) == ("gone", "w1")
