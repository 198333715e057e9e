"""Says where the data of a slot is, and whether its next task must wait for that node.

`locate_slot_data` looks for these kinds of data in this order, and the first kind that the slot has decides the node:

1. a volume with a *primary node*, the only node on which its tasks may run (`primary_nodes`)
2. an anonymous volume, until the wait for its node has ended (`anonymous`)
3. any other named volume with files, or a directory of the host that the slot has changed (`slots`)
4. volumes that it shares with tasks of other slots (`companions`)

A slot with none of them only prefers the node where it ran last. A slot may have data on several nodes. `admission` notices
that, and keeps the task from starting without a part of it.
"""

from collections.abc import Iterator, Mapping, Sequence
from math import inf
from typing import NamedTuple

from swarm.specs.storage.volumes import leaves_files
from swarm.v1.types_pb2 import SlotData, Task, TaskSpec, Volume

from orchestrator.core.store import Snapshot
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slots import find_slot_node, slot_may_have_data_on


class SharedVolumes(NamedTuple):
    """The nodes on which tasks of other slots use the same volumes as this slot, the preferred node first."""

    node_ids: Sequence[str]


class DataLocation(NamedTuple):
    """The node with the data of a slot. That node may have been removed."""

    node_id: str
    data: Volume | anonymous.InheritedVolume | SlotData | SharedVolumes | None  # None: the slot has only run there
    awaited_until: float = inf  # the wall-clock time from which the task may start elsewhere; 0: at once

    @property
    def is_required(self) -> bool:
        """Whether the task waits if the node cannot run it. Otherwise it only prefers the node."""
        return self.awaited_until > 0

    @property
    def node_ids(self) -> Sequence[str]:
        """The ids of all nodes on which the task would find its data, the preferred node first."""
        return self.data.node_ids if isinstance(self.data, SharedVolumes) else [self.node_id]


def locate_slot_data(
    snapshot: Snapshot,
    task: Task,
    spec: TaskSpec,
    now: float = 0.0,
    *,
    new_primaries: Mapping[str, Volume] = frozendict(),
    shared_on: Sequence[str] = (),
) -> DataLocation | None:
    """Where the data of the task's slot is. None if any node will do. `spec` includes the task's sidecars.

    `now` is the wall-clock time; by default no wait for an anonymous volume has ended. The scheduler passes its decisions
    since the snapshot in two arguments. `new_primaries` has the volumes that got their first primary node, by id.
    `shared_on` has the ids of the nodes of the tasks that share this task's volumes."""
    for volume in volumes_with_primary(snapshot, spec, task.service_name, task.slot):
        if (current := new_primaries.get(volume.id, volume)).home.node_id:
            return DataLocation(current.home.node_id, current)
    if awaited := next(locate_awaited_anonymous_volumes(snapshot, task, now), None):
        return awaited
    last = _where_slot_left_files(snapshot, task, spec)
    if shared_on and not (last and last.is_required):
        return DataLocation(shared_on[0], SharedVolumes(shared_on))
    return last


def locate_awaited_anonymous_volumes(snapshot: Snapshot, task: Task, now: float) -> Iterator[DataLocation]:
    """The locations of the anonymous volumes without which the task must not start.

    A sidecar has none, because its main task has already waited for them."""
    for each in () if task.partner_id else anonymous.awaited_anonymous_volumes(snapshot, task, now):
        yield DataLocation(each.node_id, each, anonymous.volume_awaited_until(snapshot, each))


def _where_slot_left_files(snapshot: Snapshot, task: Task, spec: TaskSpec) -> DataLocation | None:
    """The node where the slot has left files, or else where it ran last. None if neither is known.

    The task waits for that node only if the slot has data in a named volume or a host directory there."""
    last = find_slot_node(snapshot, task, spec) if spec.container.mounts and leaves_files(spec) else None
    if last is not None and slot_may_have_data_on(snapshot, task, spec, last):
        return DataLocation(last.node_id, last.data)
    for each in anonymous.anonymous_volumes_inherited_by(snapshot, task):
        if each.volume.taken_by or not spec.container.mounts:
            return DataLocation(each.node_id, each, 0.0)
    return None if last is None else DataLocation(last.node_id, last.data, 0.0)
