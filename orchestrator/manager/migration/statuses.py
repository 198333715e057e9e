"""Adds causes to the statuses that have only a sentence. Pure.

Tasks, nodes and updates have causes from feature level 7, and the problems of hosts from level 10. The sentences here are
stored formats, so they never change.
"""

from collections.abc import Iterator
from copy import deepcopy

from swarm.rules.old_causes import add_task_cause
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.update_status import is_paused, is_rollback
from orchestrator.core.store import Change, Snapshot, Update, copy_of

_NODE_CAUSES = {
    "the node left the swarm": types.NODE_CAUSE_LEFT,
    "its host was shut down": types.NODE_CAUSE_SHUT_DOWN,
}


def migrate_statuses(snapshot: Snapshot) -> list[Change]:
    return [*_tasks(snapshot), *_nodes(snapshot), *_updates(snapshot)]


def _tasks(snapshot: Snapshot) -> Iterator[Change]:
    for task in snapshot.tasks:
        if not task.status.cause:
            add_task_cause(status := deepcopy(task.status))
            if status.cause:
                changed = copy_of(task)
                changed.status.cause = status.cause
                yield Update(changed)


def _nodes(snapshot: Snapshot) -> Iterator[Change]:
    for node in snapshot.nodes:
        changed = copy_of(node)
        if not node.status.cause and node.status.message in _NODE_CAUSES:
            changed.status.cause = _NODE_CAUSES[node.status.message]
        for problem in changed.description.problems:
            if not problem.cause and problem.problem.startswith("cannot run its proxy"):
                problem.cause = types.HostProblem.CAUSE_NO_PROXY
        if changed != node:
            yield Update(changed)


def _updates(snapshot: Snapshot) -> Iterator[Change]:
    for service in snapshot.services:
        if not service.update_status.cause and (is_rollback(service) or is_paused(service)):
            changed = copy_of(service)
            changed.update_status.cause = _update_cause(service)
            changed.update_status.reason = service.update_status.message.partition(": ")[2]
            yield Update(changed)


def _update_cause(service: types.Service) -> types.UpdateCause.ValueType:
    message = service.update_status.message
    if not is_rollback(service):
        return types.UPDATE_CAUSE_FAILURE
    if service.previous_revision_id or message.partition(":")[0].endswith(" on request"):
        return types.UPDATE_CAUSE_REQUEST
    return types.UPDATE_CAUSE_STACK if message.endswith(" of its stack") else types.UPDATE_CAUSE_FAILURE
