"""Chooses the node to which a group of volumes moves. Pure."""

from collections import Counter

from swarm.v1.types_pb2 import Node, Volume

from orchestrator.core.scheduler.members import node_sort_key_for_move
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.copies import meets_task_requirements, requirements_of_services_using
from orchestrator.core.volumes.groups import MoveGroup
from orchestrator.core.volumes.primary_nodes import complete_copies_of, other_volumes_in_copy_set
from orchestrator.core.volumes.room import FreeResources
from orchestrator.core.volumes.targets import MoveTargets
from orchestrator.core.volumes.users import VolumeSlotIndex


def best_target_node(snapshot: Snapshot, users: VolumeSlotIndex, group: MoveGroup, rooms: FreeResources) -> Node | None:
    """The node to which a group of volumes should move, or None if no node may get it.

    A group is a set of volumes that must move together. In order of importance, the best node:

    1. has other volumes of the tasks that use the group;
    2. runs the fewest other replicas of those tasks' services, or other members of their quorum (as in etcd);
    3. has the newest copy;
    4. can run the services of the other volumes that fail over together with these;
    5. is already chosen to keep a copy;
    6. has the fewest volumes."""
    targets, leaving = (
        MoveTargets(snapshot, users, group, rooms),
        [(user.service.id, user.slot) for user in group.users],
    )
    if not (able := list(targets.eligible_nodes())):
        return None
    rankings = [node_sort_key_for_move(snapshot, service, leaving) for service in group.services]
    copies = [copy.node.id for volume in targets.volumes for copy in complete_copies_of(snapshot, volume)]
    chosen = {copy.node_id for volume in targets.volumes for copy in volume.copies}
    in_set = (other for volume in targets.volumes for other in other_volumes_in_copy_set(snapshot, volume))
    of_set = [demand for other in in_set for demand in requirements_of_services_using(snapshot, other)]
    arriving, beside = (
        Counter(each.home.next_node_id for each in snapshot.volumes),
        _nodes_with_slot_volumes(snapshot, users, group),
    )

    def rank(node: Node) -> tuple[bool, list[int], int, bool, bool, int, str]:
        held = max(len(node.description.used_volumes), len(snapshot.volumes.with_primary_node(node.id)))
        return (
            node.id not in beside,
            max((crowding(node) for crowding in rankings), default=[]),
            copies.index(node.id) if node.id in copies else len(copies),
            not meets_task_requirements(node, of_set),
            node.id not in chosen,
            held + arriving[node.id],
            node.id,
        )

    return next(filter(targets.is_valid_target, sorted(able, key=rank)), None)


def _nodes_with_slot_volumes(snapshot: Snapshot, users: VolumeSlotIndex, group: MoveGroup) -> set[str]:
    """The nodes that hold any volume of a slot that uses the group. For a moving volume, this is its target node."""
    found = set()
    for user in group.users:
        for name in users.volume_names_of_slot(*user.owner):
            volume = snapshot.volumes.in_slot(name, user.service.spec.name, user.slot) or Volume()
            found.add(volume.home.next_node_id or volume.home.node_id)
    return found
