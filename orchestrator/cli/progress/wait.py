"""Waits until a change of a service has ended, and shows its progress.

The managers report the progress and the outcome. If a manager is lost, the client asks another one. Ctrl-C stops only the
waiting, not the service.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING

from swarm.errors import DeadlineExceeded, NotFound, Unavailable
from swarm.specs.modes import is_job
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output, words
from orchestrator.cli.invocation import PAGE_SIZE, pages
from orchestrator.cli.progress.display import display
from orchestrator.cli.progress.level1_managers import with_outcome
from orchestrator.cli.progress.tracker import Tracker
from orchestrator.client.caller import Caller

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

APPEAR_TIMEOUT = 5.0  # seconds until every manager knows a new service
AWAY_TIMEOUT = 60.0  # seconds without an answer from any manager before the client stops waiting
AWAY_PAUSE = 0.5


class NotConverged(DeadlineExceeded):
    """A service's change failed, or it took longer than the user wants to wait."""


class _TimeIsUp(Exception):
    """The user's waiting time is over. This is not a TimeoutError, because a failed connection raises that too."""


def wait(
    managers: Caller[ControlStub], service: types.Service, *, quiet: bool = False, timeout: float | None = None
) -> None:
    """Waits until a change of a service has ended. `service` is the service after the change.

    Raises NotConverged if the change failed, or after `timeout` seconds. Returns with a note on Ctrl-C.
    """
    tracker, name = Tracker(), service.spec.name
    shown = display(quiet)
    started = time.monotonic()
    try:
        with shown, _alarm(timeout):
            for progress in _answers(managers, service, started, shown.problem):
                for problem in tracker.feed(with_outcome(progress, service, lambda: _tasks(managers, service))):
                    shown.problem(problem)
                shown.show(tracker)
                if tracker.has_ended:
                    break
    except KeyboardInterrupt:
        output.note(
            f"Stopped waiting; service {name} goes on in the background (`swarmctl service ps {name}` shows it)"
        )
        raise
    except _TimeIsUp:
        done, desired = tracker.counts
        state = "complete" if is_job(service.spec) else "updated" if _is_update(tracker) else "running"
        problem = tracker.latest.summary.problem or ("" if tracker.waits else tracker.latest.message)
        reason = f" ({problem})" if problem else ""
        raise NotConverged(
            f"service {name} did not converge within {words.duration(timeout or 0)}: "
            f"{done} of {words.plural(desired, 'task')} {state}{reason}{tracker.waits}; it goes on in the background"
        ) from None
    if not tracker.has_ended:
        raise NotFound(f"service {name} was removed while it was waited for")
    message = tracker.latest.message or f"service {name} converged"
    if tracker.latest.outcome == control.OUTCOME_PAUSED:
        message += f"; correct it with `swarmctl service update`, or return with `swarmctl service rollback {name}`"
    if not tracker.latest.converged:
        raise NotConverged(message)
    if not quiet:
        output.line(f"verify: {message[0].upper()}{message[1:]}")


def _is_update(tracker: Tracker) -> bool:
    """Whether only new tasks count, although old ones may serve meanwhile."""
    return tracker.latest.summary.service.update_status.state == types.UPDATE_STATE_UPDATING


def _tasks(managers: Caller[ControlStub], service: types.Service) -> Iterator[types.Task]:
    """All tasks of the service that the managers remember."""
    wanted = [control.Filter(key="service", value=service.id)]
    for page in pages(
        lambda token: managers.call(
            lambda stub: stub.ListTasks,
            control.ListTasksRequest(filters=wanted, page_size=PAGE_SIZE, page_token=token),
        )
    ):
        yield from page.tasks


def _give_up_in_time(error: Unavailable, service: types.Service, since: float) -> None:
    """Waits briefly. Raises the error if no manager has answered for AWAY_TIMEOUT."""
    if time.monotonic() - since > AWAY_TIMEOUT:
        raise Unavailable(
            f"{error}; service {service.spec.name} is in the swarm and goes on in the background"
        ) from error
    threading.Event().wait(AWAY_PAUSE)


def _answers(
    managers: Caller[ControlStub], service: types.Service, started: float, tell: Callable[[str], None]
) -> Iterator[control.ServiceProgress]:
    """Yields the answers of the stream. Asks again if a manager does not know a new service yet, or if no manager
    answers: the change continues without this client. Raises Unavailable if no manager answers for AWAY_TIMEOUT."""
    watch = control.WatchServiceRequest(reference=service.id, before=service.update_status)
    away_since = 0.0
    while True:
        try:
            for progress in managers.stream(lambda stub: stub.WatchService, lambda: watch):
                away_since = 0.0
                yield progress
            return
        except NotFound as error:
            if time.monotonic() - started > APPEAR_TIMEOUT:
                raise NotFound(f"service {service.spec.name} is not there any more") from error
            threading.Event().wait(0.1)
        except Unavailable as error:
            if not away_since:
                away_since = time.monotonic()
                tell(f"{error}; waiting for one")
            _give_up_in_time(error, service, away_since)


@contextlib.contextmanager
def _alarm(seconds: float | None) -> Iterator[None]:
    """Raises _TimeIsUp in the block after `seconds`. A timeout between answers would not work, because the stream may
    be silent."""

    def ring(_: int, __: FrameType | None) -> None:
        raise _TimeIsUp

    if seconds is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    before = signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, max(0.001, seconds), 1.0)  # again, because a destructor swallows exceptions
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
