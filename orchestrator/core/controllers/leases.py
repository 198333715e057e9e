"""Revokes the leases of tasks on lost nodes, and records when they have expired (`Task.lease`).

A *lease* is the managers' permission to run a task that must never run twice. If it expires, the node stops the task.

A lease is revoked as soon as its node is down or removed. From then on no manager renews it, and `TAKEOVER_DELAY` seconds later
it has certainly expired. If the node returns first, the lease is renewed again, and the task continues. On a node with a broken
disk or tunnels, a task keeps its lease until it is told to stop, because no other node may be able to run it.

A *sole writer* is the only task that may write to some shared storage. If it no longer needs a lease, for example after a
node was demoted, its lease is removed and it keeps running.

The leader times a lease with its monotonic clock, from the moment when it first sees the revocation in the store. A new
leader starts counting again. Clocks of different hosts are never compared.
"""

from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field

from swarm.rules.task_causes import is_out_of_service
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    TASK_LEASE_EXPIRED,
    TASK_LEASE_RENEWED,
    TASK_LEASE_REVOKED,
    TASK_LEASE_UNSPECIFIED,
    TASK_STATE_RUNNING,
    Task,
    TaskLease,
)

from orchestrator.core.queries.singletons import mutually_exclusive_tasks
from orchestrator.core.services.sole_writers import needs_lease
from orchestrator.core.store import Change, Snapshot, Update, copy_of, earliest
from orchestrator.core.store.states import is_confirmed_stopped, is_live, is_wanted

RIVAL_CHECK_INTERVAL = 2.0  # seconds; tasks of other nodes do not trigger a look at a lease


@dataclass
class StateStopwatch:
    """Measures for how long this leader has seen objects in the same state."""

    _seen: dict[str, tuple[Hashable, float]] = field(default_factory=dict)  # by id: the state, and since when

    def elapsed(self, id_: str, state: Hashable, steady: float) -> float:
        """Records the object's state, and returns the seconds for which the object has been in that state.

        `steady` is the monotonic time. If `state` is None, this forgets the object and returns 0."""
        if state is None:
            self._seen.pop(id_, None)
            return 0.0
        if id_ not in self._seen or self._seen[id_][0] != state:
            self._seen[id_] = state, steady
        return steady - self._seen[id_][1]


@dataclass
class TaskLeases:
    """Revokes and renews the leases of tasks, and times the revoked ones. A new leader starts without any timers."""

    _revoked: dict[str, StateStopwatch] = field(default_factory=dict)  # by node
    _due: dict[str, float] = field(default_factory=dict)  # when to look at each node, as wall-clock time
    _with_writers: set[str] = field(default_factory=set)  # the nodes where a sole writer has a lease

    def touch(self, node_ids: Iterable[str]) -> None:
        """Makes the next `step` check the leases on these nodes. Call this when a node or a task with a lease has changed."""
        self._due.update(dict.fromkeys(filter(None, node_ids), 0.0))

    def touch_sole_writers(self) -> None:
        """Makes the next step check the leases of sole writers, the only tasks that may write to some shared storage.

        Call this when any service or node has changed, because these leases may no longer be needed."""
        self.touch(self._with_writers)

    def wake_at(self) -> float | None:
        return earliest(self._due.values())

    def step(self, snapshot: Snapshot, now: float, steady: float) -> list[Change]:
        """Revokes, expires or renews the leases on the nodes that are due. The snapshot must have no uncommitted changes.

        `now` is the wall-clock time, `steady` the monotonic time."""
        due = sorted(node_id for node_id, at in self._due.items() if at <= now)
        return [change for node_id in due for change in self._update_leases_on_node(snapshot, node_id, now, steady)]

    def _update_leases_on_node(self, snapshot: Snapshot, node_id: str, now: float, steady: float) -> Iterator[Change]:
        watch, wakes = self._revoked.get(node_id) or StateStopwatch(), []
        leased = (task for task in snapshot.tasks.on_node(node_id) if task.lease and not is_confirmed_stopped(task))
        self._with_writers.discard(node_id)
        for task in sorted(leased, key=lambda task: task.id):
            if task.is_sole_writer:
                self._with_writers.add(node_id)
            waited = watch.elapsed(task.id, task.lease if task.lease == TASK_LEASE_REVOKED else None, steady)
            lease, wake_at = _next_lease_state(snapshot, task, now, waited)
            if lease != task.lease:
                changed = copy_of(task)
                changed.lease, wake_at = lease, now  # the commit may fail
                yield Update(changed)
            wakes.append(wake_at)
        if (at := earliest(wakes)) is None:
            del self._due[node_id]
            self._revoked.pop(node_id, None)
        else:
            self._due[node_id], self._revoked[node_id] = at, watch


def _next_lease_state(
    snapshot: Snapshot, task: Task, now: float, waited: float
) -> tuple[TaskLease.ValueType, float | None]:
    """The next state of a task's lease, and when to decide again. `waited`: the seconds since it was revoked."""
    node = snapshot.nodes.get(task.node_id)
    is_lost = node is None or (
        node.status.state == NODE_STATE_DOWN and not (is_out_of_service(node) and is_wanted(task))
    )
    if task.lease == TASK_LEASE_EXPIRED:
        if is_lost or not is_live(task) or task.status.state == TASK_STATE_RUNNING:
            return TASK_LEASE_EXPIRED, None
        # Its node is back, and it has yet to start. But another task may have taken its turn.
        return (
            (TASK_LEASE_EXPIRED, now + RIVAL_CHECK_INTERVAL)
            if any(mutually_exclusive_tasks(snapshot, task))
            else (TASK_LEASE_RENEWED, None)
        )
    if not is_lost:
        return TASK_LEASE_UNSPECIFIED if _may_drop_storage_lease(snapshot, task) else TASK_LEASE_RENEWED, None
    due = now + TAKEOVER_DELAY - waited
    return (TASK_LEASE_REVOKED, due) if due > now else (TASK_LEASE_EXPIRED, None)


def _may_drop_storage_lease(snapshot: Snapshot, task: Task) -> bool:
    """Whether a running task with a lease for shared storage no longer needs that lease.

    A task that does not run yet keeps its lease, because its node may be waiting for the lease to start it."""
    service = snapshot.services.get(task.service_id)
    if not (task.is_sole_writer and is_live(task) and task.status.state == TASK_STATE_RUNNING):
        return False
    return service is not None and not service.removing and not needs_lease(snapshot, service)
