"""Describes a task's container for commands such as `ps` and `inspect`, and for the archive that keeps its log.

Each `status` argument is the task's status on this node, which may be newer than the managers' copy in `task.status`.
"""

from collections.abc import Callable, Mapping
from copy import deepcopy
from pathlib import Path

from swarm.basics.clock import seconds_of
from swarm.basics.names import task_name
from swarm.rules.task_containers import as_container
from swarm.specs.templates import Values, expanded, shown_target
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer
from swarm.v1.node_pb2 import ArchivedLog

_EXITED = (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED, types.TASK_STATE_SHUTDOWN)


def container_view(
    task: types.Task, status: types.TaskStatus, spec: types.ServiceSpec | None, networks: Mapping[str, types.Network]
) -> LocalContainer:
    """The task's container as `ps` and `inspect` show it.

    The container is listed once it has started, and until the node removes the task."""
    task = deepcopy(task)
    task.status.CopyFrom(status)
    view = as_container(task, spec or types.ServiceSpec(), networks)
    if spec is None or not (status.container.pid or status.state in _EXITED):
        view.ClearField("state")
    return view


def expand_mounts_and_add_volume_paths(
    view: LocalContainer, placeholders: Callable[[], Values], path_of: Callable[[str], Path]
) -> None:
    """Expands the placeholders in the mount targets and volume names of `view`, and adds each volume's path on the host."""
    for mount in view.mounts:
        if "{{" in mount.target:
            mount.target = shown_target(mount.target, placeholders())
        if mount.name:
            mount.name = expanded(mount.name, placeholders()) if "{{" in mount.name else mount.name
            mount.source = str(path_of(mount.name))


def archived_log_description(task: types.Task, status: types.TaskStatus, view: LocalContainer) -> ArchivedLog:
    """Describes an ended task for the archive that keeps its log."""
    healthy_since = status.running_since if status.HasField("running_since") else status.at
    return ArchivedLog(
        task_id=task.id,
        task_name=task_name(task.service_name, task.slot, task.node_id),
        service_id=task.service_id,
        service_name=task.service_name,
        node_id=task.node_id,
        labels=view.spec.task.container.labels,
        exited_at=status.at,
        healthy_seconds=seconds_of(status.at) - seconds_of(healthy_since),
    )
