"""The last check before a task gets a node: would it find the current contents of all its volumes there?

*Contents* are one set of a volume's files: a node's own volume, a copy, or a backup. Every way of choosing a node
passes this check, so no task starts with outdated files, or with an empty volume while its files exist elsewhere.
"""

from swarm.specs.storage.volumes import has_primary, plugin_of
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import Node, Task, TaskSpec

from orchestrator.core.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import contents_conflict_on_node, contents_on_node, known_contents
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.replicas import why_volume_belongs_to_other_replica
from orchestrator.core.volumes.slots import (
    is_used_by_other_slot,
    local_volume_names,
    uses_volume_in_single_slot,
    volume_locations_of_slot,
)
from orchestrator.core.volumes.waits import status_for_conflict, status_for_split_data, status_for_unreachable_slot_data


def why_node_lacks_task_data(snapshot: Snapshot, task: Task, spec: TaskSpec, node: Node) -> Waiting | None:
    """Returns the status with which the task waits if it may not use its volumes on `node`. None if it may start there.

    It waits if it would find no data, outdated data or another replica's data. In a restored swarm that is on standby, it
    also waits if it would write to a file server."""
    if is_on_standby(snapshot.cluster) and (target := _writable_path_on_file_server(snapshot, spec)):
        return Waiting(f"the original swarm may still use the file server mounted at {target}, and {ON_STANDBY}")
    directories = list(directories_pinning_task(snapshot, task))
    if apart := next((each for each in directories if each.data.node_id != node.id), None):
        return status_for_unreachable_slot_data(snapshot, apart.data, f"it cannot move to {node_name(node)}")
    if taken := why_volume_belongs_to_other_replica(snapshot, task, node):
        return taken
    known = {each.name: each.node_id for each in volume_locations_of_slot(snapshot, task, spec)}
    service = snapshot.services.get(task.service_id)
    for source in local_volume_names(snapshot, spec, with_fresh=False):
        name = in_slot(source, task.service_name, task.slot)
        if conflict := contents_conflict_on_node(snapshot, name, node):
            return status_for_conflict(snapshot, name, conflict)
        is_new = (
            name not in known
            and service is not None
            and (uses_volume_in_single_slot(service, name) or bool(directories))
        )
        volume = snapshot.volumes.in_slot(name, task.service_name, task.slot) or stored_volume_or_placeholder(
            snapshot, name
        )
        if has_primary(volume) or not (is_new or known.get(name, "") not in ("", node.id)):
            continue  # thousands of nodes may have a volume of this name, so do not list them
        if node_id := _other_node_with_slot_files(snapshot, task, source, node, known.get(name), is_new=is_new):
            return status_for_split_data(snapshot, name, snapshot.nodes[node_id], node)
    return None


def _other_node_with_slot_files(
    snapshot: Snapshot, task: Task, source: str, node: Node, known_id: str | None, *, is_new: bool
) -> str:
    """The id of another node that has the slot's files of the volume `source`. Empty if the task may start on `node`.

    `known_id` is the node where the slot last had these files. `is_new` is true if the slot has not used the volume yet,
    and either is the only slot of its service that uses the volume, or has a host directory on `node`."""
    found = known_contents(snapshot, in_slot(source, task.service_name, task.slot))
    own = contents_on_node(found, node.id, own=True)
    if own is not None and not own.is_empty and (is_new or own.is_unused_by_tasks):
        return ""  # a user has restored it there, or the slot has no contents of its own yet
    for other in (each for each in found if each.is_own and not each.is_empty and each.node_id != node.id):
        is_free = (
            is_new and not other.is_unused_by_tasks and not is_used_by_other_slot(snapshot, task, source, other.node_id)
        )
        if is_free or other.node_id == known_id:
            return other.node_id
    return ""


def _writable_path_on_file_server(snapshot: Snapshot, spec: TaskSpec) -> str:
    """The container path of a writable mount that uses a plugin or a remote device (`HOST:/PATH`). Empty if there is none."""
    for mount in spec.container.mounts:
        for volume in (mount.volume.spec, stored_volume_or_placeholder(snapshot, mount.source).spec):
            device = volume.options.get("device", "")
            if not mount.read_only and (plugin_of(volume) or ":/" in device or device.startswith("//")):
                return mount.target
    return ""
