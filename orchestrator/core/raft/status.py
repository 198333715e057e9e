"""Builds the status of the Raft members, as this member sees them. Runs on the event loop, not the protocol's thread."""

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import ConsensusStatus, Leadership, Member, MemberStatus
from orchestrator.core.raft.core import Core


def build_consensus_status(
    core: Core, configuration: pb.RaftConfiguration, leadership: Leadership, moved_to: str
) -> ConsensusStatus:
    """This member's role, term and indexes, and whether each member is reachable.

    `moved_to` is this member's new address if the log still has its old one.
    """
    leader_id = leadership.leader_id
    reachable = core.connected_member_ids()
    if leadership.is_leader:  # a stopped process keeps its connections, but does not respond
        reachable &= core.recently_responding_ids()
    own_id = core.own_id
    matched = {node.id: index for node, index in core.match_index.copy().items()} | {own_id: core.last_index}
    members = tuple(
        MemberStatus(
            member=member_from_proto(m),
            reachable=m.node_id == own_id or m.node_id in reachable,
            leader=m.node_id == leader_id,
            match_index=matched.get(m.node_id, 0),
            learner=m.learner,
        )
        for m in configuration.members
    )
    return ConsensusStatus(
        core.role.name.lower(), core.term, leader_id, core.commit_index, core.applied_index(), members, moved_to
    )


def member_from_proto(entry: pb.RaftMember) -> Member:
    return Member(entry.node_id, entry.address, entry.log_id)


def connected_and_responding_ids(core: Core) -> frozenset[str]:
    """The members that are connected and respond to this leader.

    A new leader assumes at first that all members respond, so the connection is checked too.
    """
    return core.recently_responding_ids() & (core.connected_member_ids() | {core.own_id})
