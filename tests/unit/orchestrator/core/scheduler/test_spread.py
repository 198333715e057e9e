"""Scaling down and drains rank nodes as placing does."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.v1 import types_pb2 as types

from orchestrator.core.scheduler.spread import TaskSpread
from tests.support.effort import at_most_lines
from tests.support.snapshots import volumes as make

PREFERENCES = ["node.labels.zone", "node.labels.rack"]


def nodes(*places: str) -> list[types.Node]:
    """n1, n2 and so on. A place is a letter for the zone, and perhaps one for the rack."""
    made = [make.node(number) for number in range(1, len(places) + 1)]
    for node, place in zip(made, places, strict=True):
        node.spec.labels.update(zip(("zone", "rack"), place, strict=False))
    return made


@given(st.lists(st.sampled_from(["n1", "n2", "n3", "n4", "n5", "n6"]), max_size=12))
def test_each_task_that_goes_is_the_most_crowded_of_the_rest(node_ids: list[str]) -> None:
    snapshot = make.world(*nodes("ax", "ax", "ay", "bx", "by", ""))
    left = dict(enumerate(node_ids))
    for index in TaskSpread(snapshot, PREFERENCES, node_ids).task_indexes_in_removal_order():
        spread = TaskSpread(snapshot, PREFERENCES, left.values())
        assert index == max(
            left, key=lambda each: (spread.task_counts_in_branches_and_node(snapshot.nodes[left[each]]), each)
        )
        del left[index]
    assert not left


def test_the_work_for_each_task_does_not_grow_with_the_service() -> None:
    snapshot = make.world(*nodes(*["ax", "ay", "bx"] * 100))
    node_ids = list(snapshot.nodes.ids()) * 10
    with at_most_lines(30 * len(node_ids)):
        assert len(TaskSpread(snapshot, PREFERENCES, node_ids).task_indexes_in_removal_order()) == 3000


def targets(places: list[str], replicas: list[str], *, source: str = "data-{{.Task.Slot}}") -> Counter[str]:
    """The nodes that get the volumes of a drained n1. `places` has the place of each node, `replicas` each task's node."""
    service, hosts = make.service(volume=source), nodes(*places)
    service.spec.mode.replicated.replicas = len(replicas)
    service.spec.task.placement.spread.append("node.labels.rack")
    tasks = [make.task(slot, node_id) for slot, node_id in enumerate(replicas, 1)]
    return Counter(make.drain(make.world(*hosts, service, *tasks)).values())


@pytest.mark.parametrize(
    ("places", "replicas", "expected"),
    [
        pytest.param(["ax"] * 4, ["n1", "n2", "n3"], ["n4"], id="a node without a replica"),
        pytest.param(["ax", "ay", "by", "ax"], ["n1", "n2"], ["n4"], id="the preference of the service"),
        pytest.param(["ax"] * 3, ["n1", "n1"], ["n2", "n3"], id="replicas on their way count"),
    ],
)
def test_a_drain_keeps_replicas_with_their_own_volumes_spread(places, replicas, expected) -> None:
    assert targets(places, replicas) == Counter(expected)


def test_a_moving_replica_does_not_count_against_its_own_rack() -> None:
    assert targets(["ax", "ax", "ay"], ["n1"], source="data") == {"n2": 1}
