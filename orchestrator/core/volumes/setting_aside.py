"""Lists the unused anonymous volumes that a node keeps for a rollback, and says which of them are not worth keeping.

Such a volume is *set aside* (`Node.set_aside`). That happens if its service is removed, if it was first filled from the
image, or if its task has stopped and no task inherits it. Its entry in the list stores the mount path and the revision that
a rollback needs, because the tasks are deleted sooner. The node removes the volume when its retention period ends.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from copy import deepcopy
from functools import cached_property
from itertools import takewhile
from typing import NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import is_superseded_volume
from swarm.specs.storage.anonymous import AnonymousOwner, keeps_anonymous_volumes, owner_of_anonymous
from swarm.v1.types_pb2 import AnonymousVolume, Node, Service, SetAsideVolume, Task

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended
from orchestrator.core.volumes import anonymous

type _Entries = dict[str, SetAsideVolume]  # by name


class RollbackVolumeLister:
    """Computes `Node.set_aside`, the unused anonymous volumes that a node keeps for a rollback. Valid for one snapshot.

    The volumes in `mounted` are never listed, because services mount them by name."""

    def __init__(self, snapshot: Snapshot, now: float, mounted: set[str]) -> None:
        self._snapshot, self._now, self._mounted = snapshot, now, mounted
        self._services: dict[str, _AnonymousVolumesOfService] = {}

    def entries(
        self, node: Node, volumes: Mapping[str, AnonymousOwner], removed: Collection[str]
    ) -> list[SetAsideVolume]:
        """The node's new list of volumes to keep for a rollback.

        `volumes` has the anonymous volumes that the node reports, by name. `removed` has the ids of removed services."""
        old = {each.volume.name: each for each in node.set_aside}
        # A task's last status may name a volume before its node reports it.
        names = {name for name, each in old.items() if self._now < seconds_of(each.since) + anonymous.REPORT_DELAY}
        for removing in self._snapshot.services.being_removed():
            names.update(self._anonymous_volumes_of(removing).entries_on(node.id))
        found = []
        for name in sorted(names.union(volumes) - self._mounted):
            owner = owner_of_anonymous(name)
            assert owner is not None
            service = self._snapshot.services.get(owner.service_id)
            known = self._anonymous_volumes_of(service) if service is not None else None
            if owner.service_id in removed or (known is not None and known.is_kept_for_rollback(name, owner, old)):
                found.append(
                    self._merge_entries(name, old.get(name), known.entries_on(node.id).get(name) if known else None)
                )
        return found

    def _merge_entries(self, name: str, old: SetAsideVolume | None, new: SetAsideVolume | None) -> SetAsideVolume:
        if old is not None and new is not None and (old.service_name or old.task_index > new.task_index):
            new = None  # the reaper has taken tasks since
        entry = deepcopy(new or old or SetAsideVolume(volume=AnonymousVolume(name=name)))
        is_same = old is not None and entry.service_name == old.service_name
        entry.since.CopyFrom(old.since if old is not None and is_same else timestamp(self._now))
        return entry

    def _anonymous_volumes_of(self, service: Service) -> _AnonymousVolumesOfService:
        if service.id not in self._services:
            self._services[service.id] = _AnonymousVolumesOfService(self._snapshot, service)
        return self._services[service.id]


class _AnonymousVolumesOfService:
    """The anonymous volumes of one service, as its tasks record them: which are in use, and which node has each."""

    def __init__(self, snapshot: Snapshot, service: Service) -> None:
        self._snapshot, self._service = snapshot, service

    def is_kept_for_rollback(self, name: str, owner: AnonymousOwner, old: Collection[str]) -> bool:
        """Whether a volume of this existing service is unused, and stays only for a rollback.

        `old` has the names that are in the node's list so far."""
        if not keeps_anonymous_volumes(self._service.spec):
            return False
        original = name.rpartition(".")[0] if is_superseded_volume(name) and not owner.has_image_files else name
        if original in self._names_in_use:
            return False
        if original in self._names_in_task_statuses:
            return original in self._names_not_inherited
        return owner.has_image_files or name in old or original in old

    def entries_on(self, node_id: str) -> _Entries:
        return self._entries_by_node.get(node_id, {})

    @cached_property
    def _names_in_task_statuses(self) -> set[str]:
        tasks = self._snapshot.tasks.of_service(self._service.id)
        return {each.name for task in tasks for each in anonymous.anonymous_volumes_with_data(task)}

    @cached_property
    def _names_in_use(self) -> set[str]:
        tasks = (task for task in self._snapshot.tasks.of_service(self._service.id) if not is_ended(task))
        return {each.name for task in tasks for each in (*anonymous.anonymous_volumes_with_data(task), *task.inherited)}

    @cached_property
    def _names_not_inherited(self) -> set[str]:
        return set(anonymous.volume_names_not_inherited(self._snapshot, self._service))

    @cached_property
    def _entries_by_node(self) -> Mapping[str, _Entries]:
        """A list entry for each anonymous volume that a task names, grouped by the id of the node that has the volume."""
        snapshot, service = self._snapshot, self._service
        last: dict[str, tuple[str, SetAsideVolume]] = {}
        for _, tasks in snapshot.tasks.slots(service.id):
            holder = anonymous.task_holding_data(tasks) if service.removing else None
            for task in sorted(tasks, key=lambda each: each is holder):
                # A task that was only prepared does not make its volumes newer.
                index = _last_write_order(task, tasks) if anonymous.may_have_written_to_volumes(task) else 0
                for volume in _volumes_left_by(task):
                    if not index and volume.name in last:
                        continue
                    entry = SetAsideVolume(volume=volume, task_index=index, revision_id=task.revision_id)
                    if task is holder:
                        entry.service_name, entry.removed_index = service.spec.name, snapshot.index
                        passes_on = anonymous.is_volume_inherited(snapshot, service, task, volume, service.spec)
                        entry.binds = passes_on and not (volume.has_image_files or volume.is_unused)
                    moved = snapshot.volumes.by_name(volume.name)
                    last[volume.name] = (moved.home.node_id if moved else "") or task.node_id, entry
        found: defaultdict[str, _Entries] = defaultdict(dict)
        for name, (node_id, entry) in last.items():
            found[node_id][name] = entry
        return found


