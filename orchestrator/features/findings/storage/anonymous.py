"""Reports anonymous volumes whose data forces a `stop-first` update, or is missing from the service's current task.

A *slot* is one replica of a service, such as `web.1`. Each new task of a slot takes over the anonymous volumes of the last one.
"""

from collections.abc import Iterator

from swarm.basics.names import FRESH_LABEL, is_superseded_volume, some_of
from swarm.specs.storage.anonymous import keeps_anonymous_volumes, lasting_name, owner_of_anonymous
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node, Service, Task, Volume

from orchestrator.core.queries.advice import node_reference, origin_of_settings
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.services.update_defaults import would_start_first
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.store.tables import anonymous_volumes, node_name
from orchestrator.core.volumes.anonymous import (
    anonymous_volumes_with_data,
    path_with_inherited_data,
    task_holding_data,
    volume_names_not_inherited,
)
from orchestrator.core.volumes.contents import known_contents, sort_newest_first
from orchestrator.core.volumes.usage import mounts_volume
from orchestrator.features.findings.finding import NOTE, WARNING, finding

MAX_NAMED = 3  # volumes in one finding


def anonymous_volume_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for service in snapshot.services:
        if not service.removing and keeps_anonymous_volumes(service.spec):
            yield from _stop_first_findings(snapshot, service)
            yield from _not_inherited_volume_findings(snapshot, service)
            nodes = snapshot.nodes.with_anonymous_volumes(service.id)
            dispensable = set(volume_names_not_inherited(snapshot, service) if nodes else ())
            for node in nodes:
                yield from _abandoned_volume_findings(snapshot, service, node, dispensable)


