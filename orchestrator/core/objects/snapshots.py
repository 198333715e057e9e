"""Decides which volume snapshots a stack needs before an irreversible (one-way) release, and on which nodes. Pure.

A *release* is one deployment of a stack. It asks for the volume snapshots as its last step before it changes the services.
`backups.release_snapshots` takes them, or ends the release.
"""

from collections.abc import Iterator
from typing import NamedTuple

from swarm.basics.errors import Unavailable
from swarm.basics.names import SNAPSHOT_LABEL, STACK_LABEL, some_of, superseded_volume
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.storage.writers import source_of, written_paths, written_volumes
from swarm.specs.templates import expanded, values_of
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import CloneVolumesRequest
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, Release

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.usage import nodes_with_current_files, tasks_by_node_and_volume


class VolumeSnapshotPlan(NamedTuple):
    requests: dict[str, CloneVolumesRequest]  # by the id of the node
    warnings: list[str]


def request_snapshots_and_check_if_due(release: Release, now: float) -> bool:
    """Notes in a one-way `release` that it needs volume snapshots. Returns whether it must wait for them."""
    if release.one_way and not release.restores and not release.HasField("snapshots"):
        # A new database's own volume snapshot may get the name of the current second.
        release.snapshots.at.seconds = int(now) - 1
    return are_volume_snapshots_due(release)


def are_volume_snapshots_due(release: Release) -> bool:
    return release.state == RELEASE_STATE_PENDING and release.HasField("snapshots") and not release.snapshots.are_taken


def plan_volume_snapshots(snapshot: Snapshot, release: Release) -> VolumeSnapshotPlan:
    """Decides which volume snapshots each node takes before a release.

    Raises Unavailable if a node that must take one is down. A volume that exists on no node yet gets no snapshot."""
    running = [each.spec for each in snapshot.services if each.spec.labels.get(STACK_LABEL) == release.stack]
    specs = [*running, *release.contents.services]
    skipped = {
        name for name, spec in {each.name: each for each in specs}.items() if label_of(spec, SNAPSHOT_LABEL) is False
    }
    writers = [spec for spec in specs if spec.name not in skipped]
    volumes = dict(each for spec in writers for each in _written_volumes(snapshot, spec))
    requests: dict[str, CloneVolumesRequest] = {}
    for volume in sorted(name for name, is_local in volumes.items() if is_local):
        for node in _nodes_holding_or_using_volume(snapshot, volume):
            _check_node_is_ready(node, volume)
            request = requests.setdefault(node.id, CloneVolumesRequest(stack=release.stack, are_snapshots=True))
            request.volumes.add(source=volume, name=superseded_volume(volume, release.snapshots.at.seconds))
    for request in requests.values():
        request.together = len(requests) > 1
    warnings = [
        f"the data of {name} gets no snapshot, because of the label {SNAPSHOT_LABEL}=false" for name in sorted(skipped)
    ]
    elsewhere = {name for name, is_local in volumes.items() if not is_local}.union(*map(written_paths, writers))
    if elsewhere:
        warnings.append(f"there is no snapshot of {some_of(sorted(elsewhere))}; only local volumes get one")
    return VolumeSnapshotPlan(requests, warnings)


def _written_volumes(snapshot: Snapshot, spec: types.ServiceSpec) -> Iterator[tuple[str, bool]]:
    """The names of the volumes that the service writes to, with placeholders filled in, and whether each is local."""
    tasks = [task for service in snapshot.services.named(spec.name) for task in snapshot.tasks.of_service(service.id)]
    values = [values_of(task, spec, node.description) for task in tasks if (node := snapshot.nodes.get(task.node_id))]
    for mount in volume_mounts(spec.task):
        if mount.read_only or (source := source_of(spec, mount)) not in written_volumes(spec):
            continue
        for name in {expanded(source, each) for each in values} if "{{" in source else {source}:
            declared = snapshot.table(kinds.VOLUME).by_name(name) or types.Volume()
            yield name, is_directory(mount.volume.spec, declared.spec)


def _nodes_holding_or_using_volume(snapshot: Snapshot, volume: str) -> list[types.Node]:
    """The nodes that have the current files of the volume, or run a task that uses it.

    A node may run a task before it has reported the volume."""
    reporting = {node.id for node in snapshot.nodes.with_volume(volume)}
    ids = {node.id for node in nodes_with_current_files(snapshot, volume)} & reporting
    for (node_id, name), tasks in tasks_by_node_and_volume(snapshot).items():
        if name == volume and any(task.status.state == types.TASK_STATE_RUNNING and is_wanted(task) for task in tasks):
            ids.add(node_id)
    return [snapshot.nodes[id_] for id_ in sorted(ids)]


def _check_node_is_ready(node: types.Node, volume: str) -> None:
    if node.status.state != types.NODE_STATE_READY:
        raise Unavailable(
            f'node "{node_name(node)}" is down, so it cannot take a snapshot of the volume {volume}; '
            "repeat when the node is back"
        )
