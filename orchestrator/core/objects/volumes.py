"""Declarations of volumes, and the services and tasks that use volumes.

A mount may use a volume that was never declared. `Mount.declared` refers to the declaration that existed when the service was
created or updated. A later declaration would replace the service's tasks at its next update. So it is refused while a service
uses the name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import cache

from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument
from swarm.basics.names import is_volume_name
from swarm.specs.storage.volumes import has_primary, is_directory, is_single_writer, volume_mounts
from swarm.specs.templates import expanded, values_of
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import VolumeUsers

from orchestrator.core.objects.backups import check_secret
from orchestrator.core.objects.in_use import check_unused
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.services.references import check_driver
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_ended, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    candidates,
    conflict_on,
    may_conflict,
    nodes_with,
    on_node,
    rivals,
)
from orchestrator.core.volumes.homes import users_of
from orchestrator.core.volumes.remedies import remedy_commands, volume_named
from orchestrator.core.volumes.single_writers import check_declaration
from orchestrator.core.volumes.slots import local_volumes, primaries_of, primary_of
from orchestrator.core.volumes.waits import Way
from orchestrator.core.volumes.writers import volume_names


def mounts_volume(task: types.TaskSpec, name: str) -> bool:
    return any(mount.source == name for mount in volume_mounts(task))


def check_new(snapshot: Snapshot, spec: types.VolumeSpec) -> None:
    """Checks a new declaration. A volume that a service uses already can only get copies, backups and a single writer.

    Raises SwarmError."""
    if not is_volume_name(spec.name):
        raise InvalidArgument(f"name: {spec.name!r} is too short; no task could mount this volume")
    check_secret(snapshot, spec.backups)
    check_declaration(snapshot, spec)
    for service in snapshot.services:
        for mount in volume_mounts(service.spec.task):
            check_driver(mount, spec)
    if (spec.copies.count or spec.backups.target) and not spec.options:
        check_one_primary(snapshot, spec.name)
    elif not is_directory(spec) or not is_single_writer(spec):
        check_unused(
            snapshot, f'volume "{spec.name}" exists already: it', lambda user: mounts_volume(user.task, spec.name)
        )


def check_update(snapshot: Snapshot, old: types.VolumeSpec, new: types.VolumeSpec) -> None:
    if old.options != new.options or old.driver != new.driver:
        raise InvalidArgument(f'options: those of volume "{old.name}" cannot change; create another volume')
    check_secret(snapshot, new.backups)
    check_declaration(snapshot, new)
    if new.copies.count or new.backups.target:
        check_one_primary(snapshot, new.name)


def check_removal(snapshot: Snapshot, volume: types.Volume) -> None:
    """Raises InUse if a service uses a volume with a primary node, also if it was created before the declaration."""
    if has_primary(volume):
        check_unused(snapshot, f'volume "{volume.spec.name}"', lambda user: mounts_volume(user.task, volume.spec.name))


def check_one_primary(snapshot: Snapshot, name: str) -> None:
    """Raises FailedPrecondition if several nodes have different contents of a volume that is to get a primary node."""
    primaries = {
        node_id
        for service in snapshot.services
        if any(source == name or "{{" in source for source in local_volumes(snapshot, service.spec.task))
        for node_id in primaries_of(snapshot, service, name)
    }
    if len(primaries) > 1:
        nodes = " and ".join(sorted(map(snapshot.nodes.name_of, primaries)))
        raise FailedPrecondition(
            f'the volumes "{name}" on {nodes} are different ones; this works only if a single node has the volume'
        )


def _volumes_of(task: types.Task, spec: types.ServiceSpec, snapshot: Snapshot) -> set[str]:
    """The names of the volumes that a task mounts. Unlike `volume_names`, it needs a node and fills in all placeholders."""
    node = snapshot.nodes.get(task.node_id)
    if node is None or not (mounts := volume_mounts(spec.task)):
        return set()
    values = values_of(task, spec, node.description)
    return {expanded(mount.source, values) for mount in mounts}


def tasks_using(snapshot: Snapshot, node_id: str = "") -> Mapping[tuple[str, str], list[types.Task]]:
    """Maps (node id, volume name) to the tasks that mount the volume and have not ended, on one node or on all."""

    @cache
    def spec_with_volumes(revision_id: str) -> types.ServiceSpec | None:
        revision = snapshot.revisions.get(revision_id)
        return revision.spec if revision is not None and volume_mounts(revision.spec.task) else None

    found: dict[tuple[str, str], list[types.Task]] = {}
    for task in snapshot.tasks.on_node(node_id) if node_id else snapshot.tasks:
        spec = spec_with_volumes(task.revision_id)
        if spec is not None and not is_ended(task):
            for name in _volumes_of(task, spec, snapshot):
                found.setdefault((task.node_id, name), []).append(task)
    return found


def services_using(snapshot: Snapshot) -> Mapping[str, set[str]]:
    """Maps the name of each volume to the names of the services that use it.

    A stopped service uses the volumes of its last tasks. Only these tasks show which names had placeholders."""
    found: defaultdict[str, set[str]] = defaultdict(set)
    for service in snapshot.services:
        sources = {mount.source for mount in volume_mounts(service.spec.task)}
        if any("{{" in source for source in sources):
            sources.update(
                *(_volumes_of(task, service.spec, snapshot) for task in snapshot.tasks.of_service(service.id))
            )
        for name in sources:
            found[name].add(service.spec.name)
    for (_, name), tasks in tasks_using(snapshot).items():
        found[name].update(task.service_name for task in tasks)
    return found


def holders_of(snapshot: Snapshot, volume: str) -> list[types.Node]:
    """The nodes whose contents count: the primary node, those with tasks, or else the one that used it last."""
    declared = snapshot.table(kinds.VOLUME).by_name(volume) or types.Volume()
    if primary := snapshot.nodes.get(declared.home.node_id):
        return [primary]
    holders, using = nodes_with(snapshot, volume), tasks_using(snapshot)

    def used_at(node: types.Node) -> int:
        return max((each.used_at.seconds for each in node.description.used_volumes if each.name == volume), default=0)

    return [node for node in holders if (node.id, volume) in using] or sorted(holders, key=used_at)[-1:]


def check_idle(snapshot: Snapshot, node: types.Node, name: str, other_way: str = "") -> None:
    """Raises InUse if a task on the node uses the volume. Ignores stopping tasks, because the agent waits for them.

    `other_way` ends the advice."""
    tasks = [
        task
        for task in tasks_using(snapshot, node.id).get((node.id, name), ())
        if task.status.state != types.TASK_STATE_PENDING  # a task of a global service has its node while it waits
        and is_wanted(task)
        and task.service_id in snapshot.services
        and not snapshot.services[task.service_id].removing
    ]
    if tasks:
        raise InUse(
            f'volume "{name}" is used on node "{node_name(node)}" by {", ".join(sorted(map(name_of_task, tasks)))}; '
            f"stop these tasks first, as with `swarmctl service stop {tasks[0].service_name}`{other_way}"
        )


def check_dispensable(snapshot: Snapshot, node: types.Node, name: str) -> None:
    """Raises InUse if a service would start with the node's volume, or waits because the volume has newer writes."""
    volume, own = volume_named(snapshot, name), on_node(candidates(snapshot, name), node.id, own=True)
    if own is None or own.is_empty:
        return
    for service in users_of(snapshot, volume):
        for primary in filter(None, map(snapshot.nodes.get, sorted(primaries_of(snapshot, service, name)))):
            conflict = conflict_on(snapshot, name, primary)
            if conflict is not None and own in conflict.rivals:
                raise InUse(f'volume "{name}" {conflict}{Way.CHOOSE}{remedy_commands(snapshot, volume)}')
            if conflict is None and primary.id == node.id and _keeps_slot(snapshot, service, volume, node):
                raise InUse(
                    f'volume "{name}" on node "{node_name(node)}" has the data of service "{service.spec.name}"; remove '
                    f"that service first, or replace the data: swarmctl volume restore {name} < ARCHIVE"
                )


