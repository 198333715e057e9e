"""Which services and tasks use a volume, and on which nodes."""

from collections import defaultdict
from collections.abc import Mapping
from functools import cache

from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import expanded, values_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_ended
from orchestrator.core.store.tables import anonymous_volumes
from orchestrator.core.volumes.anonymous import anonymous_volumes_with_data
from orchestrator.core.volumes.contents import (
    trusted_nodes_reporting_volume,
)


def mounts_volume(task: types.TaskSpec, name: str) -> bool:
    return any(mount.source == name for mount in volume_mounts(task))


def _mounted_volume_names(task: types.Task, spec: types.ServiceSpec, snapshot: Snapshot) -> set[str]:
    """The names of the volumes that a task mounts, with all placeholders filled in. Empty if the task has no node."""
    node = snapshot.nodes.get(task.node_id)
    if node is None or not (mounts := volume_mounts(spec.task)):
        return set()
    values = values_of(task, spec, node.description)
    return {expanded(mount.source, values) for mount in mounts}


def tasks_by_node_and_volume(snapshot: Snapshot, node_id: str = "") -> Mapping[tuple[str, str], list[types.Task]]:
    """Maps (node id, volume name) to the tasks that mount the volume and have not ended, on one node or on all."""

    @cache
    def spec_with_volumes(revision_id: str) -> types.ServiceSpec | None:
        revision = snapshot.revisions.get(revision_id)
        return revision.spec if revision is not None and volume_mounts(revision.spec.task) else None

    found: dict[tuple[str, str], list[types.Task]] = {}
    for task in snapshot.tasks.on_node(node_id) if node_id else snapshot.tasks:
        spec = spec_with_volumes(task.revision_id)
        if (spec is not None or task.status.anonymous_volumes) and not is_ended(task):
            names = {each.name for each in anonymous_volumes_with_data(task) if not each.is_unused}
            for name in names if spec is None else names | _mounted_volume_names(task, spec, snapshot):
                found.setdefault((task.node_id, name), []).append(task)
    return found


def service_names_by_volume(snapshot: Snapshot) -> Mapping[str, set[str]]:
    """Maps the name of each volume to the names of the services that use it.

    A stopped service uses the volumes of its last tasks. Only these tasks show how the placeholders in volume names were
    filled in. A service also uses its anonymous volumes with data, even on nodes where it no longer runs, unless a volume
    is kept only for a rollback."""
    found: defaultdict[str, set[str]] = defaultdict(set)
    for service in snapshot.services:
        sources = {mount.source for mount in volume_mounts(service.spec.task)}
        if any("{{" in source for source in sources):
            sources.update(
                *(_mounted_volume_names(task, service.spec, snapshot) for task in snapshot.tasks.of_service(service.id))
            )
        for name in sources:
            found[name].add(service.spec.name)
        for name in _used_anonymous_volume_names(snapshot, service):
            found[name].add(service.spec.name)
    for (_, name), tasks in tasks_by_node_and_volume(snapshot).items():
        found[name].update(task.service_name for task in tasks)
    return found


def _used_anonymous_volume_names(snapshot: Snapshot, service: types.Service) -> set[str]:
    """The names of the service's anonymous volumes with data, except those that stay only for a rollback.

    The statuses of the tasks are read too, because a node's report may be truncated."""
    names = {each.name for task in snapshot.tasks.of_service(service.id) for each in anonymous_volumes_with_data(task)}
    nodes = snapshot.nodes.with_anonymous_volumes(service.id)
    names.update(
        name for node in nodes for name, owner in anonymous_volumes(node).items() if owner.service_id == service.id
    )
    return names.difference(each.volume.name for node in nodes for each in node.set_aside)


def nodes_with_current_files(snapshot: Snapshot, volume: str) -> list[types.Node]:
    """The nodes with the volume's current files.

    If the managers have recorded a node in `Volume.home`, the result is that node. Otherwise it is the nodes whose tasks
    mount the volume, or if there are none, the node where the volume was used last."""
    declared = snapshot.table(kinds.VOLUME).by_name(volume) or types.Volume()
    if primary := snapshot.nodes.get(declared.home.node_id):
        return [primary]
    holders, using = trusted_nodes_reporting_volume(snapshot, volume), tasks_by_node_and_volume(snapshot)

    def used_at(node: types.Node) -> int:
        return max((each.used_at.seconds for each in node.description.used_volumes if each.name == volume), default=0)

    return [node for node in holders if (node.id, volume) in using] or sorted(holders, key=used_at)[-1:]
