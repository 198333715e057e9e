"""Collects the responses of `WatchService` after a change of a service, and summarises them."""

import math
from dataclasses import dataclass, field

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording import words
from orchestrator.wording.objects import problem_of, task_label


@dataclass
class Tracker:
    """Keeps the latest response, and remembers which errors of tasks were shown."""

    latest: control.ServiceProgress = field(default_factory=control.ServiceProgress)
    canary: bool = False  # the responses are about the service's canary
    _shown: set[tuple[str, str]] = field(default_factory=set)

    def feed(self, progress: control.ServiceProgress) -> list[str]:
        """Takes a response. Returns the errors of tasks that were not shown yet."""
        self.latest = progress
        found = []
        for task in progress.tasks:
            for problem in (self.problem_of(task), self._about_snapshots(task)):
                key = (task_label(task), problem)
                if problem and key not in self._shown:
                    self._shown.add(key)
                    found.append(f"{key[0]}: {problem}")
        return found

    def _about_snapshots(self, task: types.Task) -> str:
        """Says that an application's new version got no snapshot, or names the snapshots if that version has failed."""
        status, service = task.status, self.latest.summary.service
        if status.snapshots and status.state == types.TASK_STATE_FAILED:
            return f"it may have changed its data; the earlier files are in {some_of(list(status.snapshots))}"
        is_new = task.canary or service.update_status.state == types.UPDATE_STATE_UPDATING
        return status.snapshot_problem if is_new else ""

    def problem_of(self, task: types.Task) -> str:
        """The problem to show for a task.

        Empty for a task of another revision that has exited: its error is not the result of this change."""
        is_old = not task.canary and task.revision_id != self.latest.summary.service.revision_id
        return "" if is_old and task.status.state > types.TASK_STATE_RUNNING else problem_of(task)

    @property
    def has_finished(self) -> bool:
        return bool(self.latest.outcome)

    @property
    def counts(self) -> tuple[int, int]:
        """How many tasks are in the wanted state, and how many there should be."""
        summary = self.latest.summary
        return self.latest.arrived_count, summary.service.canary.tasks if self.canary else summary.desired

    @property
    def waits(self) -> str:
        """What holds the change up, for example `; waiting until service db is healthy`. Empty if `feed` returned it."""
        message = self.latest.message
        is_shown = message.partition(": ")[2] in {problem for _, problem in self._shown}
        return f"; {message}" if message and not is_shown and not self.has_finished else ""

    def summary(self) -> str:
        done, desired = self.counts
        if is_job(self.latest.summary.service.spec):
            return f"job progress: {done} out of {desired} complete{self.waits}"
        is_rollback = self.latest.summary.service.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED
        title = "canary progress" if self.canary else "overall progress" + (": rolling back" if is_rollback else "")
        return f"{title}: {done} out of {words.plural(desired, 'task')}{self.waits}"

    def remark(self) -> str:
        """What the change still waits for after all tasks run. Empty if some tasks do not run, or if it has finished."""
        seconds = math.ceil(seconds_of(self.latest.watching))
        if self.has_finished or not seconds:
            return ""
        return f"verify: Waiting {words.plural(seconds, 'second')} to verify that tasks are stable..."
