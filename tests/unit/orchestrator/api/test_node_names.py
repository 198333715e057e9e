"""A host chooses its own name, which must not get it what a user means for another node."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY, Node

from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Create, Snapshot, Store

ID = "0123456789abcdefghijklmno"


def swarm(name: str, went_down_at: int) -> Snapshot:
    """The node `other` has joined at the time 0."""
    dead = Node(
        id=ID, description={"hostname": "w1"}, status={"state": NODE_STATE_DOWN, "since": {"seconds": went_down_at}}
    )
    other = Node(id="other", description={"hostname": name}, status={"state": NODE_STATE_READY})
    return Store().snapshot().with_changes([Create(dead), Create(other)])


def test_only_a_node_that_has_joined_since_gets_the_name_of_a_dead_one() -> None:
    assert find_node(swarm("w1", 20), "w1").id == "other"
    assert find_node(swarm("w1", 86_400), "w1", to_remove=True).id == ID
    with pytest.raises(InvalidArgument, match="ambiguous"):
        find_node(swarm("w1", 86_400), "w1")


def test_a_short_id_means_its_node_whatever_another_calls_itself() -> None:
    assert find_node(swarm(ID[:12], 0), ID[:12]).id == ID
    assert find_node(swarm(ID[:2], 0), ID[:2]).id == "other"
