"""Defects of earlier rules for members that leave the log and return, put back one at a time (see `defects`)."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from unittest import mock

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.elections import Elections


@contextmanager
def removed_members_are_refused() -> Iterator[None]:
    """A member refuses calls of those that it believes to be removed. It never learns that they are members again."""
    without, with_learner = membership.without_member, membership.with_learner

    def remove(configuration: pb.RaftConfiguration, node_id: str, reachable: frozenset[str]) -> pb.RaftConfiguration:
        changed = without(configuration, node_id, reachable)
        changed.lost.append(node_id)
        return changed

    def add(configuration: pb.RaftConfiguration, new: Member) -> pb.RaftConfiguration:
        changed = with_learner(configuration, new)
        kept = [node_id for node_id in changed.lost if node_id != new.node_id]
        del changed.lost[:]
        changed.lost.extend(kept)
        return changed

    with mock.patch.multiple(membership, without_member=remove, with_learner=add):
        yield


@contextmanager
def new_logs_are_old_members() -> Iterator[None]:
    """A manager that has begun a new log acknowledges entries in the name of its old one."""
    with mock.patch.object(membership, "is_same_log", lambda *_: True):
        yield


@contextmanager
def strangers_vote() -> Iterator[None]:
    """As above; and it also votes before any configuration names it."""
    with new_logs_are_old_members(), mock.patch.object(Elections, "is_in_own_configuration", lambda _: True):
        yield


DEFECTS: dict[str, Callable[[], AbstractContextManager[None]]] = {
    "removed members are refused": removed_members_are_refused,
    "new logs are old members": new_logs_are_old_members,
    "strangers vote": strangers_vote,
}
