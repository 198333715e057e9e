"""Decides which tasks may use the memory that a host reserves for itself. Pure.

The scheduler normally gives this memory, the *reserve*, to no task. But a node's tasks may have been given it already, if the
reserve was set or raised after they started. Their replacements must still fit, or a database would never start again after a
crash. So a task may use the reserve on the node of the task that it replaces, if it reserves no more memory than that task.
The task of a rollback may do so even if it reserves more, because the failed update may have lowered the reservation.
"""

from dataclasses import replace

from swarm.v1.types_pb2 import Resources, Task

from orchestrator.core.queries.claims import last_placed_task
from orchestrator.core.queries.pods import revision_with_listed_sidecars
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.store import Snapshot


def node_with_usable_reserve(snapshot: Snapshot, task: Task, wanted: Resources) -> str:
    """The id of the node on which an unplaced task may use the memory that the host reserves for itself. Empty if
    none."""
    placed = last_placed_task(snapshot, task)
    if placed is None or (last := revision_with_listed_sidecars(snapshot, placed)) is None:
        return ""
    is_rollback = snapshot.revisions[task.revision_id].number < last.number
    return placed.node_id if is_rollback or wanted.memory_bytes <= last.spec.task.reservations.memory_bytes else ""


def tally_with_host_reserve_free(found: NodeTally) -> NodeTally:
    """A read-only copy of the node's counts, in which the memory that the host reserves for itself is free too."""
    return replace(found, memory_bytes=found.memory_bytes + found.node.description.memory_reserve_bytes)
