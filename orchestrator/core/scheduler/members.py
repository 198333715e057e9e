"""Keeps the members of a quorum apart: on different nodes, and then in different zones.

A *quorum* is a group of slots, its *members*, that works only while a majority is healthy, as in etcd.

The scheduler, drains and rebalancing all rank nodes by `QuorumMemberCounts`. Separation is only a preference: if there are
too few nodes, several members run on one.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping

from swarm.v1.types_pb2 import Node, Service

from orchestrator.core.queries.quorums import (
    MemberId,
    QuorumMember,
    forms_quorum,
    quorum_members_in_service,
    services_replicating_data_of,
)
from orchestrator.core.scheduler.spread import TaskSpread
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import zone_of
from orchestrator.core.volumes.primary_nodes import volumes_with_primary


def destination_node_of(snapshot: Snapshot, member: QuorumMember) -> str:
    """The id of the node where a quorum's member will be when any move of it has ended. Empty if it has no node yet."""
    spec = member.service.spec
    for volume in volumes_with_primary(snapshot, spec.task, spec.name, member.slot):
        if node_id := volume.home.next_node_id or volume.home.node_id:
            return node_id
    return next((task.node_id for task in reversed(member.tasks) if is_live(task) and task.node_id), member.node_id)


def destination_node_ids_by_slot(snapshot: Snapshot, service: Service) -> dict[MemberId, str]:
    """The id of the node where each slot of the service, and of its quorum's other services, will be after any move."""
    members = (
        member
        for peer in services_replicating_data_of(snapshot, service)
        for member in quorum_members_in_service(snapshot, peer)
    )
    return {member.id: destination_node_of(snapshot, member) for member in members}


class QuorumMemberCounts:
    """Counts the members of a quorum on each node and in each zone, leaving out those in `without`."""

    def __init__(self, snapshot: Snapshot, places: Mapping[MemberId, str], without: Iterable[MemberId]) -> None:
        left_out = set(without)
        self._nodes = Counter(node_id for id_, node_id in places.items() if id_ not in left_out)
        self._zones = Counter(filter(None, (zone_of(snapshot.nodes.get(id_)) for id_ in self._nodes.elements())))

    def count_on_node_and_in_zone(self, node: Node) -> tuple[int, int]:
        """The number of members on the node, and in its zone. A node without a zone is its own zone."""
        return self._nodes[node.id], self._zones[zone_of(node)] or self._nodes[node.id]


def node_sort_key_for_move(
    snapshot: Snapshot, service: Service, leaving: Collection[MemberId]
) -> Callable[[Node], list[int]]:
    """Returns a sort key that ranks target nodes for slots that move with their volumes. The lowest is best.

    As for a new task, it prefers nodes without other members of the quorum, and then those with few of the service's
    replicas."""
    places = destination_node_ids_by_slot(snapshot, service)
    crowds = QuorumMemberCounts(snapshot, places if forms_quorum(snapshot, service) else {}, leaving)
    replicas = (node_id for id_, node_id in places.items() if node_id and id_[0] == service.id and id_ not in leaving)
    spread = TaskSpread(snapshot, service.spec.task.placement.spread, replicas)
    return lambda node: [*crowds.count_on_node_and_in_zone(node), *spread.task_counts_in_branches_and_node(node)]
