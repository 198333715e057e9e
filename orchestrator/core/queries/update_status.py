"""Writes and reads the status of a service's update.

    from              to                  written by
    any               none                a new revision (`services.changes`)
    completed         none                an update through Docker's API
    none, completed   UPDATING            the controllers, if a task has an old spec
    UPDATING          COMPLETED           the controllers
    UPDATING          PAUSED              the controllers, after a failure
    UPDATING          ROLLBACK_STARTED    the controllers, after a failure
    UPDATING          UPDATING            the controllers, after a failure, to try only the later of several changes
    UPDATING          UPDATING            `swarm resume`, so that the failures of an isolated swarm do not count
    any               ROLLBACK_STARTED    a user, or the rollback of its stack
    any               UPDATING            the same, if the rollback keeps an unfinished change (`services.undoing`)
    ROLLBACK_STARTED  ROLLBACK_COMPLETED  the controllers
    ROLLBACK_STARTED  ROLLBACK_PAUSED     the controllers, after a failure
    ROLLBACK_PAUSED   ROLLBACK_STARTED    the controllers, if all tasks have its spec and work, for example after a restore

Decisions read the state and the cause. The message is for users.
"""

from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

IN_PROGRESS = (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_ROLLBACK_STARTED)
_WORDS = {
    types.UPDATE_STATE_UPDATING: "update in progress",
    types.UPDATE_STATE_PAUSED: "update paused",
    types.UPDATE_STATE_COMPLETED: "update completed",
    types.UPDATE_STATE_ROLLBACK_STARTED: "rolling back",
    types.UPDATE_STATE_ROLLBACK_PAUSED: "rollback paused",
    types.UPDATE_STATE_ROLLBACK_COMPLETED: "rolled back",
}


def set_update_status(
    service: types.Service,
    state: types.UpdateState.ValueType,
    now: float,
    *,
    cause: types.UpdateCause.ValueType = types.UPDATE_CAUSE_UNSPECIFIED,
    reason: str = "",
) -> None:
    """Sets the update status of `service`, which must be a copy."""
    status = service.update_status
    if status.state or state != types.UPDATE_STATE_UPDATING:  # an update that had to wait already watches its site
        service.ClearField("site_watch")
    if state in IN_PROGRESS:
        status.started_at.CopyFrom(timestamp(now))
        status.hurries = False
        status.ClearField("alert_watch")
        status.ClearField("completed_at")
    else:
        status.completed_at.CopyFrom(timestamp(now))
    ending = f": {reason}" if reason else " on request" if cause == types.UPDATE_CAUSE_REQUEST else ""
    status.state, status.message = state, _WORDS[state] + ending
    status.cause, status.reason = cause, reason


def mark_rollback_completed(service: types.Service, now: float) -> None:
    """Marks the rollback of `service`, which must be a copy, as completed. The status still says why the update failed."""
    state = types.UPDATE_STATE_ROLLBACK_COMPLETED
    set_update_status(service, state, now, cause=service.update_status.cause, reason=service.update_status.reason)


def mark_update_completed(service: types.Service, now: float) -> None:
    """Marks the update or rollback of `service`, which must be a copy, as completed."""
    if service.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED:
        mark_rollback_completed(service, now)
    else:
        set_update_status(service, types.UPDATE_STATE_COMPLETED, now)


def is_paused(service: types.Service) -> bool:
    """Whether the service's update or rollback is paused."""
    return service.update_status.state in (types.UPDATE_STATE_PAUSED, types.UPDATE_STATE_ROLLBACK_PAUSED)


def is_rollback(service: types.Service) -> bool:
    """Whether the last change is a rollback, finished or not."""
    return service.update_status.state >= types.UPDATE_STATE_ROLLBACK_STARTED


def is_automatic_rollback(service: types.Service) -> bool:
    """Whether a failed update is being rolled back automatically, or was."""
    return is_rollback(service) and service.update_status.cause != types.UPDATE_CAUSE_REQUEST


def has_completed_automatic_rollback(service: types.Service) -> bool:
    """Whether a failed update was rolled back automatically."""
    return service.update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED and is_automatic_rollback(service)
