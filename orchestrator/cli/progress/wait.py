"""Waits until a change of a service has finished, and shows its progress.

The managers report the progress and the outcome. If a manager is lost, the client asks another one. Ctrl-C stops only the
waiting, not the service.
"""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import FrameType
from typing import Any

from swarm.basics.errors import Conflict, DeadlineExceeded, NotFound, SwarmError, Unavailable
from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import Origin, swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
lazy from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.cli.formatting import output
from orchestrator.cli.progress import last_lines
from orchestrator.cli.progress.display import display
from orchestrator.cli.progress.tracker import Tracker
from orchestrator.cli.progress.turns import Turns
from orchestrator.client.caller import Caller
from orchestrator.client.failover import Outage
from orchestrator.wording import words
from orchestrator.wording.objects import task_label

REPORT_TIMEOUT = 5.0  # seconds


@dataclass(frozen=True)
class Timeouts:
    """How many seconds a command waits for the managers."""

    appear: float = 5.0  # until every manager knows a new service
    outage: float = 60.0  # without a response from any manager, before the client stops waiting


class NotConverged(DeadlineExceeded):
    """A service's change failed, or it took longer than the user wants to wait."""


class AwaitsUser(NotConverged):
    """A task waits for a choice of contents, or for a removed node. The change stays, and continues when a user has acted."""

    @classmethod
    def check(cls, progress: control.ServiceProgress) -> None:
        if progress.awaits_user:
            raise cls(f"{progress.awaits_user}\nNothing was undone; the change continues when the task can start.")


class RouteClosed(NotConverged):
    """A first deployment runs, but the port of its route was still closed at the start timeout. The change stays."""

    @classmethod
    def check(cls, progress: control.ServiceProgress, version: int) -> None:
        """Raises this error if a task's route stayed closed.

        Only the tasks of the change with this version count. An earlier task may have opened its port meanwhile."""
        for task in progress.tasks:
            if task.status.cause == types.TASK_CAUSE_ROUTE_CLOSED and task.meta.created_index >= version:
                raise cls(
                    f"{task_label(task)} does not serve its domain at the start timeout: "
                    f"{task.status.route_problem}; correct the route's port, or raise "
                    "x-start-timeout (--start-timeout) if the program starts slowly\nNothing was stopped or rolled back."
                )


class Overtaken(Conflict):
    """Another command has given a setting of the change another value."""


class _TimeIsUp(Exception):
    """The user's waiting time is over. This is not a TimeoutError, because a failed connection raises that too."""


def wait_for_own(
    managers: Caller[ControlStub],
    service: types.Service,
    *,
    quiet: bool,
    timeout: float | None,
    turns: Turns[Any] | None = None,
) -> None:
    """Like `wait`, for the change that this command has just made. Also raises Overtaken.

    The managers learn of a failure, so that `update || rollback` undoes nothing else."""
    try:
        wait(managers, service, quiet=quiet, timeout=timeout, version=service.meta.version, turns=turns)
    except NotConverged, Overtaken:
        if service.edits and not _repeats_finished_update(service):
            request = control.UpdateServiceRequest(reference=service.id, failed_version=service.meta.version)
            with contextlib.suppress(SwarmError):  # the user needs the first error
                managers.call(lambda stub: stub.UpdateService, request, timeout=REPORT_TIMEOUT)
        raise


def _repeats_finished_update(service: types.Service) -> bool:
    """Whether the last change had replaced all tasks before this command. That change is not what has failed."""
    last = service.edits[-1]
    return service.update_status.state == types.UPDATE_STATE_COMPLETED and last.revision_id != last.served_revision_id


