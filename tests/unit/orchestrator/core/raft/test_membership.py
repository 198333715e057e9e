"""Configurations of the log: who is a member."""

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Member
from orchestrator.core.raft import membership

TWO = pb.RaftConfiguration(
    members=[
        pb.RaftMember(node_id="a", address="a:1", log_id="log-a"),
        pb.RaftMember(node_id="b", address="b:1", log_id="log-b"),
    ],
    lost=["z"],
)


def test_a_node_with_another_log_is_another_member() -> None:
    assert membership.has_member(TWO, "b", "log-b")
    assert not membership.has_member(TWO, "b", "a new log")
    with pytest.raises(FailedPrecondition, match="manager b has lost its Raft log"):
        membership.with_learner(TWO, Member("b", "b:1", "a new log"))
    moved = membership.with_learner(TWO, Member("b", "b:2", "log-b"))
    assert moved.members[1] == pb.RaftMember(node_id="b", address="b:2", log_id="log-b")
    alone = membership.without_member(TWO, "b", frozenset("a"))
    again = membership.with_learner(alone, Member("b", "b:1", "a new log"))
    assert again.members[1] == pb.RaftMember(node_id="b", address="b:1", log_id="a new log", learner=True)


def test_a_member_without_a_log_id_has_any_log_and_gets_the_id_when_it_reports_it() -> None:
    """An early release added it."""
    older = pb.RaftConfiguration(members=[pb.RaftMember(node_id="a", address="a:1")])
    assert membership.has_member(older, "a", "log-a")
    assert membership.with_learner(older, Member("a", "a:1", "log-a")).members[0].log_id == "log-a"
