"""Which revision of a service has served, so that a rollback may return to it. Pure.

The answer comes from the update status and the tasks, at the moment when another revision replaces the current one.
"""

from __future__ import annotations

from collections.abc import Sequence

from swarm.clock import seconds_of
from swarm.specs.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.services.restarts import exited_by_itself, running_seconds
from orchestrator.services.revisions import KEPT_REVISIONS
from orchestrator.services.update_defaults import monitor_period
from orchestrator.store import Snapshot, features
from orchestrator.store.states import has_run


def last_served(snapshot: Snapshot, service: types.Service) -> str:
    """The id of the current revision if it has served, else of the previous one. Empty if there is none."""
    return service.revision_id if _has_served(snapshot, service) else service.previous_revision_id


def with_served(snapshot: Snapshot, service: types.Service, revision_id: str) -> Sequence[int]:
    """`Service.served_revisions` with one more. The list begins when no older leader can leave gaps in it."""
    revision = snapshot.revisions.get(revision_id)
    if revision is None or features.level_of(snapshot.cluster) < features.RELEASES:
        return service.served_revisions
    return sorted({*service.served_revisions, revision.number})[-KEPT_REVISIONS:]


def outcomes(snapshot: Snapshot, service: types.Service) -> dict[str, bool]:
    """Whether each revision has served, by its id. Leaves out the canary, and those from before the first known one."""
    has_begun = any(map(has_run, snapshot.tasks.of_service(service.id)))
    served = with_served(snapshot, service, last_served(snapshot, service) if has_begun else "")
    return {
        revision.id: revision.number in served
        for revision in snapshot.revisions.of_service(service.id)
        if served and revision.number >= served[0] and revision.id != service.canary.revision_id
    }


def _has_served(snapshot: Snapshot, service: types.Service) -> bool:
    status, tasks = service.update_status, list(snapshot.tasks.of_service(service.id))
    if status.state in (types.UPDATE_STATE_ROLLBACK_STARTED, types.UPDATE_STATE_ROLLBACK_COMPLETED):
        return True
    ignores_failures = service.spec.update.failure_action == types.FAILURE_ACTION_CONTINUE
    if status.state == types.UPDATE_STATE_COMPLETED and not ignores_failures:
        return True
    own = [task for task in tasks if task.revision_id == service.revision_id]
    if status.state in (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_PAUSED):
        # If only ports changed, the revision had tasks before the update.
        began = seconds_of(status.started_at)
        own = [task for task in own if seconds_of(task.meta.created_at) < began and not task.HasField("verdict")]
    if any(_has_worked(service, task) for task in own):
        return True
    if tasks and service.previous_revision_id:
        return False
    # Nothing better is known, so it counts unless it was held back or has failed.
    return not service.waiting and not any(map(exited_by_itself, own))


def _has_worked(service: types.Service, task: types.Task) -> bool:
    if is_job(service.spec):
        return task.status.state == types.TASK_STATE_COMPLETE
    if exited_by_itself(task):
        return running_seconds(task) > monitor_period(service.spec.update)
    has_started = task.status.state == types.TASK_STATE_RUNNING or task.status.HasField("running_since")
    return has_started and not task.canary
