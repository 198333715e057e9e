"""Configurations of the log: who is a member, and how managers of older versions read them."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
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
    assert membership.names(TWO, "b", "log-b")
    assert not membership.names(TWO, "b", "a new log")
    with pytest.raises(FailedPrecondition, match="manager b has begun a new log"):
        membership.with_learner(TWO, Member("b", "b:1", "a new log"))
    moved = membership.with_learner(TWO, Member("b", "b:2", "log-b"))
    assert moved.members[1] == pb.RaftMember(node_id="b", address="b:2", log_id="log-b")
    alone = membership.without(TWO, "b", frozenset("a"))
    again = membership.with_learner(alone, Member("b", "b:1", "a new log"))
    assert again.members[1] == pb.RaftMember(node_id="b", address="b:1", log_id="a new log", learner=True)


def test_a_member_without_a_log_id_has_any_log_and_gets_the_id_when_it_reports_it() -> None:
    """An older manager added it."""
    older = pb.RaftConfiguration(members=[pb.RaftMember(node_id="a", address="a:1")])
    assert membership.names(older, "a", "log-a")
    assert membership.with_learner(older, Member("a", "a:1", "log-a")).members[0].log_id == "log-a"


def test_each_change_empties_the_list_of_members_that_older_managers_refuse() -> None:
    older = pb.RaftConfiguration(members=TWO.members, removed=["c"])
    for changed in (
        membership.with_learner(older, Member("c", "c:1")),
        membership.with_vote(older, "b"),
        membership.without(older, "b", frozenset("a")),
    ):
        assert not changed.removed


def test_an_older_manager_keeps_the_fields_that_it_does_not_know() -> None:
    """It changes the list as `membership` did then, with messages that have neither `log_id` nor `lost`."""
    older_kind = _older_configuration()
    read = older_kind.FromString(TWO.SerializeToString())
    changed = older_kind()
    changed.CopyFrom(read)
    del changed.members[:]
    changed.members.extend(member for member in read.members if member.node_id != "b")
    changed.members[0].address = "a:2"
    changed.members.add(node_id="c", address="c:1", learner=True)
    found = pb.RaftConfiguration.FromString(changed.SerializeToString(deterministic=True))
    assert found.members[0] == pb.RaftMember(node_id="a", address="a:2", log_id="log-a")
    assert found.members[1] == pb.RaftMember(node_id="c", address="c:1", learner=True)
    assert list(found.lost) == ["z"]


def _older_configuration() -> Any:
    """The class of the message as it was before members had log ids."""
    kinds = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="older.proto", package="older", syntax="proto3")
    member = file.message_type.add(name="RaftMember")
    for number, (name, kind) in enumerate(
        (("node_id", kinds.TYPE_STRING), ("address", kinds.TYPE_STRING), ("learner", kinds.TYPE_BOOL)), start=1
    ):
        member.field.add(name=name, number=number, type=kind, label=kinds.LABEL_OPTIONAL)
    configuration = file.message_type.add(name="RaftConfiguration")
    configuration.field.add(
        name="members", number=1, type=kinds.TYPE_MESSAGE, label=kinds.LABEL_REPEATED, type_name=".older.RaftMember"
    )
    configuration.field.add(name="removed", number=2, type=kinds.TYPE_STRING, label=kinds.LABEL_REPEATED)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("older.RaftConfiguration"))