def _last_write_order(task: Task, slot: Sequence[Task]) -> int:
    """A number that sorts the tasks of a slot by their last write. Usually it is the Raft log index of the task's creation.

    If the task kept running after newer ones were stopped, it ranks above them, because it wrote last."""
    outlasted = () if task.passed_over else takewhile(lambda each: each.passed_over, slot[slot.index(task) + 1 :])
    return max((each.meta.created_index + 1 for each in outlasted), default=task.meta.created_index)


def _volumes_left_by(task: Task) -> Iterator[AnonymousVolume]:
    """The task's anonymous volumes with data, and the volumes in which its node saved the image files that the task changed.

    A volume of the second kind is ignored if its name belongs to another slot."""
    yield from anonymous.anonymous_volumes_with_data(task)
    for each in task.status.anonymous_volumes:
        if owner_of_anonymous(each.set_aside_name) == AnonymousOwner(task.service_id, task.slot, has_image_files=True):
            yield AnonymousVolume(target=each.target, name=each.set_aside_name, has_image_files=True)


class _RemovableVolume(NamedTuple):
    """An unused volume that is kept for a rollback, and may be removed early. Sorts from the oldest to the newest."""

    task_index: int
    name: str
    node_id: str
    size: int  # 0: not known


def surplus_rollback_volumes(snapshot: Snapshot, lists: Mapping[str, Sequence[SetAsideVolume]]) -> set[tuple[str, str]]:
    """The node id and name of each volume that was kept for a rollback, but should be removed now.

    For each mount path, a slot keeps its largest volume and its newest one. `lists` has the entries of each node. A volume
    is ignored if the managers never assigned it to the node that reports it, so a false report cannot get a real volume
    removed. A volume stays while its size is unknown, while its service is being removed, and while it has a `Volume` object,
    as it does for a move."""
    series: defaultdict[str, list[_RemovableVolume]] = defaultdict(list)
    for node_id, entries in lists.items():
        sizes = {each.name: each.size_bytes for each in snapshot.nodes[node_id].description.used_volumes}
        for each in entries:
            name, owner = each.volume.name, owner_of_anonymous(each.volume.name)
            assert owner is not None
            service = snapshot.services.get(owner.service_id)
            is_busy = (service is not None and service.removing) or snapshot.volumes.by_name(name) is not None
            if not is_busy and node_id not in snapshot.nodes.ids_with_unassigned_volume(name):
                index = 0 if owner.has_image_files else each.task_index  # such a name has the time of its last write
                series[_slot_and_path_key(node_id, name, owner)].append(
                    _RemovableVolume(index, name, node_id, sizes.get(name, 0))
                )
    found: set[tuple[str, str]] = set()
    for volumes in series.values():
        kept = max(volumes), max(volumes, key=lambda each: (each.size, each))
        found.update((each.node_id, each.name) for each in volumes if each.size and each not in kept)
    return found


def _slot_and_path_key(node_id: str, name: str, owner: AnonymousOwner) -> str:
    """A key that the anonymous volumes of one slot and path share. A global service has one for each node and path."""
    stem = (name.rpartition(".")[0] if is_superseded_volume(name) else name).rpartition("-")[0]
    return f"{stem} {owner.has_image_files} {owner.slot or node_id}"


def removed_service_with_volumes(snapshot: Snapshot, name: str, since: int) -> str:
    """The id of the last service of this name that left anonymous volumes when it was removed.

    Empty if there is none, or if it was removed before the Raft log index `since`."""
    entries = (
        each for node in snapshot.nodes.with_anonymous_volumes() for each in node.set_aside if each.service_name == name
    )
    last = max(entries, key=lambda each: each.removed_index, default=SetAsideVolume())
    owner = owner_of_anonymous(last.volume.name)
    return owner.service_id if owner is not None and last.removed_index >= since else ""
