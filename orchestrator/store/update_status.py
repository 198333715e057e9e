"""The status of a service's update."""

from __future__ import annotations

from swarm.v1.types_pb2 import (
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_ROLLBACK_PAUSED,
    UPDATE_STATE_ROLLBACK_STARTED,
    Service,
)

ON_REQUEST = " on request"  # ends the message of a rollback that a user began
OF_ITS_STACK = " of its stack"  # ends the message of a rollback whose cause another service reports


def is_paused(service: Service) -> bool:
    """Whether the service's update or rollback is paused."""
    return service.update_status.state in (UPDATE_STATE_PAUSED, UPDATE_STATE_ROLLBACK_PAUSED)


def is_automatic_rollback(service: Service) -> bool:
    """Whether a failed update is being rolled back automatically, or was."""
    status = service.update_status
    states = (UPDATE_STATE_ROLLBACK_STARTED, UPDATE_STATE_ROLLBACK_PAUSED, UPDATE_STATE_ROLLBACK_COMPLETED)
    is_requested = bool(service.previous_revision_id) or status.message.partition(":")[0].endswith(ON_REQUEST)
    return status.state in states and not is_requested


def was_rolled_back(service: Service) -> bool:
    """Whether a failed update was rolled back automatically."""
    return service.update_status.state == UPDATE_STATE_ROLLBACK_COMPLETED and is_automatic_rollback(service)
