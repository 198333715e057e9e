"""Assigns PENDING tasks to nodes.

The scheduler groups tasks by revision, and filters the nodes once for each group. `group` places tasks on the nodes with
their data, `placement` chooses nodes for the others, and `assignment` records the choice. If a task's predecessor has
exited, its resources stay reserved for the slot (`successors`). Resources that a rollback would need stay reserved too
(`rollback_room`).

A *pod* is a main service and its sidecars. Its main task gets a node that also suits the volumes, constraints and
reservations of all its sidecars. The next run of the scheduler places those sidecars first. Sidecars that are not part of a
pod are placed last, so that the tasks that they join have nodes.
"""

from collections.abc import Iterable, Mapping
from itertools import chain
from math import isfinite
from operator import itemgetter

from swarm.specs.networking.networks import partner_of
from swarm.v1.types_pb2 import (
    TASK_STATE_PENDING,
    TASK_STATE_SHUTDOWN,
    ServiceRevision,
    Task,
    Volume,
)

from orchestrator.core.queries.pods import revision_with_all_sidecars
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.quorums import MemberId
from orchestrator.core.scheduler.assignment import Assigner
from orchestrator.core.scheduler.deadlocks import break_update_deadlock
from orchestrator.core.scheduler.group import RevisionPlacer
from orchestrator.core.scheduler.move_room import MoveReservations
from orchestrator.core.scheduler.node_cache import STEP, NodeCache
from orchestrator.core.scheduler.rollback_room import RollbackReservations
from orchestrator.core.scheduler.successors import Groups, SuccessorReservations
from orchestrator.core.store import Change, Decision, SetDesiredState, SetTaskStatus, Snapshot, Update, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.volumes.companions import Companions, companions_by_revision
from orchestrator.core.volumes.writers import StoppingWriters


def step(
    snapshot: Snapshot,
    now: float,
    cache: NodeCache | None = None,
    allocated: Iterable[Task] = (),
    faults: Faults = STRICT,
) -> Decision:
    """Assigns all PENDING tasks. If no node is suitable, the task's status says why. `now` is the wall-clock time.

    `allocated` are further PENDING tasks, which the snapshot still has as NEW."""
    waiting = [task for task in snapshot.tasks.unplaced() if task.status.state == TASK_STATE_PENDING]
    waiting += allocated
    if not waiting:
        return Decision()
    groups = _group_by_revision(snapshot, waiting, faults)
    cache = cache or NodeCache()
    cache.recount_changed_nodes(snapshot, faults)
    changes: list[Change] = []
    sharing: Mapping[str, Companions] = {}
    with faults.guard(STEP):  # otherwise each group looks for its own
        sharing = companions_by_revision(snapshot, (revision for revision, _ in groups))
    new_primaries: dict[str, Volume] = {}
    displaced: set[str] = set()
    members: dict[MemberId, str] = {}
    tried: set[str] = set()  # no task may stop for one whose placement raised an exception
    wakes: list[float] = []
    successors, rollback_room = SuccessorReservations(snapshot, cache), RollbackReservations(snapshot, faults)
    writers, move_room = StoppingWriters(snapshot), MoveReservations(snapshot, faults)
    early = successors.reserve_for_successors(groups, faults)
    for turn, (revision, alike) in enumerate((*early, *groups)):
        if not (tasks := [task for task in alike if task.id not in tried]):
            continue
        with faults.guard(STEP, kinds.SERVICE, revision.service_id), cache.recount_on_error():
            successors.release_reservations(tasks)
            shared = (sharing or companions_by_revision(snapshot, [revision]))[revision.id]
            assigner = Assigner(snapshot, revision, cache, now, members)
            group = RevisionPlacer(assigner, shared, dict(new_primaries), writers)
            needs_room = revision.spec.task.reservations.ByteSize() or any(task.host_ports for task in tasks)
            closed = chain(
                rollback_room.reservations_to_leave_free(revision), move_room.reservations_to_leave_free(tasks)
            )
            with cache.claims_reserved_temporarily(closed if needs_room and turn >= len(early) else ()):
                decided = list(group.place_tasks(tasks))
            if turn < len(early) and successors.held:  # those that wait try again when the other claims have ended
                decided = [change for change in decided if not isinstance(change, SetTaskStatus)]
                tried.update(id_ for _, id_ in map(key_of_change, decided))
            else:
                displaced |= assigner.displaced
                tried.update(task.id for task in tasks)
            changes += decided
            wakes += group.wakes
            new_primaries = group.new_primaries
    changes += (SetDesiredState(id_, TASK_STATE_SHUTDOWN) for id_ in sorted(displaced))
    changes += map(Update, new_primaries.values())
    with faults.guard(STEP):
        changes += list(break_update_deadlock(snapshot, [task for task in waiting if task.id in tried], changes, cache))
    return Decision(tuple(changes), min(filter(isfinite, wakes), default=None))


def _group_by_revision(snapshot: Snapshot, waiting: Iterable[Task], faults: Faults) -> Groups:
    """Groups the waiting tasks by revision and sidecars, in the order in which the groups are placed."""
    by_pod: dict[tuple[str, ...], list[Task]] = {}
    for task in sorted(waiting, key=_oldest_first):
        by_pod.setdefault((task.revision_id, *task.sidecars), []).append(task)
    groups = []
    for tasks in by_pod.values():
        with faults.guard(STEP, kinds.SERVICE, tasks[0].service_id):
            if (whole := revision_with_all_sidecars(snapshot, tasks[0])) is not None:
                groups.append((_group_sort_key(snapshot, whole, tasks[0]), whole, tasks))
    return [(whole, tasks) for _, whole, tasks in sorted(groups, key=itemgetter(0))]


def _group_sort_key(snapshot: Snapshot, revision: ServiceRevision, task: Task) -> tuple[bool, int]:
    comes_last = has_low_priority(snapshot, task.service_name)
    return comes_last, -1 if task.partner_id else int(bool(partner_of(revision.spec.task)))


def _oldest_first(task: Task) -> tuple[int, str, int, str]:
    """A sort key that puts the oldest tasks first. Tasks that are not committed yet have no Raft index and come last."""
    return task.meta.created_index or 1 << 63, task.service_id, task.slot, task.id
