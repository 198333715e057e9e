"""What moves, promotions and removals of volumes check."""

from swarm.basics.errors import FailedPrecondition, InUse
from swarm.specs.scheduling.modes import mode_name
from swarm.v1 import types_pb2

from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    contents_conflict_on_node,
    contents_on_node,
    known_contents,
)
from orchestrator.core.volumes.primary_nodes import services_using_volume
from orchestrator.core.volumes.slots import find_slot_node, nodes_last_using_volume
from orchestrator.core.volumes.usage import mounts_volume
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot
from orchestrator.features.findings.storage.remedies import volume_recovery_commands


def check_not_global(snapshot: Snapshot, name: str) -> None:
    for other in snapshot.services:
        if mode_name(other.spec).startswith("global") and mounts_volume(other.spec.task, name):
            raise FailedPrecondition(f'volume "{name}" cannot move: service "{other.spec.name}" needs it on every node')


def check_ready(node: types_pb2.Node) -> None:
    if node.status.state != types_pb2.NODE_STATE_READY:
        raise FailedPrecondition(f'node "{node_name(node)}" is down')


def check_dispensable(snapshot: Snapshot, node: types_pb2.Node, name: str) -> None:
    """Raises InUse if a service would start with the node's volume, or waits because the volume has newer writes."""
    volume, own = (
        stored_volume_or_placeholder(snapshot, name),
        contents_on_node(known_contents(snapshot, name), node.id, own=True),
    )
    if own is None or own.is_empty:
        return
    for service in services_using_volume(snapshot, volume):
        for primary in filter(None, map(snapshot.nodes.get, sorted(nodes_last_using_volume(snapshot, service, name)))):
            conflict = contents_conflict_on_node(snapshot, name, primary)
            if conflict is not None and own in conflict.rivals:
                raise InUse(
                    f'volume "{name}" {conflict}; choose its contents: {volume_recovery_commands(snapshot, volume)}'
                )
            if conflict is None and primary.id == node.id and _keeps_slot(snapshot, service, volume, node):
                raise InUse(
                    f'volume "{name}" on node "{node_name(node)}" has the data of service "{service.spec.name}"; remove '
                    f"that service first, or replace the data: swarmctl volume restore {name} < ARCHIVE"
                )


def _keeps_slot(snapshot: Snapshot, service: types_pb2.Service, volume: types_pb2.Volume, node: types_pb2.Node) -> bool:
    """Whether a slot of the service needs the node's volume.

    False if the node only has the data of a replica that the service no longer has."""
    spec, last = service.spec, [tasks[-1] for _, tasks in snapshot.tasks.slots(service.id)]
    kept = list(filter(is_wanted, last)) or last
    using = [task for task in kept if volume.spec.name in mounted_volume_names_of_slot(spec.task, spec.name, task.slot)]
    if volume.home.node_id:
        return bool(using) or mounts_volume(spec.task, volume.spec.name)
    return any((primary := find_slot_node(snapshot, task, spec.task)) and primary.node_id == node.id for task in using)
