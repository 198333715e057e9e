"""Chooses the node where a volume's tasks start with an empty volume, after a user has accepted the loss of its data."""

from collections.abc import Iterator, Sequence

from swarm.v1.types_pb2 import Node, Task, Volume

from orchestrator.core.queries.node_filters import NodeRequirements, Refusals
from orchestrator.core.queries.tallies import tally_node
from orchestrator.core.scheduler.members import node_sort_key_for_move
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.copies import (
    can_receive_volume,
    meets_task_requirements,
    requirements_of_services_using,
    volumes_mounted_with,
)
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.primary_nodes import complete_copies_of, services_using_volume
from orchestrator.core.volumes.slot_data import placeholder_task
from orchestrator.core.volumes.slots import volume_locations_of_slot
from orchestrator.core.volumes.stranded import SlotDataLocation, slot_locations_of_volume


def node_for_empty_volume(snapshot: Snapshot, volume: Volume) -> Node | None:
    """The node on which a volume's tasks should start with an empty volume. None if no node qualifies.

    The node must be able to run the tasks, and must have no complete copy of the volume. In order, it prefers a node that has
    the tasks' other volumes or directories, that is not where the slots kept this volume, that has free resources, that
    runs few other replicas of these services, and that has no volume of this name yet."""
    name, demands = volume.spec.name, requirements_of_services_using(snapshot, volume)
    places = slot_locations_of_volume(snapshot, name)
    left = {each.data.node_id for each in places}
    tasks = [placeholder_task(each.service, each.data.slot) for each in places]
    leaving = [(task.service_id, task.slot) for task in tasks]
    rankings = [
        node_sort_key_for_move(snapshot, service, leaving) for service in services_using_volume(snapshot, volume)
    ]
    beside = set(_nodes_with_other_data(snapshot, volume, places)) - left
    holders = {node.id for node in snapshot.nodes.with_volume(name)}
    with_copy = {copy.node.id for copy in complete_copies_of(snapshot, volume)}

    def rank(node: Node) -> tuple[bool, bool, bool, list[int], bool, int, str]:
        found = tally_node(snapshot, node)
        is_full = not all(has_room_for_task(snapshot, node, each, task) for each in demands for task in tasks[:1])
        crowding = max((ranking(node) for ranking in rankings), default=[])
        return node.id not in beside, node.id in left, is_full, crowding, node.id in holders, found.tasks, node.id

    able = (
        node
        for node in snapshot.nodes
        if can_receive_volume(node) and meets_task_requirements(node, demands) and node.id not in with_copy
    )
    return min(able, key=rank, default=None)


def has_room_for_task(snapshot: Snapshot, node: Node, demand: NodeRequirements, task: Task) -> bool:
    return demand.why_node_has_no_room(tally_node(snapshot, node), task, Refusals()) is None


def _nodes_with_other_data(snapshot: Snapshot, volume: Volume, places: Sequence[SlotDataLocation]) -> Iterator[str]:
    """The nodes where these slots have their other volumes and directories."""
    yield from (each.home.promoted_node_id or each.home.node_id for each in volumes_mounted_with(snapshot, volume))
    for place in places:
        task = placeholder_task(place.service, place.data.slot)
        yield from (each.node_id for each in volume_locations_of_slot(snapshot, task, place.service.spec.task))
        yield from (each.data.node_id for each in directories_pinning_task(snapshot, task))