def wait(  # noqa: C901
    managers: Caller[ControlStub],
    service: types.Service,
    *,
    quiet: bool = False,
    timeout: float | None = None,
    timeouts: Timeouts | None = None,
    canary: bool = False,
    explains: bool = True,
    known: control.ServiceProgress | None = None,
    version: int = 0,
    release: int = 0,
    turns: Turns[Any] | None = None,
) -> None:
    """Waits until a change of a service has finished. `service` is the service after the change. With `canary`, it
    waits for the tasks of the service's canary. `known`: its outcome, if the caller has that already. `explains`: show
    the last lines of a failed task, or a note on Ctrl-C. `version` and `release` are as in `WatchServiceRequest`.
    It returns early if `turns` postpones the service.

    Raises NotConverged if the change failed, needs a user or leaves a route's port closed, or after `timeout` seconds.
    """
    tracker, name = Tracker(canary=canary), service.spec.name
    shown = display(quiet)
    request = control.WatchServiceRequest(
        reference=service.id,
        before=service.update_status,
        canary=canary,
        version=version,
        revision_id=service.revision_id if version else "",
        release=release,
    )

    def explain() -> None:
        if explains and not quiet and tracker.latest.tasks:
            last_lines.of_failure(managers, name, service.meta.version)

    try:
        with shown, _alarm(timeout):
            watched = _watch(managers, service, request, timeouts or Timeouts(), shown.problem)
            for progress in [known] if known else watched:
                AwaitsUser.check(progress)
                for problem in tracker.feed(progress):
                    shown.problem(problem)
                shown.show(tracker)
                if tracker.has_finished:
                    break
                if turns and turns.postpone(progress):
                    return
    except KeyboardInterrupt:
        if explains:
            output.note(
                f"Stopped waiting; service {name} continues in the background (`swarmctl service ps {name}` shows it)"
            )
        raise
    except _TimeIsUp:
        explain()
        done, desired = tracker.counts
        state = "complete" if is_job(service.spec) else "updated" if _is_update(tracker) else "running"
        problem = tracker.latest.summary.problem or ("" if tracker.waits else tracker.latest.message)
        reason = f" ({problem})" if problem else ""
        raise NotConverged(
            f"service {name} did not converge within {words.duration(timeout or 0)}: "
            f"{done} of {words.plural(desired, 'task')} {state}{reason}{tracker.waits}; it continues in the background"
        ) from None
    if not tracker.has_finished:
        raise NotFound(f"service {name} was removed while it was waited for")
    message = tracker.latest.message or f"service {name} converged"
    if tracker.latest.outcome == control.OUTCOME_PAUSED:
        message += f"; {_after_pause(managers, tracker.latest.summary.service, canary=canary)}"
    if not tracker.latest.converged:
        explain()
        raise NotConverged(message)
    RouteClosed.check(tracker.latest, service.meta.version)
    if not quiet:
        output.line(f"verify: {message[0].upper()}{message[1:]}")
    if canary and not quiet:
        _advise_on_canary(service.spec)


def _advise_on_canary(spec: types.ServiceSpec) -> None:
    if spec.routes:
        output.line("Reach only the canary:  with the header `Swarm-Canary: always`")
        output.line(f"Compare the revisions:  swarmctl service compare {spec.name}")
    output.line(f"Update all tasks:       swarmctl service promote {spec.name}")
    output.line(f"Or end the canary:      swarmctl service rollback {spec.name}")


def check_awaits_no_user(managers: Caller[ControlStub], name: str) -> None:
    """Raises AwaitsUser if the service's rollout cannot continue without a user."""
    request = control.WatchServiceRequest(reference=name)
    with contextlib.suppress(NotFound, Unavailable):
        for progress in managers.stream(lambda stub: stub.WatchService, lambda: request):
            AwaitsUser.check(progress)
            break


def _after_pause(managers: Caller[ControlStub], service: types.Service, *, canary: bool) -> str:
    if canary or not (stack := service.spec.labels.get(STACK_LABEL)):
        advice = f"correct it with `swarmctl service update{' --canary N' if canary else ''}`"
    else:
        advice = f"correct the stack's files and {_origin(managers, stack).deploy()}"
    if canary or service.previous_revision_id:
        advice += f", or return with `{swarmctl('service rollback {}', service.spec.name)}`"
    return advice


def _origin(managers: Caller[ControlStub], stack: str) -> Origin:
    with contextlib.suppress(SwarmError):  # the pause matters more than this error
        spec = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=stack)).source.spec
        return Origin(stack, is_followed=bool(spec.url), is_paused=spec.paused)
    return Origin(stack)


def _is_update(tracker: Tracker) -> bool:
    """Whether only new tasks count, although old ones may serve meanwhile."""
    return tracker.latest.summary.service.update_status.state == types.UPDATE_STATE_UPDATING


def _watch(
    managers: Caller[ControlStub],
    service: types.Service,
    request: control.WatchServiceRequest,
    timeouts: Timeouts,
    warn: Callable[[str], None],
) -> Iterator[control.ServiceProgress]:
    """Yields the service's progress. Retries if a manager does not know a new service yet, or if no manager responds: the
    change continues without this client. Raises Unavailable after a long outage, and Overtaken."""
    started, outage, warned = time.monotonic(), Outage(timeouts.outage), False
    while True:
        try:
            for progress in managers.stream(lambda stub: stub.WatchService, lambda: request):
                outage.recovered()
                warned = False
                if progress.outcome == control.OUTCOME_OVERTAKEN:
                    inspect = swarmctl("service inspect --pretty {}", service.spec.name)
                    raise Overtaken(f"your change was overtaken: {progress.message}; see `{inspect}`")
                yield progress
            return
        except NotFound as error:
            if time.monotonic() - started > timeouts.appear:
                raise NotFound(f"service {service.spec.name} no longer exists") from error
            time.sleep(0.1)
        except Unavailable as error:
            if not warned:
                warn(f"{error}; waiting for one")
                warned = True
            final = Unavailable(f"{error}; service {service.spec.name} is in the swarm and continues in the background")
            time.sleep(outage.retry_delay(final))


@contextlib.contextmanager
def _alarm(seconds: float | None) -> Iterator[None]:
    """Raises _TimeIsUp in the block after `seconds`. A timeout between responses would not work, because the stream may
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
