"""Turns the error of a worker's background job into an event for the task's state machine.

The class of the error determines the cause in the task's status.
"""

import logging
from collections.abc import Awaitable, Callable

from swarm.basics.errors import CommandNotExecutable, CommandNotFound, InternalError, SwarmError
from swarm.v1 import types_pb2 as types

from agent.host.disk import disk_error
from agent.images.messages import ImageNotFound, RegistryDenied
from agent.images.peers.acquisition import Undelivered
from agent.runtime.interface import ContainerEnded
from agent.session.mirror import NotOnNode
from agent.tasks import events
from agent.tasks.pre_start import StepFailed
from agent.volumes.leases import NoLease

log = logging.getLogger(__name__)

_CAUSES = {
    CommandNotExecutable: types.TASK_CAUSE_COMMAND_NOT_EXECUTABLE,
    CommandNotFound: types.TASK_CAUSE_COMMAND_NOT_FOUND,
    ContainerEnded: types.TASK_CAUSE_HOST_RESTARTED,
    ImageNotFound: types.TASK_CAUSE_IMAGE_NOT_FOUND,
    NoLease: types.TASK_CAUSE_HOST_RESTARTED,
    NotOnNode: types.TASK_CAUSE_HOST_RESTARTED,
    RegistryDenied: types.TASK_CAUSE_IMAGE_DENIED,
    StepFailed: types.TASK_CAUSE_STEP_FAILED,
    Undelivered: types.TASK_CAUSE_IMAGE_UNDELIVERED,
}


async def run_job_and_report_failure(
    task_id: str, job: Callable[[], Awaitable[None]], fail: Callable[[SwarmError], None]
) -> None:
    """Runs a background job of a task's worker, and passes its error to `fail`.

    An unexpected exception fails only this task, and its traceback is logged."""
    try:
        await job()
    except SwarmError as error:
        fail(error)
    except Exception as error:
        log.exception(
            "task %s: an unexpected error occurred while this node managed the task; this may be a bug", task_id
        )
        sentence = (
            f"the node daemon failed unexpectedly ({type(error).__name__}: {error}); "
            "see its log on the task's node (`journalctl -u swarmd`)"
        )
        fail(disk_error(error, "this node", InternalError(sentence)))


def _cause_of_error(error: SwarmError) -> types.TaskCause.ValueType:
    return next((cause for kind, cause in _CAUSES.items() if isinstance(error, kind)), types.TASK_CAUSE_UNSPECIFIED)


def prepare_failed_event(error: SwarmError) -> events.Event:
    return events.PrepareFailed(str(error), _cause_of_error(error))


def start_failed_event(error: SwarmError) -> events.Event:
    return events.StartFailed(str(error), _cause_of_error(error))


def unhealthy_event(error: SwarmError) -> events.Event:
    return events.BecameUnhealthy(str(error))


def lost_container_event(error: SwarmError) -> events.Event:
    """The event to post when the worker fails to stop the container, or to wait for its exit.

    The event says that the container has exited. If the container still runs, the task's clean-up kills it."""
    return events.Exited(-1, str(error), by_host=True)
