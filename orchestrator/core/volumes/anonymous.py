"""Finds the anonymous volumes that the next task of a slot inherits, and says how long it waits for them.

Each task's status names all anonymous volumes of its slot. So the *holder*, the task that has the slot's data or had it
last, tells which they are. They are on its node, unless they were moved since. A slot that starts elsewhere gets
volumes with other names, and the old ones stay.

The next task inherits all these volumes, with two exceptions, neither of which applies to a database. A task with a new image
does not inherit a volume that tasks wrote only while they started. *Interchangeable* replicas, which have no identity of their
own, start empty, unless the volume has `WRITES_UNSPECIFIED` (see `_is_always_inherited`). A volume that no task inherits is
*set aside* (`discarding`): it stays unused for a while, so that a rollback can restore it.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from math import inf
from posixpath import normpath
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules.reports import is_cut
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.anonymous import (
    belongs_to,
    has_interchangeable_replicas,
    keeps_anonymous_volumes,
    owner_of_anonymous,
)
from swarm.specs.storage.roles import runs_database, seen_ports
from swarm.specs.storage.writers import holds_data, image_volume, is_same_image
from swarm.specs.templates import shown_target, values_of
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    NODE_CAUSE_SHUT_DOWN,
    NODE_STATE_DOWN,
    TASK_STATE_SHUTDOWN,
    UPDATE_STATE_ROLLBACK_STARTED,
    AnonymousVolume,
    Node,
    Service,
    ServiceSpec,
    SetAsideVolume,
    Task,
    TaskStatus,
    Volume,
)

from orchestrator.core.queries.pods import main_service_of, sidecars_of
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import has_run, is_ended, is_live, is_wanted
from orchestrator.core.store.task_table import SlotKey, slot_key

DOWN_NODE_TIMEOUT = 60.0  # seconds that a slot waits for a node that is down
REBOOT_TIMEOUT = 900.0  # the same if its host has announced the shutdown; then it was switched off
REPORT_DELAY = 30.0  # seconds in which a node reports a volume that the status of a task has named


class InheritedVolume(NamedTuple):
    """An anonymous volume that a slot's next task inherits, and the id of its node. The node may have been removed."""

    volume: AnonymousVolume
    node_id: str
    holder: Task  # the task that had it last; without an id if a rollback takes the volume back
    binds: bool  # whether the slot must run on that node; false if the service no longer needs these files

    @property
    def name(self) -> str:
        return self.volume.name


def anonymous_volumes_with_data(task: Task) -> list[AnonymousVolume]:
    """The anonymous volumes with data that the task's status names. It ignores names that belong to another slot."""
    return [each for each in task.status.anonymous_volumes if belongs_to(task, each.name)]


def task_holding_data(tasks: Sequence[Task]) -> Task | None:
    """The task that has the data of a slot, or had it last. During a start-first update, that is still the old task."""
    ran = [task for task in tasks if may_have_written_to_volumes(task) and not task.passed_over]
    return next(filter(is_wanted, ran), ran[-1] if ran else None)


def may_have_written_to_volumes(task: Task) -> bool:
    """Whether the task has run, or has put data into an anonymous volume that it did not inherit.

    The second case is a task that wrote while it started, and was stopped before it became healthy."""
    return has_run(task) or bool(
        {each.name for each in anonymous_volumes_with_data(task)} - {each.name for each in task.inherited}
    )


