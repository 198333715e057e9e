"""Counts what a snapshot of the store does not show: how long tasks stayed in each state, and how often they exited.

So this module watches the store while the manager runs. A starting manager replays its log. It ignores the older
changes in it, because the manager of that time has already counted them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from swarm.basics.clock import seconds_of
from swarm.monitoring.exposition import Histogram
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.restarts import exited_by_itself
from orchestrator.core.store import ObjectChange, Store

_SECONDS = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)
_STEPS = (("assigned", types.TASK_STATE_ASSIGNED), ("running", types.TASK_STATE_RUNNING))


class TaskCounters:
    """Changes from before `since` (wall clock) do not count."""

    def __init__(self, since: float = 0.0) -> None:
        self._since = since
        self.steps = {name: Histogram(_SECONDS) for name, _ in _STEPS}  # from the task's creation
        self.states: dict[types.TaskState.ValueType, Histogram] = defaultdict(lambda: Histogram(_SECONDS))
        self.ended: dict[str, Counter[types.TaskState.ValueType]] = defaultdict(Counter)  # by service id

    def observe(self, changes: Iterable[ObjectChange]) -> None:
        for change in changes:
            if isinstance(change.new, types.Task):
                self._observe_task(change.old if isinstance(change.old, types.Task) else None, change.new)
            elif isinstance(change.old, types.Service) and change.new is None:
                self.ended.pop(change.id, None)

    def _observe_task(self, old: types.Task | None, new: types.Task) -> None:
        before, state = old.status.state if old is not None else types.TASK_STATE_NEW, new.status.state
        at, created = seconds_of(new.status.recorded_at), seconds_of(new.meta.created_at)
        if state == before or at < self._since:
            return
        if exited_by_itself(new):
            self.ended[new.service_id][state] += 1
        if created < self._since:
            return
        for name, step in _STEPS:
            if before < step <= state <= types.TASK_STATE_RUNNING:
                self.steps[name].observe(max(0.0, at - created))
        if old is not None and before < types.TASK_STATE_RUNNING:
            self.states[before].observe(max(0.0, at - seconds_of(old.status.recorded_at)))

    async def watch(self, store: Store) -> None:
        """Follows the store until cancelled."""
        with store.changes() as watch:
            async for events in watch:
                if events.changes is not None:
                    self.observe(events.changes)
