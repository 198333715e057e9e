"""Finds the anonymous volumes that the next task of a slot inherits, and says how long it waits for them.

Each task's status names all volumes of its slot. So the last task that held the slot tells which they are, and where, unless
they were moved since. A slot that starts elsewhere gets volumes with other names, and the old ones stay.
"""

from collections.abc import Iterator, Sequence
from math import inf
from posixpath import normpath
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules.reports import is_cut
from swarm.specs.storage.anonymous import belongs_to, keeps_anonymous_volumes
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    NODE_CAUSE_SHUT_DOWN,
    NODE_STATE_DOWN,
    AnonymousVolume,
    Node,
    Service,
    Task,
    Volume,
)

from orchestrator.core.queries.pods import sidecars_of
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import has_run, is_ended, is_wanted
from orchestrator.core.store.task_table import SlotKey, slot_key

SILENCE = 60.0  # seconds that a slot waits for a node that is down
REBOOT = 900.0  # the same if its host has announced the shutdown; then it was switched off
REPORT_DELAY = 30.0  # seconds in which a node reports a volume that the status of a task has named


class Inherited(NamedTuple):
    """A volume of a slot, and its node. That may have been removed."""

    volume: AnonymousVolume
    node_id: str
    holder: Task
    binds: bool  # false if the service has other files at the path by now

    @property
    def name(self) -> str:
        return self.volume.name


def written_by(task: Task) -> list[AnonymousVolume]:
    """The volumes with data that the task's status names. A node can claim only those of the task's slot."""
    return [each for each in task.status.anonymous_volumes if belongs_to(task, each.name)]


def holder_of(tasks: Sequence[Task]) -> Task | None:
    """The task that has the data of a slot, or had it last. A successor that starts first has not taken over yet."""
    ran = [task for task in tasks if _has_used_volumes(task) and not task.passed_over]
    return next(filter(is_wanted, ran), ran[-1] if ran else None)


def _has_used_volumes(task: Task) -> bool:
    """Whether the task may have written to its volumes. A task may write, and be stopped before it is healthy."""
    return has_run(task) or bool({each.name for each in written_by(task)} - {each.name for each in task.inherited})


def pass_over(tasks: Sequence[Task]) -> Iterator[Change]:
    """Marks the successors that were stopped before they took over, so that no later task inherits from them."""
    holder = holder_of(tasks) if len(tasks) > 1 else None
    if holder is not None and is_wanted(holder) and holder.status.anonymous_volumes:
        for task in tasks[tasks.index(holder) + 1 :]:
            if not is_wanted(task) and _has_used_volumes(task) and not task.passed_over:
                marked = copy_of(task)
                marked.passed_over = True
                yield Update(marked)


def of_slot(snapshot: Snapshot, service: Service, key: SlotKey) -> list[Inherited]:
    """The volumes of a slot, with those of its sidecars."""
    return [each for one in (service, *sidecars_of(snapshot, service.id)) for each in _of_one(snapshot, one, key)]


def of_task(snapshot: Snapshot, task: Task) -> list[Inherited]:
    service = snapshot.services.get(task.service_id)
    return [] if service is None else of_slot(snapshot, service, slot_key(task))


def of_service(snapshot: Snapshot, service: Service) -> Iterator[Inherited]:
    """The volumes that bind the service's own slots, as far as nodes report them."""
    for key, _ in snapshot.tasks.slots(service.id) if snapshot.nodes.with_anonymous(service.id) else ():
        yield from (
            each for each in _of_one(snapshot, service, key) if each.binds and snapshot.nodes.with_contents(each.name)
        )


def binding(snapshot: Snapshot, service: Service, key: SlotKey) -> list[Inherited]:
    return [each for each in of_slot(snapshot, service, key) if each.binds]


def _of_one(snapshot: Snapshot, service: Service, key: SlotKey) -> Iterator[Inherited]:
    tasks = snapshot.tasks.in_slot(service.id, key)
    if not any(task.status.anonymous_volumes for task in tasks) or not keeps_anonymous_volumes(service.spec):
        return
    if (holder := holder_of(tasks)) is None:
        return
    mounts = service.spec.task.container.mounts
    replaced = {normpath(each.target) for each in mounts if each.source or each.type != MOUNT_TYPE_VOLUME}
    for volume in written_by(holder):
        moved = snapshot.volumes.by_name(volume.name) or Volume()
        binds = not volume.is_unused and volume.target not in replaced
        yield Inherited(volume, moved.home.node_id or holder.node_id, holder, binds)


def has_anonymous_data(snapshot: Snapshot, service: Service) -> bool:
    """Whether nodes report anonymous volumes of the service or its sidecars. A quick test before a look at all slots."""
    return any(snapshot.nodes.with_anonymous(each.id) for each in (service, *sidecars_of(snapshot, service.id)))


def written_path(snapshot: Snapshot, service: Service) -> str:
    """A path at which tasks of the service or its sidecars have written data. Empty if there is none.

    Earlier tasks count too, because a program may write only when it stops."""
    for one in (service, *sidecars_of(snapshot, service.id)):
        if snapshot.nodes.with_anonymous(one.id) and keeps_anonymous_volumes(one.spec):
            for _, tasks in snapshot.tasks.slots(one.id):
                holder = holder_of(tasks) or Task()
                paths = {each.target for each in holder.status.anonymous_volumes if not each.is_unused}
                if written := paths & {
                    each.target for task in tasks if not task.passed_over for each in written_by(task)
                }:
                    return min(written)
    return ""


def awaited(snapshot: Snapshot, task: Task, now: float) -> list[Inherited]:
    """The volumes without which the task must not start."""
    return [each for each in of_task(snapshot, task) if each.binds and now < awaited_until(snapshot, each)]


def awaited_until(snapshot: Snapshot, each: Inherited) -> float:
    """The wall-clock time from which a slot may start without the volume."""
    node = snapshot.nodes.get(each.node_id)
    if node is None:
        return 0.0
    if node.status.state == NODE_STATE_DOWN:
        return seconds_of(node.status.since) + (REBOOT if node.status.cause == NODE_CAUSE_SHUT_DOWN else SILENCE)
    if is_ended(each.holder) and node.id == each.holder.node_id and _was_removed(node, each.name):
        return seconds_of(each.holder.status.recorded_at) + REPORT_DELAY
    return inf


def _was_removed(node: Node, name: str) -> bool:
    """Whether a user has removed the volume: the node's complete report lists it neither as present nor as missing."""
    description = node.description
    return not is_cut(description) and name not in (
        *description.missing_volumes,
        *(each.name for each in description.used_volumes),
    )


def misses_data(snapshot: Snapshot, task: Task, now: float) -> bool:
    """Whether a task got its node before the managers knew all data of its slot."""
    names = {each.name for each in task.inherited}
    return any(each.holder.id != task.id and each.name not in names for each in awaited(snapshot, task, now))
