"""Plans the moves that put the members of a quorum on different nodes, and in different zones. Rebalancing begins them.

A *quorum* is a group of slots, its *members*, that works only while a majority is healthy, as in etcd.

Each move takes a healthy member to a node that runs fewer other members than its current node. If both nodes run equally
many, the new node's zone must have fewer. So members never move in circles. Unlike other tasks, members also move with their
volumes, but only if a user's command asks for it.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import current_replicas
from swarm.specs.storage.writers import holds_data
from swarm.specs.templates import is_for_slot
from swarm.v1.types_pb2 import Node, Task

from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements
from orchestrator.core.queries.quorums import QuorumMember
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.scheduler.members import QuorumMemberCounts, destination_node_of
from orchestrator.core.scheduler.spread import nodes_with_repeated_failures
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.companions import services_that_must_share_node
from orchestrator.core.volumes.copies import can_receive_volume
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.slot_data import placeholder_task
from orchestrator.core.volumes.slots import local_volume_names


class QuorumMemberMove(NamedTuple):
    member: QuorumMember
    task: Task
    node_id: str  # the new node
    has_volumes: bool


def plan_quorum_member_moves(
    snapshot: Snapshot, members: Sequence[QuorumMember], movable: Sequence[QuorumMember], now: float
) -> Iterator[QuorumMemberMove]:
    """Yields the moves that spread the members of a quorum over nodes and zones, in the order in which to make them.

    Each of the `movable` members moves at most once. `now` is the wall-clock time."""
    places = {each.id: destination_node_of(snapshot, each) for each in members}
    peers = {each.service.id for each in members}
    left = [each for each in movable if each.node_id == places[each.id] and _can_member_move(snapshot, each, peers)]
    while True:
        options = []
        for number, member in enumerate(left):
            crowds = QuorumMemberCounts(snapshot, places, [member.id])
            here = crowds.count_on_node_and_in_zone(snapshot.nodes[member.node_id])
            failing = nodes_with_repeated_failures(snapshot, snapshot.revisions[member.service.revision_id], now)
            for node in snapshot.nodes:
                if (
                    crowds.count_on_node_and_in_zone(node) < here
                    and node.id not in failing
                    and _can_node_take_member_and_volumes(snapshot, member, node)
                ):
                    gain = tuple(
                        new - old for new, old in zip(crowds.count_on_node_and_in_zone(node), here, strict=True)
                    )
                    options.append((gain, tally_node(snapshot, node).tasks, node.id, -number))
        if not options:
            return
        _, _, node_id, number = min(options)
        member = left.pop(-number)
        places[member.id] = node_id
        assert member.serving is not None
        yield QuorumMemberMove(member, member.serving, node_id, bool(_local_volume_names(snapshot, member)))


def _local_volume_names(snapshot: Snapshot, member: QuorumMember) -> list[str]:
    return list(local_volume_names(snapshot, member.service.spec.task, with_fresh=False))


def _can_member_move(snapshot: Snapshot, member: QuorumMember, peers: set[str]) -> bool:
    """Whether a quorum's member can move to another node.

    It cannot if it has data in directories of the host, or if other members share its volumes and would have to follow."""
    service, volumes = member.service, _local_volume_names(snapshot, member)
    if not member.is_healthy or not mode_of(service).may_move or partner_of(service.spec.task):
        return False
    if any(directories_pinning_task(snapshot, placeholder_task(service, member.slot))):
        return False
    if not volumes:
        return all(each.read_only or not holds_data(each) for each in service.spec.task.container.mounts)
    is_shared = current_replicas(service) > 1 and not all(map(is_for_slot, volumes))
    return (
        not is_shared
        and len(peers.intersection(each.id for each in services_that_must_share_node(snapshot, service))) <= 1
    )


def _can_node_take_member_and_volumes(snapshot: Snapshot, member: QuorumMember, node: Node) -> bool:
    demand, task = (
        all_node_requirements(snapshot, member.service.id, member.service.spec.task),
        member.serving or Task(),
    )
    if not can_receive_volume(node) or demand.why_node_is_unsuitable(node, Refusals()):
        return False
    return demand.why_node_has_no_room(tally_node(snapshot, node), task, Refusals()) is None
