"""What the agents of a world report. The world says what has happened, and the agent's own functions decide the rest.

These functions are under test, so no check may rely on their answers.
"""

from enum import Enum, auto
from math import inf

from swarm.rules.routing import route_ports
from swarm.v1 import types_pb2 as types

from agent.runtime.observation import KILLED
from agent.tasks.closed_ports import ExpectedPorts
from agent.tasks.data import decide_data_outcome, has_ended_early
from agent.tasks.events import Exited, Report
from agent.tasks.machine import exit_report
from agent.tasks.ports import AwaitedPorts
from agent.tasks.readiness import is_database_without_start_timeout, is_start_timeout_over, task_start_timeout

COMPLETED = exit_report(Exited(0))
CRASHED = exit_report(Exited(1))
HOST_RESTARTED = exit_report(Exited(-1, before_boot=True))
LEASE_EXPIRED = exit_report(Exited(KILLED, reason="its lease expired", by_host=True))
STOPPED = Report(types.TASK_STATE_SHUTDOWN)  # at the managers' request


def rejected(error: str) -> Report:
    return Report(types.TASK_STATE_REJECTED, error=error)


def compares_files(final: types.TaskStatus) -> bool:
    """Whether the agent compares the files of a task that has ended. A restart of the host loses the fingerprints."""
    has_restarted = (final.state, final.cause) == (HOST_RESTARTED.state, HOST_RESTARTED.cause)
    return not has_restarted and has_ended_early(final)


def reported_outcome(
    task: types.Task, final: types.TaskStatus, *, has_changed: bool, is_undoable: bool = False
) -> types.DataOutcome.ValueType:
    """What the agent reports about the data of a new version that has started and ended."""
    if not compares_files(final):
        return types.DATA_OUTCOME_CHANGED
    return decide_data_outcome(task, final, may_differ=has_changed, is_undoable=is_undoable)


class PortWait(Enum):
    """What an agent does with a task that has opened no port."""

    RUNS = auto()
    WAITS = auto()
    FAILS = auto()


NEVER_READY = Report(types.TASK_STATE_FAILED, error="its port is closed")


def port_wait(task: types.Task, spec: types.ServiceSpec, age: float, since_write: float = inf) -> PortWait:
    """`age` is the seconds since the task's start, and `since_write` the seconds since its last write of data."""
    awaited = AwaitedPorts.of(task, spec, ExpectedPorts("", frozenset(route_ports(spec)), frozenset()))
    is_over = is_start_timeout_over(task_start_timeout(task, spec), age, since_write)
    is_late = is_over and not is_database_without_start_timeout(task, spec)
    if not awaited or awaited.may_run_despite_closed_port([], age, is_late=is_late):
        return PortWait.RUNS
    return PortWait.FAILS if is_late else PortWait.WAITS
