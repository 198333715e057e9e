"""Says whether a volume's files on one node may be removed or replaced."""

from collections.abc import Sequence

from swarm.basics.errors import InUse
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import VolumeUsers

from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import (
    conflicting_contents,
    contents_on_node,
    known_contents,
    may_have_conflicting_contents,
)
from orchestrator.core.volumes.usage import service_names_by_volume, tasks_by_node_and_volume


def check_volume_unused(snapshot: Snapshot, node: types.Node, name: str, other_way: str = "") -> None:
    """Raises InUse if a task on the node uses the volume. Ignores stopping tasks, because the agent waits for them.

    `other_way` is further advice, which is appended to the error message."""
    tasks = [
        task
        for task in tasks_by_node_and_volume(snapshot, node.id).get((node.id, name), ())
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


def volumes_protected_from_removal(snapshot: Snapshot, node_id: str, names: Sequence[str]) -> VolumeUsers:
    """Says which of the node's volumes with these `names` a Docker client must not remove.

    `uses` lists the volumes that services use. `newest` lists those with writes that another node's volume or copy lacks."""
    response, services = VolumeUsers(), service_names_by_volume(snapshot)
    for name in dict.fromkeys(names):
        response.uses.extend(VolumeUsers.Use(volume=name, service=each) for each in sorted(services.get(name, ())))
        found = (
            known_contents(snapshot, name, also=node_id)
            if may_have_conflicting_contents(snapshot, name, node_id)
            else []
        )
        own = contents_on_node(found, node_id, own=True)
        if own is not None and any(
            conflicting_contents(each.contents, [own]) for each in found if each.node is not None
        ):
            response.newest.append(name)
    return response