def _keeps_slot(snapshot: Snapshot, service: types.Service, volume: types.Volume, node: types.Node) -> bool:
    """False if the node only has the data of a replica that the service no longer has."""
    spec, last = service.spec, [tasks[-1] for _, tasks in snapshot.tasks.slots(service.id)]
    kept = list(filter(is_wanted, last)) or last
    using = [task for task in kept if volume.spec.name in volume_names(spec.task, spec.name, task.slot)]
    if volume.home.node_id:
        return bool(using) or mounts_volume(spec.task, volume.spec.name)
    return any((primary := primary_of(snapshot, task, spec.task)) and primary.node_id == node.id for task in using)


def volume_users(snapshot: Snapshot, node_id: str, names: Sequence[str]) -> VolumeUsers:
    """Why a node must keep its volumes of these names, if Docker's clients ask it to remove them."""
    response, services = VolumeUsers(), services_using(snapshot)
    for name in dict.fromkeys(names):
        response.uses.extend(VolumeUsers.Use(volume=name, service=each) for each in sorted(services.get(name, ())))
        found = candidates(snapshot, name, also=node_id) if may_conflict(snapshot, name, node_id) else []
        own = on_node(found, node_id, own=True)
        if own is not None and any(rivals(each.contents, [own]) for each in found if each.node is not None):
            response.newest.append(name)
    return response