def _stop_first_findings(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    if (path := path_with_inherited_data(snapshot, service)) and would_start_first(snapshot, service):
        command = swarmctl("service update --detach --label-add {} {}", f"{FRESH_LABEL}=true", service.spec.name)
        yield finding(
            "service",
            service.spec.name,
            "stops-first",
            f"stops the old task before a new one starts, because the new task takes over its anonymous volume at {path}",
            "if each new task may start without the files in that volume: "
            + origin_of_settings(snapshot, service.spec.labels).lasting(command),
            severity=NOTE,
        )


def _not_inherited_volume_findings(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    """Reports anonymous volumes that the next task did not get, because the image has its own files at their path."""
    found = sorted(
        (name, node_name(node))
        for node in snapshot.nodes.with_anonymous_volumes(service.id)
        for name, owner in anonymous_volumes(node).items()
        if owner.service_id == service.id and owner.has_image_files and name not in node.discarded
    )
    if found:
        shown = some_of([f"{name} on {node}" for name, node in found], MAX_NAMED)
        yield finding(
            "service",
            service.spec.name,
            "files-set-aside",
            "writes to a VOLUME at which its image has files of its own, so each new task starts with only the image's files; "
            f"the last writes are in {shown}",
            "to keep such writes, mount a named volume; if you no longer need these: "
            + swarmctl("volume rm {}", [name for name, _ in found[:MAX_NAMED]]),
            severity=NOTE,
        )


def _abandoned_volume_findings(
    snapshot: Snapshot, service: Service, node: Node, dispensable: set[str]
) -> Iterator[Finding]:
    """Reports the service's anonymous volumes on `node` that have files, but that no task of their slot will use.

    Files that the move of a volume left on its old node are omitted, because they have their own finding."""
    with_files = {each.name for each in node.description.used_volumes if not each.empty}
    with_files -= dispensable.union(each.volume.name for each in node.set_aside)
    for name, owner in sorted(anonymous_volumes(node).items()):
        if owner.service_id != service.id or name not in with_files or is_superseded_volume(name):
            continue
        tasks, home = (
            snapshot.tasks.in_slot(service.id, owner.slot or node.id),
            stored_volume_or_placeholder(snapshot, name).home,
        )
        if home.node_id in ("", node.id) and not _is_volume_needed(snapshot, name, tasks):
            yield _abandoned_volume_finding(snapshot, service, node, name, _mount_path_in_container(name, tasks))


def lost_anonymous_volume_findings(snapshot: Snapshot, volume: Volume) -> list[Finding] | None:
    """The findings for an anonymous volume whose node is down or removed, and that no task or service needs any more.

    They replace the usual finding for a lost volume, whose advice is meant for a task that waits for the volume. The list is
    empty if the node is only down, because `anonymous_volume_findings` reports that case. None for all other volumes."""
    name, node = volume.spec.name, snapshot.nodes.get(volume.home.node_id)
    owner = owner_of_anonymous(name)
    service = snapshot.services.get(owner.service_id) if owner and not is_superseded_volume(name) else None
    if owner is None or service is None or service.removing or not keeps_anonymous_volumes(service.spec):
        return None
    if not volume.home.node_id or (node is not None and node.status.state != NODE_STATE_DOWN):
        return None
    tasks = snapshot.tasks.in_slot(service.id, owner.slot or volume.home.node_id)
    if _is_volume_needed(snapshot, name, tasks):
        return None
    if node is not None:
        return []  # `anonymous_volume_findings` names it
    host = volume.home.removed.hostname or snapshot.nodes.name_of(volume.home.node_id)
    advice = f"let that host join again; {_advice_to_use_older_files(snapshot, name)}{_removal_advice(name)}"
    return [
        _missing_files_finding(
            service, name, _mount_path_in_container(name, tasks), f"{host}, which was removed from the swarm", advice
        )
    ]


def _is_volume_needed(snapshot: Snapshot, name: str, tasks: tuple[Task, ...]) -> bool:
    """Whether a task or a service still needs the anonymous volume. `tasks` are those of the volume's slot."""
    users = (task_holding_data(tasks) or Task(), *filter(is_live, tasks))
    is_used = any(
        each.name == name and not each.is_unused for task in users for each in anonymous_volumes_with_data(task)
    )
    return is_used or any(mounts_volume(each.spec.task, name) for each in snapshot.services)


def _mount_path_in_container(name: str, tasks: tuple[Task, ...]) -> str:
    paths = ((task, each.target) for task in tasks for each in task.status.anonymous_volumes)
    stem = name.rpartition("-")[0]
    return next((path for task, path in paths if lasting_name(task, path).rpartition("-")[0] == stem), "")


def _abandoned_volume_finding(snapshot: Snapshot, service: Service, node: Node, name: str, path: str) -> Finding:
    save = swarmctl("volume backup --node {} {} > files.tar", node_reference(snapshot, node), name)
    where, advice = node_name(node), f"save them: {save}; "
    if path and service.spec.mode.replicated.replicas == 1:  # other replicas would get this mount too
        mount = swarmctl("service update --mount-add {} {}", f"source={name},target={path}", service.spec.name)
        origin = origin_of_settings(snapshot, service.spec.labels)
        advice += f"to use them in place of its current files: {origin.lasting(mount)}; "
    if node.status.state == NODE_STATE_DOWN:
        where, advice = (
            f"{where}, which is down",
            f"when that node is back, {advice}{_advice_to_use_older_files(snapshot, name)}",
        )
    return _missing_files_finding(service, name, path, where, advice + _removal_advice(name))


def _advice_to_use_older_files(snapshot: Snapshot, name: str) -> str:
    """The advice to use older files that a move of the volume left on a reachable node. Empty if there are none."""
    found = (
        sort_newest_first(known_contents(snapshot, name))
        if stored_volume_or_placeholder(snapshot, name).home.node_id
        else []
    )
    for each in found:
        if each.node is not None and each.is_reachable and not each.is_empty:
            promote = swarmctl("volume promote --node {} {}", node_reference(snapshot, each.node), name)
            return f"if older files will do, first choose {each}: {promote}; "
    return ""


def _removal_advice(name: str) -> str:
    return f"if you no longer need them: {swarmctl('volume rm {}', name)}"


def _missing_files_finding(service: Service, name: str, path: str, where: str, advice: str) -> Finding:
    problem = "runs without the files that an earlier task wrote"
    if path:
        problem += f" to {path}"
    problem += f": they are in the volume {name} on {where}"
    return finding("service", service.spec.name, "files-left-behind", problem, advice, severity=WARNING)
