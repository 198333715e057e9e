"""Counts what a snapshot of the store does not show: how long tasks stayed in each state, and how often they exited.

So this module watches the store while the manager runs. A starting manager replays its log. It ignores the older
changes in it, because the manager of that time has already counted them.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable

from swarm.basics.clock import seconds_of
from swarm.monitoring.exposition import Histogram
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import Consensus
from orchestrator.core.queries.restarts import exited_by_itself
from orchestrator.core.store import ObjectChange, Store

_SECONDS = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)
_STEPS = (("assigned", types.TASK_STATE_ASSIGNED), ("running", types.TASK_STATE_RUNNING))

type Ends = dict[str, Counter[types.TaskState.ValueType]]  # how often tasks ended in each state, by service id


class TaskCounters:
    """Counts how tasks start and end, for the metrics. Changes from before `since` (wall clock) do not count."""

    def __init__(self, since: float = 0.0) -> None:
        self._since = since
        self.steps = {name: Histogram(_SECONDS) for name, _ in _STEPS}  # from the task's creation
        self.states: dict[types.TaskState.ValueType, Histogram] = defaultdict(lambda: Histogram(_SECONDS))
        self._term = 0
        self._ended: Ends = defaultdict(Counter)

    def ended_in(self, term: int) -> Ends:
        """The counts of the tasks that have ended in this term.

        Each term of Raft starts at 0, so that a new leader does not report again what the previous one has."""
        if term != self._term:
            self._term, self._ended = term, defaultdict(Counter)
        return self._ended

    def observe(self, changes: Iterable[ObjectChange], term: int) -> None:
        for change in changes:
            if isinstance(change.new, types.Task):
                self._observe_task(change.old if isinstance(change.old, types.Task) else None, change.new, term)
            elif isinstance(change.old, types.Service) and change.new is None:
                self._ended.pop(change.id, None)

    def _observe_task(self, old: types.Task | None, new: types.Task, term: int) -> None:
        before, state = old.status.state if old is not None else types.TASK_STATE_NEW, new.status.state
        at, created = seconds_of(new.status.recorded_at), seconds_of(new.meta.created_at)
        if state == before or at < self._since:
            return
        if exited_by_itself(new):
            self.ended_in(term)[new.service_id][state] += 1
        if created < self._since:
            return
        for name, step in _STEPS:
            if before < step <= state <= types.TASK_STATE_RUNNING:
                self.steps[name].observe(max(0.0, at - created))
        if old is not None and before < types.TASK_STATE_RUNNING:
            self.states[before].observe(max(0.0, at - seconds_of(old.status.recorded_at)))

    async def watch(self, store: Store, consensus: Consensus) -> None:
        """Follows the store until cancelled."""
        with store.changes() as watch:
            async for events in watch:
                if events.changes is not None:
                    self.observe(events.changes, consensus.leadership().term)
