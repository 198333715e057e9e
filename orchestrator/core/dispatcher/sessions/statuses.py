"""Queues the task statuses that agents report until they are committed.

Only the newest status of a task matters, so `StatusQueue` keeps one status for each pair of task and reporting node. The node
is part of the key so that a false report from another node cannot displace the real status.

For each reporter, the queue also keeps the sequence number to acknowledge after the commit. A reporter is a session or, on the
leader, a follower's relay. The queue survives a change of leadership: statuses that were taken but not committed return to it.
This module does no I/O.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice

from swarm.basics.errors import ResourceExhausted
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.sessions.reports import shorten_and_check_status
from orchestrator.core.store import SetTaskStatus, Snapshot, states

MAXIMUM_PENDING = 100_000  # tasks with a waiting status: about 30 MB
MAXIMUM_BATCH = 4_000  # statuses in one batch: about 1 MB
MAXIMUM_BATCH_BYTES = 2 << 20  # limit for unusually long statuses; a message holds 4 MiB
_AGENT_STATES = frozenset(  # managers write the other states; unknown numbers are ignored
    state for state in types.TaskState.values() if types.TASK_STATE_ACCEPTED <= state <= types.TASK_STATE_REJECTED
)

type Statuses = dict[tuple[str, str], types.TaskStatus]  # by the ids of the task and of the reporting node


@dataclass
class StatusBatch:
    """Statuses that are committed together, and the sequence number to acknowledge to each reporter."""

    number: int
    statuses: Statuses = field(default_factory=dict)
    sequences: dict[str, int] = field(default_factory=dict)

    def by_node(self) -> list[dispatcher.NodeStatuses]:
        """The statuses grouped by node, as the relay sends them."""
        nodes: dict[str, dispatcher.NodeStatuses] = {}
        for (task_id, node_id), status in self.statuses.items():
            part = nodes.setdefault(node_id, dispatcher.NodeStatuses(node_id=node_id))
            part.updates.add(task_id=task_id, status=status)
        return list(nodes.values())


@dataclass
class StatusQueue:
    capacity: int = MAXIMUM_PENDING
    _pending: Statuses = field(default_factory=dict)
    _sequences: dict[str, int] = field(default_factory=dict)
    _numbers: int = 0

    def __len__(self) -> int:
        return len(self._pending)

    def __bool__(self) -> bool:
        return bool(self._pending or self._sequences)

    def add_report(
        self, reporter: str, sequence: int, node_id: str, updates: Iterable[dispatcher.TaskStatusUpdate]
    ) -> None:
        """Adds a report to the queue.

        Raises ResourceExhausted if the queue is full; the reporter then repeats the report later. Raises
        InvalidArgument if a status is too large.
        """
        if len(self._pending) >= self.capacity:
            raise ResourceExhausted(
                f"{len(self._pending)} task statuses are still waiting to be committed on this manager; try again later"
            )
        for update in updates:
            self._queue_status_unless_outdated(update.task_id, node_id, shorten_and_check_status(update.status))
        self._sequences[reporter] = max(sequence, self._sequences.get(reporter, 0))

    def _queue_status_unless_outdated(self, task_id: str, node_id: str, status: types.TaskStatus) -> None:
        known = self._pending.get((task_id, node_id))
        if known is None or known.state <= status.state:
            self._pending[task_id, node_id] = status

    def take_batch(self) -> StatusBatch:
        """Removes and returns the next batch of statuses.

        Only a batch that empties the queue has sequence numbers to acknowledge, because a report may be split over batches.
        """
        self._numbers += 1
        fitting = self._next_batch_size()
        if fitting == len(self._pending):
            batch = StatusBatch(self._numbers, self._pending, self._sequences)
            self._pending, self._sequences = {}, {}
            return batch
        chosen = list(islice(self._pending, fitting))
        return StatusBatch(self._numbers, {key: self._pending.pop(key) for key in chosen})

    def _next_batch_size(self) -> int:
        """How many of the oldest statuses fit into a batch. At least one."""
        size = number = 0
        for status in islice(self._pending.values(), MAXIMUM_BATCH):
            size += status.ByteSize()
            if number and size > MAXIMUM_BATCH_BYTES:
                break
            number += 1
        return number

    def requeue(self, batch: StatusBatch) -> None:
        """Puts a batch that was not committed back into the queue. It does not replace newer statuses of the same tasks."""
        newer, self._pending = self._pending, batch.statuses
        for (task_id, node_id), status in newer.items():
            self._queue_status_unless_outdated(task_id, node_id, status)
        for reporter, sequence in batch.sequences.items():
            self._sequences[reporter] = max(sequence, self._sequences.get(reporter, 0))

    def forget_reporter(self, reporter: str) -> None:
        """Forgets the pending acknowledgement for a session that disconnected. Its statuses stay in the queue."""
        self._sequences.pop(reporter, None)


def status_changes(snapshot: Snapshot, batch: StatusBatch) -> list[SetTaskStatus]:
    """The changes that a batch makes to the store.

    A node may only report on its own tasks, and a task's state only moves forward.
    """
    changes = []
    for (task_id, node_id), status in batch.statuses.items():
        task = snapshot.tasks.get(task_id)
        if task is None or task.node_id != node_id or status.state not in _AGENT_STATES:
            continue
        if task.status.state == types.TASK_STATE_ORPHANED:
            is_new = not task.status.stopped  # its node came back and reports how the task exited
        else:
            is_new = (
                status.state >= task.status.state and not states.is_ended(task) and _status_differs(task.status, status)
            )
        if is_new:
            changes.append(SetTaskStatus(task_id, status))
    return changes


def _status_differs(stored: types.TaskStatus, reported: types.TaskStatus) -> bool:
    """Whether the reported status differs from the stored one, ignoring the fields that the store adds."""
    if stored.state != reported.state:
        return True
    bare = types.TaskStatus()
    bare.CopyFrom(stored)
    bare.ClearField("recorded_at")
    bare.ClearField("stopped")
    return bare != reported
