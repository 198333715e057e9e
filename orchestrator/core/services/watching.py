"""Watches an update for longer if its tasks have neither a port nor a health check. Pure.

A background worker is reported as running at once, although it may still be loading its code. So the update stops no
further old task, and does not complete, until its first new task has run for WATCH_PERIOD. The later tasks get the
usual monitor period, so the watch delays an update only once, however many replicas it has.
"""

from swarm.basics.clock import seconds_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving

WATCH_PERIOD = 30.0  # seconds; on a busy host, a Celery worker with a missing import crashed after 21 s
WHY_WATCHED = f"is watched for {WATCH_PERIOD:g} s, because it has neither a port nor a health check"


def longer_monitoring_ends_at(snapshot: Snapshot, service: types.Service, now: float) -> float | None:
    """The wall-clock time until which an update waits to see whether its first new task crashes, or None."""
    # A new task reports its ports a moment after its start, so those of the old version count too.
    revision_ids = (service.revision_id, service.previous_revision_id)
    if not _may_need_longer_monitoring(service) or any(map(snapshot.tasks.has_task_with_open_port, revision_ids)):
        return None
    began, ends = seconds_of(service.update_status.started_at), []
    for task in snapshot.tasks.of_revision(service.revision_id):
        if seconds_of(task.meta.created_at) < began or task.canary:
            continue
        if task.consecutive_failures:
            return None  # the update has tolerated an exit; a worker that exits regularly would never pass
        if is_serving(task):
            ends.append(seconds_of(task.status.recorded_at) + WATCH_PERIOD)
            if task.status.health or ends[-1] <= now:
                return None
    return min(ends, default=None)


def _may_need_longer_monitoring(service: types.Service) -> bool:
    spec = service.spec
    is_chosen = spec.update.HasField("monitor") or spec.update.failure_action == types.FAILURE_ACTION_CONTINUE
    is_updating = service.update_status.state == types.UPDATE_STATE_UPDATING
    return is_updating and not (spec.docker_defaults or is_chosen or spec.ports or spec.routes)
