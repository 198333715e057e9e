"""The badge of a task or service: a colour, a symbol for colour-blind users, and a label. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.wording.health import expected_of, service_problems
from orchestrator.wording.objects import problem_of

GOOD, WAIT, BAD, DONE = "good", "wait", "bad", "done"  # classes in page.css


class Badge(NamedTuple):
    kind: str
    sign: str
    word: str


UNKNOWN = Badge(WAIT, "?", "unknown")
_FINISHED = {
    types.TASK_STATE_COMPLETE: Badge(DONE, "■", "completed"),
    types.TASK_STATE_SHUTDOWN: Badge(DONE, "■", "stopped"),
}


def badge_of(task: types.Task, node_problem: str = "", *, has_leader: bool = True) -> Badge:
    """The badge that shows a task's health. `node_problem` says why the task's status may be outdated.

    Only a leader records statuses and notices lost hosts. Without one, a task is unknown unless it has exited."""
    state = task.status.state
    if node_problem:
        return Badge(BAD, "?", "node down")
    if not has_leader and state <= types.TASK_STATE_RUNNING:
        return UNKNOWN
    if state == types.TASK_STATE_RUNNING:
        is_stopping = task.desired_state > types.TASK_STATE_RUNNING
        return Badge(WAIT, "…", "stopping") if is_stopping else _running(task.status.health)
    if state > types.TASK_STATE_RUNNING:
        return _FINISHED.get(state) or Badge(BAD, "✕", enum_word(types.TaskState.DESCRIPTOR, state))
    return _starting(task)


def _starting(task: types.Task) -> Badge:
    if task.consecutive_failures:
        return Badge(BAD, "↻", "restarting after a failure")
    if problem_of(task):
        return Badge(BAD, "!", "waiting")
    return Badge(WAIT, "…", enum_word(types.TaskState.DESCRIPTOR, task.status.state))


def _running(health: types.HealthState.ValueType) -> Badge:
    if health == types.HEALTH_STATE_UNHEALTHY:
        return Badge(BAD, "!", "unhealthy")
    if health == types.HEALTH_STATE_STARTING:
        return Badge(WAIT, "…", "running, not healthy yet")
    return Badge(GOOD, "✓", "healthy" if health == types.HEALTH_STATE_HEALTHY else "running")


UPDATES = {
    types.UPDATE_STATE_UPDATING: "updating",
    types.UPDATE_STATE_PAUSED: "update paused",
    types.UPDATE_STATE_ROLLBACK_STARTED: "rolling back",
    types.UPDATE_STATE_ROLLBACK_PAUSED: "rollback paused",
}


class Health:
    """The health of services. Only the managers' findings say that one has a problem. They are None if they are unknown.

    Without a leader, a service can have a problem, but is never known to be healthy."""

    def __init__(self, findings: Sequence[Finding] | None, *, has_leader: bool = True) -> None:
        self.has_leader = has_leader
        self._is_known = findings is not None and has_leader
        self._problems: Mapping[str, Finding] = service_problems(findings or ())

    def problem(self, summary: control.ServiceSummary) -> Finding | None:
        return None if summary.service.removing else self._problems.get(summary.service.spec.name)

    def worst(self, summaries: Iterable[control.ServiceSummary]) -> Badge:
        """The badge of a stack or a team."""
        return min(map(self.badge, summaries), key=_rank, default=Badge(DONE, "■", "no services"))

    def unhealthy_first(self, summaries: Iterable[control.ServiceSummary]) -> list[control.ServiceSummary]:
        return sorted(summaries, key=lambda each: urgency(self.badge(each)))

    def badge(self, summary: control.ServiceSummary) -> Badge:
        service = summary.service
        if (found := self.problem(summary)) is not None:
            return Badge(BAD, "✕", "failing") if found.severity == "critical" else Badge(BAD, "!", "needs attention")
        if service.stopped and summary.expected:
            return Badge(BAD, "!", "down for a restore")
        if service.removing or service.stopped:
            return Badge(DONE, "■", "being removed" if service.removing else "stopped")
        if not self._is_known:
            return Badge(WAIT, "?", "health unknown")
        return _by_tasks(summary)


def _rank(badge: Badge) -> tuple[int, bool]:
    return (BAD, WAIT, GOOD, DONE).index(badge.kind), badge.word != "failing"


def urgency(badge: Badge) -> tuple[bool, bool]:
    """A sort key that puts rows with problems first.

    Only problems move a row, so that a deployment does not shuffle the list."""
    return badge.kind != BAD, badge.word != "failing"


def _by_tasks(summary: control.ServiceSummary) -> Badge:
    expected = expected_of(summary)
    if summary.completed and summary.desired and not expected:
        return Badge(DONE, "■", "completed")
    if is_job(summary.service.spec):
        return Badge(DONE, "■", "job")
    if summary.healthy >= expected:
        return Badge(GOOD, "✓", "healthy")
    is_starting = expected <= summary.desired - summary.completed  # otherwise `status` has at least a note
    return Badge(WAIT, "…", "starting") if is_starting else Badge(WAIT, "!", "lacks tasks")