def are_replicas_interchangeable(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service's replicas have no identity of their own, so that new ones may start with empty anonymous volumes.

    For a sidecar, the replicas of its main service decide. A database inherits its volumes even if this is true."""
    return has_interchangeable_replicas((main_service_of(snapshot, service.id) or service).spec)


def is_database_task(service: Service, task: Task) -> bool:
    """Whether the task runs a database, judged by the service's spec, the task's ports, and the role it was created with."""
    return runs_database(task, service.spec, seen_ports(task))


def _is_always_inherited(service: Service, task: Task, volume: AnonymousVolume) -> bool:
    """Whether the slot's next task inherits the volume even if it has a new image or is interchangeable.

    This holds for a database's volume, and for a volume with `WRITES_UNSPECIFIED`: a task that was not interchangeable
    wrote to it after it was ready, or the node cannot tell when it was written."""
    return volume.writes == AnonymousVolume.WRITES_UNSPECIFIED or is_database_task(service, task)


def is_volume_inherited(
    snapshot: Snapshot, service: Service, holder: Task, volume: AnonymousVolume, spec: ServiceSpec
) -> bool:
    """Whether a new task with this spec inherits this anonymous volume from the task `holder`."""
    if _is_always_inherited(service, holder, volume):
        return True
    if holder.is_interchangeable or are_replicas_interchangeable(snapshot, service):
        return False
    return volume.writes != AnonymousVolume.WRITES_AT_START or not has_other_image(snapshot, holder, spec)


def has_other_image(snapshot: Snapshot, task: Task, spec: ServiceSpec) -> bool:
    revision = snapshot.revisions.get(task.revision_id)
    return revision is not None and not is_same_image(revision.spec, spec)


def may_pass_on_anonymous_data(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task has, or may still write, an anonymous volume that its slot's next task gets."""
    if not task.status.anonymous_volumes or (service := snapshot.services.get(task.service_id)) is None:
        return False
    is_database = is_database_task(service, task)
    if task.is_interchangeable and not is_database:
        return any(_is_always_inherited(service, task, each) for each in anonymous_volumes_with_data(task))
    return any(
        each.name or (not each.has_image_files and holds_data(image_volume(each.target), is_database=is_database))
        for each in task.status.anonymous_volumes
    )


def update_interchangeable_flags(snapshot: Snapshot, service: Service, wanted: Sequence[Task]) -> list[Update]:
    """Updates `Task.is_interchangeable` of the `wanted` tasks after the service was scaled.

    The tasks that scaling down is about to stop stay interchangeable, so their slots keep no anonymous volumes."""
    is_interchangeable = are_replicas_interchangeable(snapshot, service)
    main = main_service_of(snapshot, service.id) or service
    if main.spec.mode.HasField("replicated") and most_replicas(main.spec) <= 1:
        wanted = [task for task in snapshot.tasks.of_service(service.id) if is_wanted(task)]
        if len({task.slot for task in wanted if not task.canary}) > most_replicas(main.spec):
            return []
    changed = [
        copy_of(task)
        for task in wanted
        if task.status.anonymous_volumes and task.is_interchangeable != is_interchangeable
    ]
    for task in changed:
        task.is_interchangeable = is_interchangeable
    return list(map(Update, changed))


def mark_abandoned_successors(tasks: Sequence[Task]) -> Iterator[Change]:
    """Sets `passed_over` on a slot's new tasks that were stopped before they replaced the old task.

    No task inherits the files of a task with this flag."""
    holder = task_holding_data(tasks) if len(tasks) > 1 else None
    if holder and is_wanted(holder) and (holder.status.anonymous_volumes or holder.status.changed_directories):
        for task in tasks[tasks.index(holder) + 1 :]:
            if not is_wanted(task) and may_have_written_to_volumes(task) and not task.passed_over:
                marked = copy_of(task)
                marked.passed_over = True
                yield Update(marked)


def _volumes_inherited_by_slot(snapshot: Snapshot, service: Service, key: SlotKey) -> list[InheritedVolume]:
    """The anonymous volumes that the slot's next task inherits, including those of its sidecars."""
    return [
        each
        for one in (service, *sidecars_of(snapshot, service.id))
        for each in _inherited_volumes_without_sidecars(snapshot, one, key)
    ]


def anonymous_volumes_inherited_by(snapshot: Snapshot, task: Task) -> list[InheritedVolume]:
    service = snapshot.services.get(task.service_id)
    return [] if service is None else _volumes_inherited_by_slot(snapshot, service, slot_key(task))


def anonymous_volumes_pinning_service(snapshot: Snapshot, service: Service) -> Iterator[InheritedVolume]:
    """The anonymous volumes that keep the service's slots on their nodes.

    Volumes that no node reports are left out, and so are the volumes of the service's sidecars."""
    for key, _ in snapshot.tasks.slots(service.id) if has_anonymous_data(snapshot, service) else ():
        yield from (
            each
            for each in _inherited_volumes_without_sidecars(snapshot, service, key)
            if each.binds and snapshot.nodes.with_volume_or_copy(each.name)
        )


def anonymous_volumes_pinning_slot(snapshot: Snapshot, service: Service, key: SlotKey) -> list[InheritedVolume]:
    """The anonymous volumes that keep the slot on their node, including those of its sidecars."""
    return [each for each in _volumes_inherited_by_slot(snapshot, service, key) if each.binds]


def _inherited_volumes_without_sidecars(
    snapshot: Snapshot, service: Service, key: SlotKey
) -> Iterator[InheritedVolume]:
    tasks = snapshot.tasks.in_slot(service.id, key)
    has_any = service.predecessor_id or any(task.status.anonymous_volumes for task in tasks)
    if not has_any or not keeps_anonymous_volumes(service.spec):
        return
    holder, taken = task_holding_data(tasks), set[str]()
    upcoming = tasks[-1] if tasks and tasks[-1] is not holder and is_live(tasks[-1]) else None
    revision = snapshot.revisions.get(upcoming.revision_id) if upcoming is not None else None
    replaced = _paths_with_non_anonymous_mounts(snapshot, service, holder or upcoming or Task())
    for volume in anonymous_volumes_with_data(holder or Task()):
        if holder is not None and is_volume_inherited(snapshot, service, holder, volume, (revision or service).spec):
            moved = snapshot.volumes.by_name(volume.name) or Volume()
            binds = not volume.is_unused and volume.target not in replaced
            taken.add(volume.target)
            yield InheritedVolume(volume, moved.home.node_id or holder.node_id, holder, binds)
    if upcoming is not None and not may_have_written_to_volumes(upcoming):
        found = _volumes_restored_by_rollback(snapshot, service, tasks, is_first=holder is None)
        yield from (each for each in found if each.volume.target not in taken | replaced)


def _paths_with_non_anonymous_mounts(snapshot: Snapshot, service: Service, task: Task) -> set[str]:
    """The paths at which the service gives this task's slot something other than an anonymous volume."""
    mounts = service.spec.task.container.mounts
    targets = [each.target for each in mounts if each.source or each.type != MOUNT_TYPE_VOLUME]
    if any("{{" in target for target in targets):
        values = values_of(task, service.spec, (snapshot.nodes.get(task.node_id) or Node()).description)
        targets = [shown_target(target, values) for target in targets]
    return set(map(normpath, targets))


def _volumes_restored_by_rollback(
    snapshot: Snapshot, service: Service, tasks: Sequence[Task], *, is_first: bool
) -> list[InheritedVolume]:
    """The unused anonymous volumes (`Node.set_aside`) that a rollback gives back to the last of a slot's `tasks`.

    For each path, that is the newest volume of the revision to which the rollback returns. If the rollback has created a
    removed service again, it is the newest volume of the removed service."""
    task = tasks[-1]
    is_recreated = is_first and bool(service.predecessor_id)
    has_returned = len(tasks) > 1 and tasks[-2].revision_id != task.revision_id
    if not (is_recreated or (has_returned and service.update_status.state == UPDATE_STATE_ROLLBACK_STARTED)):
        return []
    owner_id = service.predecessor_id if is_recreated else service.id
    found: list[tuple[Node, SetAsideVolume]] = []
    for node in snapshot.nodes.with_anonymous_volumes(owner_id):
        for each in node.set_aside if task.slot or node.id == task.node_id else ():
            owner = owner_of_anonymous(each.volume.name)
            is_last = bool(each.service_name) if is_recreated else each.revision_id == task.revision_id
            is_of_slot = owner is not None and (owner.service_id, owner.slot) == (owner_id, task.slot)
            if is_last and is_of_slot and each.volume.name not in node.discarded:
                found.append((node, each))
    newest: dict[str, InheritedVolume] = {}
    for node, each in sorted(found, key=lambda pair: pair[1].task_index):
        volume = deepcopy(each.volume)
        volume.taken_by = service.id
        ended = Task(
            node_id=node.id, slot=task.slot, status=TaskStatus(state=TASK_STATE_SHUTDOWN, recorded_at=each.since)
        )
        moved = snapshot.volumes.by_name(volume.name) or Volume()
        newest[volume.target] = InheritedVolume(
            volume, moved.home.node_id or node.id, ended, is_recreated and each.binds
        )
    return list(newest.values())


def volume_names_not_inherited(snapshot: Snapshot, service: Service) -> Iterator[str]:
    """The names of the anonymous volumes that the service's next tasks are not meant to inherit.

    The tasks that use these volumes may still run. A volume is not listed merely because its node was down when the slot's
    next task started."""
    for key, tasks in snapshot.tasks.slots(service.id):
        named: dict[str, bool] = {}
        for task in tasks:
            for each in anonymous_volumes_with_data(task):
                named[each.name] = named.get(each.name, False) or _is_always_inherited(service, task, each)
        if not all(named.values()):
            passing = {
                each.name for each in _inherited_volumes_without_sidecars(snapshot, service, key) if each.holder.id
            }
            yield from (name for name, is_lasting in named.items() if not is_lasting and name not in passing)


def unneeded_volume_names(snapshot: Snapshot, node: Node, names: Iterable[str]) -> set[str]:
    """The anonymous volumes among `names` that the node will delete, now or after a while, or whose service is removed.

    A drain does not move them, and `discarding` removes their `Volume` objects. Both must agree on these volumes, or a
    drain would create the objects again and again."""
    listed = {*node.discarded, *(each.volume.name for each in node.set_aside)}
    removed = {*node.removed_services, *(service.id for service in snapshot.services.being_removed())}
    owners = {name: owner.service_id for name in names if (owner := owner_of_anonymous(name))}
    found = {
        name
        for name, id_ in owners.items()
        if (name in listed or id_ in removed) and not _is_mounted_by_name(snapshot, name)
    }
    if found:  # a rollback may wait for some
        recreated = (service for service in snapshot.services if service.predecessor_id and not service.removing)
        found.difference_update(
            each.name for service in recreated for each in anonymous_volumes_pinning_service(snapshot, service)
        )
    return found


def volume_names_not_inherited_after_stop(snapshot: Snapshot, node: Node) -> set[str]:
    """The names of the anonymous volumes that no task will inherit when the node's tasks stop."""
    owners = {task.service_id for task in snapshot.tasks.on_node(node.id) if task.status.anonymous_volumes}
    return {
        name
        for each in map(snapshot.services.get, owners)
        if each
        for name in volume_names_not_inherited(snapshot, each)
    }


def _is_mounted_by_name(snapshot: Snapshot, name: str) -> bool:
    """Whether a service mounts an anonymous volume by its name. Then it stays like any named one."""
    users = (service for service in snapshot.services.may_mount(name) if not service.removing)
    return any(mount.source == name for service in users for mount in service.spec.task.container.mounts)


def has_anonymous_data(snapshot: Snapshot, service: Service) -> bool:
    """Whether any node reports an anonymous volume of the service, of a sidecar, or of a removed service that they re-create.

    This is fast, so callers check it before they go through all slots."""
    owners = (
        id_ for each in (service, *sidecars_of(snapshot, service.id)) for id_ in (each.id, each.predecessor_id) if id_
    )
    return any(map(snapshot.nodes.with_anonymous_volumes, owners))


def path_with_inherited_data(snapshot: Snapshot, service: Service) -> str:
    """The container path of an anonymous volume with data that the next task of the service or a sidecar inherits.

    Empty if there is none. A path at which only an earlier task of the slot wrote data is returned too, because a program
    may write only when it stops."""
    for one in (service, *sidecars_of(snapshot, service.id)):
        if snapshot.nodes.with_anonymous_volumes(one.id) and keeps_anonymous_volumes(one.spec):
            slots = [(task_holding_data(tasks) or Task(), tasks) for _, tasks in snapshot.tasks.slots(one.id)]
            gets_image = any(is_wanted(holder) and has_other_image(snapshot, holder, one.spec) for holder, _ in slots)
            for holder, tasks in slots:
                paths = {
                    each.target
                    for each in holder.status.anonymous_volumes
                    if not (each.is_unused or each.has_image_files)
                }
                written = {
                    each.target
                    for task in tasks
                    for each in anonymous_volumes_with_data(task)
                    if not task.passed_over and _is_always_inherited(one, task, each)
                }
                for each in anonymous_volumes_with_data(holder):
                    is_replaced = gets_image and each.writes == AnonymousVolume.WRITES_AT_START
                    if not is_replaced and is_volume_inherited(snapshot, one, holder, each, one.spec):
                        written.add(each.target)
                if found := paths & written:
                    return min(found)
    return ""


def awaited_anonymous_volumes(snapshot: Snapshot, task: Task, now: float) -> list[InheritedVolume]:
    """The anonymous volumes without which the task must not start."""
    return [
        each
        for each in anonymous_volumes_inherited_by(snapshot, task)
        if each.binds and now < volume_awaited_until(snapshot, each)
    ]


def volume_awaited_until(snapshot: Snapshot, each: InheritedVolume) -> float:
    """The wall-clock time from which a slot may start without this anonymous volume. Infinite if it must keep waiting."""
    node = snapshot.nodes.get(each.node_id)
    if node is None:
        return 0.0
    if node.status.state == NODE_STATE_DOWN:
        return seconds_of(node.status.since) + (
            REBOOT_TIMEOUT if node.status.cause == NODE_CAUSE_SHUT_DOWN else DOWN_NODE_TIMEOUT
        )
    if is_ended(each.holder) and node.id == each.holder.node_id and _was_volume_removed(node, each.name):
        return seconds_of(each.holder.status.recorded_at) + REPORT_DELAY
    return inf


def _was_volume_removed(node: Node, name: str) -> bool:
    """Whether a user has removed the volume: the node's complete report lists it neither as present nor as missing."""
    description = node.description
    return not is_cut(description) and name not in (
        *description.missing_volumes,
        *(each.name for each in description.used_volumes),
    )


def was_placed_without_its_data(snapshot: Snapshot, task: Task, now: float) -> bool:
    """Whether the task was placed without an anonymous volume of its slot, because the managers learned of it later."""
    names = {each.name for each in task.inherited}
    return any(
        each.holder.id != task.id and each.name not in names for each in awaited_anonymous_volumes(snapshot, task, now)
    )
