"""Finds the first primary node of a volume that tasks had used before it got copies or backups.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from swarm.v1.types_pb2 import Volume

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_live
from orchestrator.core.volumes.contents import (
    is_up_to_date,
    known_contents,
)
from orchestrator.core.volumes.primary_nodes import (
    services_that_may_use,
    uses_volume,
    volumes_with_primary,
)


def find_first_primary(snapshot: Snapshot, volume: Volume) -> str:
    """The id of the node where tasks use the volume, or else of the only node with up-to-date files.

    Empty if there is none."""
    found = [each for each in known_contents(snapshot, volume.spec.name) if not each.is_empty]
    current = [each for each in found if each.is_own and is_up_to_date(each, found)]
    node_id = _node_of_newest_task(snapshot, volume)
    if not found or any(each.node_id == node_id for each in current):
        return node_id
    current = [each for each in current if not each.is_unused_by_tasks] or current
    return current[0].node_id if len(current) == 1 else ""


def _node_of_newest_task(snapshot: Snapshot, volume: Volume) -> str:
    """The id of the node of the newest task that uses the volume. Empty if no task does."""
    users = [
        task
        for service in (*services_that_may_use(snapshot, volume.spec.name), *snapshot.services.being_removed())
        if uses_volume(snapshot, service, volume)
        for task in snapshot.tasks.of_service(service.id)
        if task.node_id in snapshot.nodes
        and (has_run(task) or is_live(task))
        and volume.id
        in [used.id for used in volumes_with_primary(snapshot, service.spec.task, task.service_name, task.slot)]
    ]
    newest = max(users, key=lambda task: (task.status.HasField("running_since"), task.meta.created_index), default=None)
    return newest.node_id if newest is not None else ""
