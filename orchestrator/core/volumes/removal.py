"""Whether the contents of a volume on one node may be removed or replaced."""

from collections.abc import Sequence

from swarm.basics.errors import InUse
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import VolumeUsers

from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    candidates,
    conflict_on,
    may_conflict,
    on_node,
    rivals,
)
from orchestrator.core.volumes.homes import users_of
from orchestrator.core.volumes.remedies import remedy_commands, volume_named
from orchestrator.core.volumes.slots import primaries_of, primary_of
from orchestrator.core.volumes.usage import mounts_volume, services_using, tasks_using
from orchestrator.core.volumes.waits import Way
from orchestrator.core.volumes.writers import volume_names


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
    """Whether a slot of the service needs the node's volume.

    False if the node only has the data of a replica that the service no longer has."""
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
