"""Warns of services that mount the same volumes, but have their data on different nodes."""

from collections.abc import Iterable, Iterator

from swarm.basics.names import some_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.companions import groups_sharing_volumes
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slots import find_slot_node


def split_volume_warnings(snapshot: Snapshot, services: Iterable[types.Service]) -> Iterator[str]:
    """Warns if one of `services` and the services that mount the same volumes have their data on different nodes.

    Each group of services that share volumes gets one warning."""
    for linked in groups_sharing_volumes(snapshot, services):
        places = {(each.spec.name, node_id) for each in linked for node_id in _nodes_with_data(snapshot, each)}
        if len({node_id for _, node_id in places}) > 1:
            shown = some_of(sorted(f"{name} on {snapshot.nodes.name_of(node_id)}" for name, node_id in places))
            yield (
                f"services that share volumes have their data on different nodes ({shown}), so they see different files; "
                "decide which node has the right files, and give all these services the constraint node.hostname==NODE"
            )


def _nodes_with_data(snapshot: Snapshot, service: types.Service) -> set[str]:
    spec, tasks = service.spec.task, list(snapshot.tasks.of_service(service.id))
    if homes := {volume.home.node_id for volume in volumes_with_primary(snapshot, spec)} - {""}:
        return homes
    current = list(filter(is_live, tasks)) or sorted(tasks, key=lambda task: task.meta.created_index)[-1:]
    slot_nodes = (find_slot_node(snapshot, task, spec) for task in current)
    return {slot_node.node_id for slot_node in slot_nodes if slot_node is not None and slot_node.volume}
