"""Anonymous volumes with data: why their service stops first, and the files that a slot has left behind."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.basics.names import FRESH_LABEL, is_superseded_volume, some_of
from swarm.specs.storage.anonymous import keeps_anonymous_volumes, lasting_name
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node, Service, Task

from orchestrator.core.queries.advice import origin_of, reference
from orchestrator.core.services.update_defaults import would_start_first
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import anonymous_volumes, node_name
from orchestrator.core.volumes.anonymous import holder_of, written_by, written_path
from orchestrator.core.volumes.usage import mounts_volume
from orchestrator.features.findings.finding import NOTE, WARNING, finding

MAX_NAMED = 3  # volumes in one finding


def anonymous_volume_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for service in snapshot.services:
        if not service.removing and keeps_anonymous_volumes(service.spec):
            yield from _stops_first(snapshot, service)
            yield from _set_aside(snapshot, service)
            for node in snapshot.nodes.with_anonymous(service.id):
                yield from _left_on(snapshot, service, node)


def _stops_first(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    if (path := written_path(snapshot, service)) and would_start_first(snapshot, service):
        command = swarmctl("service update --detach --label-add {} {}", f"{FRESH_LABEL}=true", service.spec.name)
        yield finding(
            "service",
            service.spec.name,
            "stops-first",
            f"stops each task before the next one starts, because that continues with its anonymous volume at {path}",
            f"if each task may start without these files: {origin_of(snapshot, service.spec.labels).lasting(command)}",
            severity=NOTE,
        )


def _set_aside(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    found = sorted(
        (name, node_name(node))
        for node in snapshot.nodes.with_anonymous(service.id)
        for name, owner in anonymous_volumes(node).items()
        if owner.service_id == service.id and owner.has_image_files and name not in node.discarded
    )
    if found:
        shown = some_of([f"{name} on {node}" for name, node in found], MAX_NAMED)
        yield finding(
            "service",
            service.spec.name,
            "files-set-aside",
            "writes to a VOLUME where its image has files of its own, and each task starts with only those; "
            f"what was written last is in {shown}",
            "to keep such writes, mount a named volume; if you no longer need these: "
            + swarmctl("volume rm {}", [name for name, _ in found[:MAX_NAMED]]),
            severity=NOTE,
        )


def _left_on(snapshot: Snapshot, service: Service, node: Node) -> Iterator[Finding]:
    """The volumes that no task of their slot will use. What a move has left on its old node has other findings."""
    with_files = {each.name for each in node.description.used_volumes if not each.empty}
    for name, owner in sorted(anonymous_volumes(node).items()):
        if owner.service_id != service.id or name not in with_files or is_superseded_volume(name):
            continue
        tasks, moved = (
            snapshot.tasks.in_slot(service.id, owner.slot or node.id),
            snapshot.volumes.by_name(name),
        )
        users = (holder_of(tasks) or Task(), *filter(is_live, tasks))
        is_used = any(each.name == name and not each.is_unused for task in users for each in written_by(task))
        is_moved = moved is not None and moved.home.node_id not in ("", node.id)
        if not (is_used or is_moved or any(mounts_volume(each.spec.task, name) for each in snapshot.services)):
            yield _left_behind(snapshot, service, node, name, _path_of(name, tasks))


def _path_of(name: str, tasks: tuple[Task, ...]) -> str:
    paths = ((task, each.target) for task in tasks for each in task.status.anonymous_volumes)
    stem = name.rpartition("-")[0]
    return next((path for task, path in paths if lasting_name(task, path).rpartition("-")[0] == stem), "")


def _left_behind(snapshot: Snapshot, service: Service, node: Node, name: str, path: str) -> Finding:
    there, is_down = reference(snapshot, node), node.status.state == NODE_STATE_DOWN
    save = swarmctl("volume backup --node {} {} > files.tar", there, name)
    remove = swarmctl("volume rm {}", name)
    return finding(
        "service",
        service.spec.name,
        "files-left-behind",
        f"runs without the files that an earlier task wrote{f' to {path}' * bool(path)}: "
        f"they are in the volume {name} on {node_name(node)}{', which is down' * is_down}",
        f"{'when that node is back, ' * is_down}save them: {save}; if you no longer need them: {remove}",
        severity=WARNING,
    )
