"""The lifecycle of one task on its node, as a table: (phase, event) → handler → commands.

The machine does no I/O, reads no clock and never waits. The `worker` passes events to it and carries out its commands,
whose results are new events. The observed state only moves forward. The `Report` command records it first and then
sends it to the managers. The first cause of the task's stop decides its *outcome*: the process exits, a health check
fails, or a stop is requested. Later events cannot change it.

The order of report and cleanup matters. If a task exits by itself, the machine reports first and cleans up afterwards,
so that DNS names and virtual IPs stop pointing to it. If the managers stop a task, the machine cleans up first. So after
SHUTDOWN its container is gone and others can use its addresses.

While no leader is reachable, the node may restart an exited task *in place*, with the same id (see `restarts`). Its exit is
then not reported, and its observed state stays RUNNING.

A (phase, event) pair that is neither in the table nor in `_IGNORED` is a bug, and raises.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from swarm.network.listeners import STARTED_ALTHOUGH
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import ContainerPhase
from agent.tasks.events import (
    Assigned,
    BecameHealthy,
    BecameReady,
    BecameUnhealthy,
    CleanedUp,
    CleanUp,
    Command,
    DesiredChanged,
    Drain,
    Drained,
    Event,
    Exited,
    Forget,
    NeverReady,
    NotReady,
    NotRestarted,
    Phase,
    Prepare,
    Prepared,
    PrepareFailed,
    PrepareProgress,
    Recovered,
    ReleaseRootfs,
    Report,
    Restart,
    Start,
    Started,
    StartFailed,
    Stop,
    Unassigned,
    WatchExit,
    WatchHealth,
    WatchReadiness,
)

# What crun and runc print if the command's file exists, but the program that should run it does not.
_NO_INTERPRETER = re.compile(r"exec container process \(missing dynamic library|^exec /\S+: no such file or directory$")

MAX_ERROR_LENGTH = 1000  # characters; a status is replicated by Raft and shown on one line


def is_stop_desired(desired: types.TaskState.ValueType) -> bool:
    """Whether this desired state means that the task should stop."""
    return desired >= types.TASK_STATE_SHUTDOWN


def is_final(state: types.TaskState.ValueType) -> bool:
    """Whether this observed state means that the task has ended for good: COMPLETE, FAILED, SHUTDOWN and so on."""
    return state >= types.TASK_STATE_COMPLETE


@dataclass(frozen=True)
class _Outcome:
    """The report that says how a task ended, and whether the managers have got it yet."""

    report: Report
    reported: bool = False


class TaskMachine:
    """The state machine of one task. Only `handle` changes it; other code may only read its attributes."""

    def __init__(self) -> None:
        self.phase = Phase.NEW
        self.desired: types.TaskState.ValueType = types.TASK_STATE_UNSPECIFIED
        self.state: types.TaskState.ValueType = types.TASK_STATE_UNSPECIFIED
        self._assigned = True
        self._has_health = self._has_readiness = False
        self._running_message = "running"  # the message of a task that runs; `service ps` shows what else it says
        self._outcome: _Outcome | None = None
        self._restarts = 0

    @property
    def finished(self) -> bool:
        return self.phase in (Phase.DONE, Phase.FORGOTTEN)

    def handle(self, event: Event) -> list[Command]:
        """Returns the commands to run. Raises AssertionError if the event is impossible in the current phase."""
        handler = _TABLE.get((self.phase, type(event)))
        if handler is None:
            if (self.phase, type(event)) in _IGNORED:
                return []
            raise AssertionError(f"bug: a task in the phase {self.phase.value} cannot handle the event {event}")
        commands = handler(self, event)
        for command in commands:
            if isinstance(command, Report):
                assert command.state >= self.state, f"bug: the task's state would go back from {self.state}: {command}"
                self.state = command.state
        self._assert_invariants()
        return commands

    def _assert_invariants(self) -> None:
        if self.phase in (Phase.RESTARTING, Phase.STOPPING, Phase.CLEANING):
            assert self._outcome is not None, f"bug: a task in the phase {self.phase.value} lacks its final report"
        if self.phase is Phase.DONE:
            assert is_final(self.state), "bug: a task is done, but has reported no final state"
        if self.phase is Phase.RUNNING:
            assert self.state == types.TASK_STATE_RUNNING

    # ---------------------------------------------------------------------------------------------------- adoption

    def _on_assigned(self, event: Assigned) -> list[Command]:
        self.desired = event.desired
        if is_stop_desired(event.desired):
            self.phase = Phase.DONE
            return [Report(types.TASK_STATE_SHUTDOWN, "never started", urgent=True)]
        self.phase = Phase.PREPARING
        return [Report(types.TASK_STATE_ACCEPTED), Report(types.TASK_STATE_PREPARING, "preparing"), Prepare()]

    def _on_recovered(self, event: Recovered) -> list[Command]:
        self.desired, self.state, self._has_health = event.desired, event.state, event.has_health
        self._has_readiness = event.has_readiness
        if is_final(event.state):
            self.phase = Phase.DONE
            return []
        # A running container was started, even if a full disk kept that out of the record. For an exited container, only
        # the record shows whether it was started. If it was, resume it like a running one: its exit event comes at
        # once.
        exited = event.found is ContainerPhase.EXITED and event.state >= types.TASK_STATE_STARTING
        if event.found is ContainerPhase.RUNNING or exited:
            return self._resume_running(event)
        return self._resume_unstarted(event)

    def _resume_unstarted(self, event: Recovered) -> list[Command]:
        """Continues a task whose container did not run when this agent process started: starts, prepares or ends it."""
        # The container may exist before its network is ready. Only the record shows that everything was ready.
        if (
            event.found is ContainerPhase.CREATED
            and types.TASK_STATE_READY <= event.state < types.TASK_STATE_RUNNING  # else it was about to restart
            and not is_stop_desired(event.desired)
        ):
            if event.state >= types.TASK_STATE_STARTING:
                return self._start()
            return self._on_prepared(Prepared("", event.has_health, has_readiness=event.has_readiness))
        if event.state >= types.TASK_STATE_STARTING:
            error = "the container was lost while the node daemon was not running; did the host restart?"
            return self._clean_up_then_report(_host_restart_report(error))
        if is_stop_desired(event.desired):
            return self._cancel_before_start()
        self.phase = Phase.PREPARING
        return [Report(max(event.state, types.TASK_STATE_PREPARING), "preparing"), Prepare()]

    def _resume_running(self, event: Recovered) -> list[Command]:
        """Watches the container that an earlier agent process started, and stops it if the managers want that."""
        commands: list[Command]
        if event.state >= types.TASK_STATE_RUNNING and not event.is_probing:
            self.phase = Phase.RUNNING
            commands = [WatchExit()]
            if event.has_health:
                commands.append(WatchHealth(known_healthy=True))
            if event.has_readiness:
                commands.append(WatchReadiness(was_running=True))
        else:
            commands = self._on_started(Started(0))
        if is_stop_desired(event.desired):
            commands += self._on_desired_changed_after_start(DesiredChanged(event.desired))
        return commands

    # ------------------------------------------------------------------------------------------------ preparation

    def _on_prepare_progress(self, event: PrepareProgress) -> list[Command]:
        state = max(self.state, event.state)
        return [Report(state, event.message, _truncate(event.delay), urgent=event.urgent, cause=event.cause)]

    def _on_prepared(self, event: Prepared) -> list[Command]:
        self._has_health, self._has_readiness = event.has_health, event.has_readiness
        self._running_message = "; ".join(("running", *event.notices))
        self.phase = Phase.READY
        waits = self.desired == types.TASK_STATE_READY
        ready = Report(
            types.TASK_STATE_READY,
            "ready",
            image_digest=event.image_digest,
            urgent=waits,
            cause=types.TASK_CAUSE_PREPARED,
        )
        return [ready] if waits else [ready, *self._start()]

    def _on_prepare_or_start_failed(self, event: PrepareFailed | StartFailed) -> list[Command]:
        return self._clean_up_then_report(
            Report(types.TASK_STATE_REJECTED, "rejected", _truncate(event.error), urgent=True, cause=event.cause)
        )

    def _start(self) -> list[Command]:
        self.phase = Phase.STARTING
        return [Report(types.TASK_STATE_STARTING, "starting"), Start()]

    def _on_started(self, event: Started) -> list[Command]:
        if is_stop_desired(self.desired) and self.phase is Phase.STARTING:
            return [WatchExit(), *self._stop_now()]
        if self._has_health or self._has_readiness:
            self.phase = Phase.PROBING
            probing = Report(
                max(self.state, types.TASK_STATE_STARTING),
                "waiting for the health check" if self._has_health else "starting",
                health=types.HEALTH_STATE_STARTING,
                pid=event.pid,
                cause=types.TASK_CAUSE_UNSPECIFIED if self._has_health else types.TASK_CAUSE_JUST_STARTED,
            )
            return [probing, WatchExit(), WatchHealth() if self._has_health else WatchReadiness()]
        self.phase = Phase.RUNNING
        return [Report(types.TASK_STATE_RUNNING, self._running_message, pid=event.pid, urgent=True), WatchExit()]

    # --------------------------------------------------------------------------------------------------- running

    def _on_healthy(self, event: BecameHealthy) -> list[Command]:
        if self._has_readiness:
            return [WatchReadiness()]
        self.phase = Phase.RUNNING
        return [Report(types.TASK_STATE_RUNNING, self._running_message, health=types.HEALTH_STATE_HEALTHY, urgent=True)]

    def _on_ready(self, event: BecameReady) -> list[Command]:
        self.phase = Phase.RUNNING
        health = types.HEALTH_STATE_HEALTHY if self._has_health or event.is_checked else types.HEALTH_STATE_UNSPECIFIED
        message, cause, problem = self._running_message, types.TASK_CAUSE_UNSPECIFIED, ""
        if event.is_opening:
            message, cause = "; ".join(filter(None, (message, event.remark))), types.TASK_CAUSE_OPENING_PORTS
        elif event.is_route_closed:
            cause, problem = types.TASK_CAUSE_ROUTE_CLOSED, event.remark
        elif event.remark:
            message, cause = message + STARTED_ALTHOUGH + event.remark, types.TASK_CAUSE_PORT_CLOSED
        return [
            Report(types.TASK_STATE_RUNNING, message, health=health, urgent=True, cause=cause, route_problem=problem)
        ]

    def _on_not_ready(self, event: NotReady) -> list[Command]:
        is_running = self.phase is Phase.RUNNING
        health = types.HEALTH_STATE_UNHEALTHY if is_running else types.HEALTH_STATE_STARTING
        message = f"not ready: {event.reason}" if is_running else event.reason
        return [Report(self.state, message, event.error, health, urgent=is_running, cause=types.TASK_CAUSE_NOT_READY)]

    def _on_never_ready(self, event: NeverReady) -> list[Command]:
        return self._stop_as_failed(_truncate(event.error))

    def _on_unhealthy(self, event: BecameUnhealthy) -> list[Command]:
        return self._stop_as_failed(_truncate(f"unhealthy: {event.output}" if event.output else "unhealthy"))

    def _stop_as_failed(self, error: str) -> list[Command]:
        self._outcome = _Outcome(
            Report(types.TASK_STATE_FAILED, "failed", error, health=types.HEALTH_STATE_UNHEALTHY, urgent=True)
        )
        # Report that it is unhealthy now, so that the task gets no new connections. The final state follows later.
        withdrawn = Report(
            self.state, "unhealthy, stopping", health=types.HEALTH_STATE_UNHEALTHY, urgent=self.phase is Phase.RUNNING
        )
        self.phase = Phase.STOPPING
        return [withdrawn, Stop()]

    def _on_exited(self, event: Exited) -> list[Command]:
        report = exit_report(event)
        return (
            self._clean_up_then_report(report)
            if event.before_boot
            else self._restart_in_place_or_report_exit(event, report)
        )

    def _clean_up_then_report(self, report: Report) -> list[Command]:
        self._outcome = _Outcome(report)
        self.phase = Phase.CLEANING
        return [CleanUp()]

    def _report_then_clean_up(self, report: Report) -> list[Command]:
        self._outcome = _Outcome(report, reported=True)
        self.phase = Phase.CLEANING
        return [report, CleanUp()]

    # ---------------------------------------------------------------------------------------------------- restarting

    def _restart_in_place_or_report_exit(self, event: Exited, report: Report) -> list[Command]:
        """Tries a restart in place if the exit allows one and the task should still run. Otherwise reports the exit."""
        is_wanted = self.state == types.TASK_STATE_RUNNING and not is_stop_desired(self.desired)
        if not (event.may_restart and is_wanted) or event.by_host or event.before_boot:
            return self._report_then_clean_up(report)
        self.phase, self._outcome = Phase.RESTARTING, _Outcome(report)
        return [Restart(report)]

    def _on_restarted(self, event: Started) -> list[Command]:
        assert self._outcome is not None
        last, self._outcome = self._outcome.report, None
        self._restarts += 1
        times = "once" if self._restarts == 1 else f"{self._restarts} times"
        why = "unhealthy" if last.health == types.HEALTH_STATE_UNHEALTHY else f"exit code {last.exit_code}"
        self._running_message = f"running; restarted {times} while no leader was reachable ({why})"
        return self._on_started(event)

    def _on_not_restarted(self, event: NotRestarted | StartFailed) -> list[Command]:
        assert self._outcome is not None
        return self._report_then_clean_up(self._outcome.report)

    def _on_desired_changed_while_restarting(self, event: DesiredChanged) -> list[Command]:
        assert self._outcome is not None
        self.desired = event.desired
        return self._clean_up_then_report(self._outcome.report) if is_stop_desired(event.desired) else []

    # ------------------------------------------------------------------------------------------------------ stopping

    def _store_desired_state(self, event: DesiredChanged) -> list[Command]:
        """Stores the new desired state, and returns no commands.

        A starting task acts on that state once it has started. In the other phases that use this handler, the task is already
        stopping or has finished."""
        self.desired = event.desired
        return []

    def _on_desired_changed_before_start(self, event: DesiredChanged) -> list[Command]:
        self.desired = event.desired
        if is_stop_desired(event.desired):
            return self._cancel_before_start()
        if self.phase is Phase.READY and event.desired == types.TASK_STATE_RUNNING:
            return self._start()
        return []

    def _on_desired_changed_after_start(self, event: DesiredChanged) -> list[Command]:
        self.desired = event.desired
        if not is_stop_desired(event.desired):
            return []
        if self.phase is Phase.PROBING:  # it never got any connections
            return self._stop_now()
        self.phase = Phase.DRAINING
        return [Drain()]

    def _on_drained_or_unhealthy(self, event: Drained | BecameUnhealthy) -> list[Command]:
        return self._stop_now()

    def _stop_now(self) -> list[Command]:
        self._outcome = _Outcome(Report(types.TASK_STATE_SHUTDOWN, "stopped", urgent=True))
        self.phase = Phase.STOPPING
        return [Stop()]

    def _cancel_before_start(self) -> list[Command]:
        return self._clean_up_then_report(Report(types.TASK_STATE_SHUTDOWN, "stopped before it started", urgent=True))

    def _on_exited_while_stopping(self, event: Exited) -> list[Command]:
        if self._outcome is None:  # the process exited during draining, before the stop signal
            self._stop_now()
        assert self._outcome is not None
        report = self._outcome.report
        last_output = _truncate(event.last_output) if report.error else ""
        final = replace(report, exit_code=event.exit_code, last_output=last_output)
        return (
            self._clean_up_then_report(final)
            if final.state == types.TASK_STATE_SHUTDOWN
            else self._restart_in_place_or_report_exit(event, final)
        )

    def _on_unassigned(self, event: Unassigned) -> list[Command]:
        self._assigned = False
        self.desired = types.TASK_STATE_REMOVE
        match self.phase:
            case Phase.NEW | Phase.DONE:
                self.phase = Phase.FORGOTTEN
                return [Forget()]
            case Phase.PREPARING | Phase.READY:
                return self._cancel_before_start()
            case Phase.PROBING | Phase.RUNNING | Phase.DRAINING:
                return self._stop_now()
            case Phase.RESTARTING:
                return self._on_desired_changed_while_restarting(DesiredChanged(self.desired))
            case _:  # STARTING stops after the start; the other phases are already stopping
                return []

    def _on_cleaned_up(self, event: CleanedUp) -> list[Command]:
        assert self._outcome is not None
        commands: list[Command] = [] if self._outcome.reported else [self._outcome.report]
        commands.append(ReleaseRootfs())
        self.phase = Phase.DONE
        if not self._assigned:
            self.phase = Phase.FORGOTTEN
            commands.append(Forget())
        return commands


def exit_report(event: Exited) -> Report:
    """The final report for a task whose container has exited without a request to stop."""
    if event.before_boot:  # whatever the exit code: a host that shuts down sends SIGTERM to all processes
        return _host_restart_report("the host restarted", event.exit_code)
    if event.exit_code == 0:
        return Report(types.TASK_STATE_COMPLETE, "finished", exit_code=0, urgent=True)
    reason = f"exit code {event.exit_code}"
    if event.out_of_memory or event.reason:
        reason += f" ({event.reason or 'out of memory'})"
    elif _NO_INTERPRETER.search(event.last_output):
        reason += " (the script has Windows line endings, or the image lacks the command's interpreter or loader)"
    if event.last_output:
        reason += f": {event.last_output}"
    return Report(
        types.TASK_STATE_FAILED,
        "failed",
        _truncate(reason),
        exit_code=event.exit_code,
        last_output=_truncate(event.last_output),
        urgent=True,
        out_of_memory=event.out_of_memory,
        cause=types.TASK_CAUSE_HOST_RESTARTED if event.by_host else types.TASK_CAUSE_UNSPECIFIED,
    )


def _host_restart_report(error: str, exit_code: int | None = None) -> Report:
    """The SHUTDOWN report for a task that stopped with its host.

    The task neither failed nor finished. So the managers ignore its restart policy, as they do for a task on a lost node."""
    cause = types.TASK_CAUSE_HOST_RESTARTED
    return Report(types.TASK_STATE_SHUTDOWN, "stopped", error, exit_code=exit_code, urgent=True, cause=cause)


def _truncate(text: str) -> str:
    return text if len(text) <= MAX_ERROR_LENGTH else text[: MAX_ERROR_LENGTH - 1] + "…"


_M = TaskMachine
_TABLE: dict[tuple[Phase, type], Callable[..., list[Command]]] = {
    (Phase.NEW, Assigned): _M._on_assigned,
    (Phase.NEW, Recovered): _M._on_recovered,
    (Phase.PREPARING, PrepareProgress): _M._on_prepare_progress,
    (Phase.PREPARING, Prepared): _M._on_prepared,
    (Phase.PREPARING, PrepareFailed): _M._on_prepare_or_start_failed,
    (Phase.PREPARING, DesiredChanged): _M._on_desired_changed_before_start,
    (Phase.READY, DesiredChanged): _M._on_desired_changed_before_start,
    (Phase.STARTING, DesiredChanged): _M._store_desired_state,
    (Phase.STARTING, Started): _M._on_started,
    (Phase.STARTING, StartFailed): _M._on_prepare_or_start_failed,
    (Phase.PROBING, DesiredChanged): _M._on_desired_changed_after_start,
    (Phase.PROBING, BecameHealthy): _M._on_healthy,
    (Phase.PROBING, BecameUnhealthy): _M._on_unhealthy,
    (Phase.PROBING, BecameReady): _M._on_ready,
    (Phase.PROBING, NotReady): _M._on_not_ready,
    (Phase.PROBING, NeverReady): _M._on_never_ready,
    (Phase.PROBING, Exited): _M._on_exited,
    (Phase.RUNNING, DesiredChanged): _M._on_desired_changed_after_start,
    (Phase.RUNNING, BecameUnhealthy): _M._on_unhealthy,
    (Phase.RUNNING, BecameReady): _M._on_ready,
    (Phase.RUNNING, NotReady): _M._on_not_ready,
    (Phase.RUNNING, Exited): _M._on_exited,
    (Phase.RESTARTING, DesiredChanged): _M._on_desired_changed_while_restarting,
    (Phase.RESTARTING, Started): _M._on_restarted,
    (Phase.RESTARTING, StartFailed): _M._on_not_restarted,
    (Phase.RESTARTING, NotRestarted): _M._on_not_restarted,
    (Phase.DRAINING, DesiredChanged): _M._store_desired_state,
    (Phase.DRAINING, Drained): _M._on_drained_or_unhealthy,
    (Phase.DRAINING, BecameUnhealthy): _M._on_drained_or_unhealthy,
    (Phase.DRAINING, Exited): _M._on_exited_while_stopping,
    (Phase.STOPPING, DesiredChanged): _M._store_desired_state,
    (Phase.STOPPING, Exited): _M._on_exited_while_stopping,
    (Phase.CLEANING, DesiredChanged): _M._store_desired_state,
    (Phase.CLEANING, CleanedUp): _M._on_cleaned_up,
    (Phase.DONE, DesiredChanged): _M._store_desired_state,
    **{(phase, Unassigned): _M._on_unassigned for phase in Phase},
}

# Late results of work that no longer matters.
_IGNORED: frozenset[tuple[Phase, type]] = frozenset(
    {
        (Phase.RUNNING, BecameHealthy),
        (Phase.DRAINING, BecameHealthy),
        (Phase.STOPPING, BecameHealthy),
        (Phase.STOPPING, BecameUnhealthy),
        (Phase.STOPPING, Drained),
        *(
            (Phase.RESTARTING, kind)
            for kind in (Exited, BecameHealthy, BecameUnhealthy, BecameReady, NotReady, NeverReady)
        ),
        *(
            (phase, kind)
            for phase in (Phase.CLEANING, Phase.DONE, Phase.FORGOTTEN)
            for kind in (
                PrepareProgress,
                Prepared,
                PrepareFailed,
                Started,
                StartFailed,
                Exited,
                NotRestarted,
                BecameHealthy,
                BecameUnhealthy,
                Drained,
            )
        ),
        *(
            (phase, kind)
            for phase in (Phase.DRAINING, Phase.STOPPING, Phase.CLEANING, Phase.DONE, Phase.FORGOTTEN)
            for kind in (BecameReady, NotReady, NeverReady)
        ),
        (Phase.FORGOTTEN, DesiredChanged),
    }
)
