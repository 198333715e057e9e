"""Decides whether a service's crash loop is the effect of an outage of a service in its `depends_on`. Pure.

A service has an *outage* while none of its tasks runs. The task history and the states of the nodes say when that was. An
outage explains a loop that began during it, unless the crashes continue well after it.
"""

from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import is_silent
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.restarts import MAXIMUM_BACKOFF, restart_backoff_seconds
from orchestrator.core.queries.servers import is_server
from orchestrator.core.services.crashes import LONG_START, crashes_of_each_loop
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_ended, is_live, running_since

DETECTION_TIME = 30.0  # seconds for which a task may be gone before the managers know


class Outage(NamedTuple):
    """A period in which no task of the service with the name `service` ran. Times are wall-clock times."""

    service: str
    earliest_start: float
    noticed_at: float
    ended_at: float  # infinite while it lasts

    @property
    def is_over(self) -> bool:
        return self.ended_at < inf


class _Run(NamedTuple):
    """A period in which one task ran. The managers learn of its end with a delay."""

    began_at: float
    earliest_end: float = inf
    end_noticed_at: float = inf


def outage_behind_crash_loop(snapshot: Snapshot, service: types.Service, now: float) -> Outage | None:
    """The outage of a dependency that explains the crash loops of all the service's slots, or None.

    If the crashes span several outages, this is the last one. `now` is the wall-clock time."""
    if not service.spec.depends_on or is_job(service.spec):
        return None
    loops = crashes_of_each_loop(service, list(snapshot.tasks.of_service(service.id)), now)
    dependencies = (snapshot.services.by_name(each.service) for each in service.spec.depends_on)
    outages = [outage for each in dependencies if each and loops for outage in _outages_of(snapshot, each)]
    causes = []
    for crashes in loops:
        began = _time_of_first_crash(service, crashes[0])
        if not any(each.earliest_start <= began <= each.ended_at for each in outages):
            return None
        for task in crashes:
            at = seconds_of(task.status.recorded_at)
            matching = [each for each in outages if each.earliest_start <= at <= each.ended_at + LONG_START]
            if not matching or not has_run(task):
                return None
            causes += matching
    return max(causes, key=lambda each: each.ended_at, default=None)


def _time_of_first_crash(service: types.Service, oldest: types.Task) -> float:
    """The latest time at which a series of crashes can have begun. `oldest` is its first task in the history.

    The history may have dropped earlier tasks of the series, but the delays of their restarts are known."""
    policy, dropped = service.spec.task.restart, oldest.consecutive_failures
    if policy.HasField("delay"):
        return seconds_of(oldest.status.recorded_at) - dropped * seconds_of(policy.delay)
    growing = [restart_backoff_seconds(failures + 1) for failures in range(min(dropped, 10))]
    return seconds_of(oldest.status.recorded_at) - sum(growing) - (dropped - len(growing)) * MAXIMUM_BACKOFF


def _outages_of(snapshot: Snapshot, service: types.Service) -> Iterator[Outage]:
    """Yields the gaps between the runs of the service's tasks. A service whose tasks are meant to exit has none."""
    tasks = list(snapshot.tasks.of_service(service.id))
    has_completed = any(task.status.state == types.TASK_STATE_COMPLETE for task in tasks)
    if is_job(service.spec) or (has_completed and not is_server(service, tasks)):
        return
    runs = sorted(run for _, slot in snapshot.tasks.slots(service.id) for run in _runs_in_slot(snapshot, slot))
    last: _Run | None = None  # the run so far that ends last
    for run in (*runs, _Run(inf)):
        if last is not None and last.end_noticed_at <= run.began_at and last.end_noticed_at < inf:
            yield Outage(service.spec.name, last.earliest_end, last.end_noticed_at, run.began_at)
        if last is None or run.end_noticed_at > last.end_noticed_at:
            last = run


def _runs_in_slot(snapshot: Snapshot, slot: Sequence[types.Task]) -> Iterator[_Run]:
    """Yields the periods in which the slot's tasks ran and were reachable. `slot` has the tasks, oldest first."""
    for place, task in enumerate(slot):
        if not (began := running_since(task)):
            continue
        ended = seconds_of(task.status.recorded_at) if is_ended(task) else inf
        replaced = min((seconds_of(each.meta.created_at) for each in slot[place + 1 :]), default=inf)
        node = snapshot.nodes.get(task.node_id)
        changed = seconds_of(node.status.since) if node else ended
        if node is None or is_silent(node):
            ended = min(ended, replaced, changed)
        elif node.status.state == types.NODE_STATE_READY and began < changed <= ended:  # the node has returned
            if is_live(task):
                yield _Run(changed)
            if replaced >= changed:  # nothing says when the node went down
                yield _Run(began, began, changed)
                continue
            ended = replaced
        yield _Run(began, ended - DETECTION_TIME, ended)
