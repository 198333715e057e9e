"""Copies a team's changed limits, such as its egress rules, to its tasks, so that they apply without a restart."""

from collections.abc import Iterator

from swarm.v1.types_pb2 import TASK_STATE_NEW, Egress, TaskLimits

from orchestrator.core.queries.team_rules import limits_with_node_isolation, set_limits, team_and_clone_limits_for
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import is_ended


def update_team_limits(snapshot: Snapshot) -> Iterator[Change]:
    """Yields an update for each task whose team's limits have changed.

    New tasks are left out, because the allocator and the scheduler set their limits."""
    for service in snapshot.services:
        of_service = team_and_clone_limits_for(snapshot, service.spec.name)
        for task in snapshot.tasks.of_service(service.id):
            limits = _limits_to_store(task.team_limits, limits_with_node_isolation(snapshot, task.node_id, of_service))
            if task.team_limits != limits and task.status.state > TASK_STATE_NEW and not is_ended(task):
                renewed = copy_of(task)
                set_limits(renewed, limits)
                yield Update(renewed)


def _limits_to_store(old: TaskLimits, new: TaskLimits) -> TaskLimits:
    """The team limits to store in a task that has `old`, if its team now has `new`.

    If the team no longer has egress rules, the task gets an empty set of rules. Without that field, its node would keep
    the last rules until the task has stopped."""
    if new.HasField("egress") or not old.HasField("egress"):
        return new
    lifted = TaskLimits(egress=Egress())
    lifted.MergeFrom(new)
    return lifted
