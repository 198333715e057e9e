"""The events and commands of a task's state machine (`machine`). They connect it with the code that does the work
(`worker`).

Events are facts that the worker observed; commands are work for it to do. Both are plain immutable data, so replaying
the events of a task reproduces its history exactly.
"""

import enum
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from swarm.v1 import types_pb2 as types

from agent.runtime.interface import ContainerPhase


class Phase(enum.Enum):
    """The progress of a task on this node. It is finer than the observed state that managers see."""

    NEW = "new"  # known, but nothing done yet
    PREPARING = "preparing"
    READY = "ready"  # the container exists, but should not start yet
    STARTING = "starting"  # the start has begun
    PROBING = "probing"  # the container runs; waiting until it is healthy and ready
    RUNNING = "running"
    RESTARTING = "restarting"  # it has exited, and starts again unless a leader is reachable
    DRAINING = "draining"  # removed from DNS names and virtual IPs; open connections may finish
    STOPPING = "stopping"  # the stop signal was sent
    CLEANING = "cleaning"  # removing the container and its network
    DONE = "done"  # finished; only its last status is kept
    FORGOTTEN = "forgotten"  # nothing is left of the task


# ----------------------------------------------------------------------------------------------------------- events


@dataclass(frozen=True)
class Assigned:
    """The managers assigned a new task to this node."""

    desired: types.TaskState.ValueType


@dataclass(frozen=True)
class Recovered:
    """An earlier agent process recorded this task. `found` is the phase of its container, if that exists.

    `found` is also EXITED if the host restarted before the container started, because the runtime cannot tell those cases
    apart."""

    state: types.TaskState.ValueType
    desired: types.TaskState.ValueType
    found: ContainerPhase | None
    has_health: bool
    has_readiness: bool = False
    is_probing: bool = False  # it has not passed its checks since its last start


@dataclass(frozen=True)
class DesiredChanged:
    desired: types.TaskState.ValueType


@dataclass(frozen=True)
class Unassigned:
    """The managers no longer know the task."""


@dataclass(frozen=True)
class PrepareProgress:
    """The preparation has reached a step, such as "preparing image". `delay` is the reason for a delay, or empty."""

    message: str
    delay: str = ""
    urgent: bool = False  # see `Report`
    state: types.TaskState.ValueType = types.TASK_STATE_PREPARING  # READY while steps wait for the old task to stop
    cause: types.TaskCause.ValueType = types.TASK_CAUSE_UNSPECIFIED


@dataclass(frozen=True)
class Prepared:
    image_digest: str
    has_health: bool
    notices: tuple[str, ...] = ()  # what the host cannot give the container
    has_readiness: bool = False  # it must open a port, or pass a readiness check


@dataclass(frozen=True)
class PrepareFailed:
    error: str
    cause: types.TaskCause.ValueType = types.TASK_CAUSE_UNSPECIFIED


@dataclass(frozen=True)
class Started:
    pid: int


@dataclass(frozen=True)
class StartFailed:
    error: str
    cause: types.TaskCause.ValueType = types.TASK_CAUSE_UNSPECIFIED


@dataclass(frozen=True)
class Exited:
    exit_code: int
    last_output: str = ""
    out_of_memory: bool = False
    reason: str = ""  # why it exited, if the exit code alone would mislead
    before_boot: bool = False  # the host has restarted since the container started
    by_host: bool = False  # the host or the agent ended it, or lost track of it
    may_restart: bool = False  # in place, if no leader is reachable


@dataclass(frozen=True)
class NotRestarted:
    """The node did not restart the task's container itself, because a leader is reachable and will replace the task."""


@dataclass(frozen=True)
class BecameHealthy:
    pass


@dataclass(frozen=True)
class BecameUnhealthy:
    output: str


@dataclass(frozen=True)
class BecameReady:
    """The task can take requests: it has opened the required ports, and passed its readiness check if it has one."""

    is_checked: bool = False  # it has passed a readiness check
    remark: str = ""  # a problem that does not keep the task from being reported as running
    is_opening: bool = False  # it gets requests, but its first deployment still waits for its ports
    is_route_closed: bool = False  # that wait is over, and `remark` is about the port of a route


