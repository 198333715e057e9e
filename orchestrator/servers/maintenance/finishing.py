"""Lets the tasks with a long grace period finish their work before their host reboots.

A shutdown cuts a grace period short. It also stops the host's other services, such as the queue that a worker needs, and keeps
them down meanwhile. So these tasks first move to other nodes. One that cannot move stops with its host, as the plan says.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.names import some_of
from swarm.specs.containers.stopping import SHUTDOWN_LIMIT, timeout_for
from swarm.specs.syntax.wording import duration
from swarm.v1.overview_pb2 import SlowTask


def stop_seconds(tasks: Iterable[SlowTask]) -> float:
    """How long the slowest of these tasks may take to stop."""
    return max((timeout_for(seconds_of(each.grace_period)) for each in tasks), default=0.0)


def cut_short(tasks: Iterable[SlowTask], *, force: bool = False) -> list[SlowTask]:
    """The tasks that stop with their host, and do not get their whole grace period then."""
    return [each for each in tasks if (force or not _leaves(each)) and _exceeds_shutdown(each)]


def plan_notes(tasks: Sequence[SlowTask], *, force: bool) -> Iterator[str]:
    if not force and (first := [each for each in tasks if _leaves(each)]):
        longest = max(seconds_of(each.grace_period) for each in first)
        yield f"Moves away and finishes its work first, with a grace period of up to {duration(longest)}: {_names(first)}"
    if cut := cut_short(tasks, force=force):
        yield f"Stops with the host, and gets only {duration(SHUTDOWN_LIMIT)} of its grace period: {_names(cut)}"


@dataclass
class Finishing:
    """Moves each slow task at most once."""

    move: Callable[[SlowTask], object]  # to its target; raises SwarmError
    accepted: Collection[str] = ()  # the services that the plan has named as cut short
    _tried: set[str] = field(default_factory=set)  # ids of tasks

    def advance(self, tasks: Sequence[SlowTask]) -> str:
        """Begins the next move. Returns what the reboot waits for, or "" if it may begin."""
        if task := next((each for each in tasks if each.target_id and each.id not in self._tried), None):
            with suppress(FailedPrecondition, NotFound):  # it then stays, like a task without a target
                self.move(task)
            self._tried.add(task.id)
            return f"{task.name} moves to another node"
        if task := next((each for each in tasks if each.is_leaving), None):
            return (
                f"{task.name} is finishing its work ({task.limit})"
                if task.limit
                else f"{task.name} moves to another node"
            )
        if cut := [each for each in tasks if _exceeds_shutdown(each) and each.service not in self.accepted]:
            return f"{_names(cut)} cannot move, and would get only {duration(SHUTDOWN_LIMIT)} to stop"
        return ""


def _leaves(task: SlowTask) -> bool:
    return task.is_leaving or bool(task.target_id)


def _exceeds_shutdown(task: SlowTask) -> bool:
    return seconds_of(task.grace_period) > SHUTDOWN_LIMIT


def _names(tasks: Iterable[SlowTask]) -> str:
    return some_of([each.name for each in tasks])
