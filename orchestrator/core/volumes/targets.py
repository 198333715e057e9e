"""Finds the nodes to which a group of volumes may move."""

from collections.abc import Iterator
from functools import cached_property

from swarm.v1.types_pb2 import AVAILABILITY_PAUSE, Node, Service, Volume

from orchestrator.core.queries.node_filters import NodeRequirements
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.volumes.copies import can_receive_volume, meets_task_requirements, requirements_for_copy_node
from orchestrator.core.volumes.groups import MoveGroup, has_unrelated_files
from orchestrator.core.volumes.primary_nodes import volumes_needed_together
from orchestrator.core.volumes.room import FreeResources, SlotRequirements, requirements_of_slots
from orchestrator.core.volumes.users import VolumeSlotIndex


class MoveTargets:
    """Decides to which nodes a group of volumes may move."""

    def __init__(self, snapshot: Snapshot, users: VolumeSlotIndex, group: MoveGroup, rooms: FreeResources) -> None:
        self._snapshot, self._users, self._group, self._rooms = snapshot, users, group, rooms

    def eligible_nodes(self) -> Iterator[Node]:
        """The nodes, except the group's current one, that could run the group's tasks. Free resources are not checked."""
        return filter(self.is_eligible, self._snapshot.nodes)

    def is_valid_target(self, node: Node) -> bool:
        """Whether the group may move to the node."""
        return self.is_eligible(node) and not self.conflicting_volume_name(node) and not self.why_full(node)

    def why_full(self, node: Node) -> str:
        """Why the node has no room for the group's tasks. Empty if it has."""
        return self._rooms.why_full(node, self.needs)

    @cached_property
    def needs(self) -> list[SlotRequirements]:
        return requirements_of_slots(self._snapshot, self._group.users)

    def conflicting_volume_name(self, node: Node) -> str:
        """The name of a volume of the group that cannot move to the node. Empty if there is none.

        A volume cannot move there if the node has, or is about to receive, a different volume with the same name."""
        snapshot, source = self._snapshot, self._group.node
        for each in self._group.members:
            others = (other.home for other in snapshot.volumes.namesakes(each.name) if other.home.node_id != source.id)
            is_used = each.is_namesake and any(
                user.node_id == node.id for user in self._users.slots_of_volume(each.name)
            )
            is_promised = any(node.id in (home.node_id, home.next_node_id) for home in others)
            if is_used or is_promised or has_unrelated_files(snapshot, each.name, node, source):
                return each.name
        return ""

    @cached_property
    def volumes(self) -> list[Volume]:
        """The stored `Volume` objects of the group. A volume that has never moved may have none."""
        found = (self._snapshot.volumes.on_node(name, self._group.node.id) for name in self._group.names)
        return [volume for volume in found if volume is not None]

    @cached_property
    def _node_requirements_of_services(self) -> list[NodeRequirements]:
        return [requirements_for_copy_node(self._snapshot, service) for service in self._group.services]

    def is_eligible(self, node: Node) -> bool:
        """Whether the node is available, and the placement rules of the group's services allow it.

        Free resources are not checked."""
        is_open = node.spec.availability != AVAILABILITY_PAUSE and not node.description.shutting_down
        if node.id == self._group.node.id or not (
            is_open and can_receive_volume(node) and meets_task_requirements(node, self._node_requirements_of_services)
        ):
            return False
        return not any(self._has_reached_max_replicas_on_node(service, node.id) for service in self._group.services)

    def _has_reached_max_replicas_on_node(self, service: Service, node_id: str) -> bool:
        """Whether the service has reached `max_replicas_per_node` on the node.

        Replicas outside this group whose volumes are moving to the node are counted too."""
        snapshot, own = self._snapshot, {volume.id for volume in self.volumes}
        if not (limit := service.spec.task.placement.max_replicas_per_node):
            return False
        there = sum(task.service_id == service.id and is_wanted(task) for task in snapshot.tasks.on_node(node_id))
        others = (
            each for each in volumes_needed_together(snapshot, service) if own.isdisjoint(used.id for used in each)
        )
        return there + sum(any(used.home.next_node_id == node_id for used in each) for each in others) >= limit