@dataclass(frozen=True)
class NotReady:
    """The task cannot take requests. During a start that is normal, so `reason` then says what the task waits for."""

    reason: str
    error: str = ""  # set if its start timeout is over


@dataclass(frozen=True)
class NeverReady:
    """The task has not become ready by its deadline."""

    error: str


@dataclass(frozen=True)
class Drained:
    """The task gets no new connections and its old ones are closed or idle, or the time for draining is over."""


@dataclass(frozen=True)
class CleanedUp:
    pass


Event = (
    Assigned
    | Recovered
    | DesiredChanged
    | Unassigned
    | PrepareProgress
    | Prepared
    | PrepareFailed
    | Started
    | StartFailed
    | Exited
    | NotRestarted
    | BecameHealthy
    | BecameUnhealthy
    | BecameReady
    | NotReady
    | NeverReady
    | Drained
    | CleanedUp
)

# --------------------------------------------------------------------------------------------------------- commands


@dataclass(frozen=True)
class Report:
    """Record the task's new status, then send it to the managers.

    An `urgent` status is sent at once, and not with the next batch."""

    state: types.TaskState.ValueType
    message: str = ""
    error: str = ""
    health: types.HealthState.ValueType = types.HEALTH_STATE_UNSPECIFIED
    exit_code: int | None = None
    last_output: str = ""
    pid: int = 0
    image_digest: str = ""
    urgent: bool = False
    out_of_memory: bool = False
    cause: types.TaskCause.ValueType = types.TASK_CAUSE_UNSPECIFIED
    route_problem: str = ""


@dataclass(frozen=True)
class Prepare:
    """Prepare image, network, root filesystem and container. Leads to Prepared or PrepareFailed."""


@dataclass(frozen=True)
class Start:
    """Start the container. Leads to Started or StartFailed."""


@dataclass(frozen=True)
class Restart:
    """Start the exited container again as the same task, if no leader is reachable to replace the task.

    Leads to Started, StartFailed or NotRestarted. `outcome` reports the exit, and is sent only if there is no restart."""

    outcome: Report


@dataclass(frozen=True)
class WatchExit:
    """Wait for the container's exit. Leads to Exited."""


@dataclass(frozen=True)
class WatchHealth:
    """Run the health check. Leads to BecameHealthy or BecameUnhealthy at each change.

    `known_healthy` says that the task was healthy before the agent restarted."""

    known_healthy: bool = False


@dataclass(frozen=True)
class WatchReadiness:
    """Watch whether the task can take requests.

    Leads to BecameReady, NotReady or NeverReady. `was_running`: the task was ready before the agent restarted."""

    was_running: bool = False


@dataclass(frozen=True)
class Drain:
    """Wait until all nodes have removed the task from DNS and virtual IPs, and its connections have closed. Leads to
    Drained."""


@dataclass(frozen=True)
class Stop:
    """Send the stop signal, and SIGKILL after the grace period. Leads to Exited."""


@dataclass(frozen=True)
class CleanUp:
    """Cancel running work, then remove the container and its network. Leads to CleanedUp."""


@dataclass(frozen=True)
class ReleaseRootfs:
    """Remove the root filesystem and the secrets, and release the volumes."""


@dataclass(frozen=True)
class Forget:
    """Move the task's log to the archive, and remove all else that the node has stored about the task."""


Command = (
    Report
    | Prepare
    | Start
    | Restart
    | WatchExit
    | WatchHealth
    | WatchReadiness
    | Drain
    | Stop
    | CleanUp
    | ReleaseRootfs
    | Forget
)


def group_reports(commands: Iterable[Command]) -> Iterator[Command | tuple[Report, ...]]:
    """Yields the commands, with consecutive reports grouped into one tuple, because only the last status is sent."""
    reports: list[Report] = []
    for command in commands:
        if isinstance(command, Report):
            reports.append(command)
            continue
        if reports:
            yield tuple(reports)
            reports.clear()
        yield command
    if reports:
        yield tuple(reports)
