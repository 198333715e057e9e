"""Reads the site watch: the period in which failing requests to a stack's domains can fail an update. Pure.

`controllers.site_judging` records how requests fared before the update, and the *verdict*: whether the update broke
them. The controllers record when the last old task has stopped, and then wait for the verdict.
"""

from math import inf

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import Service, SiteWatch

from orchestrator.core.services.update_defaults import monitor_period
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended

MAX_EXTENSION = 40.0  # seconds that the watch goes on while requests fail; enough for a recovery and a verdict


def site_watch_of(service: Service) -> SiteWatch | None:
    """The state of the period in which failing requests to the stack's domains can fail the current update, or None."""
    return service.site_watch if service.site_watch.revision_id == service.revision_id else None


def unextended_site_watch_ends_at(service: Service) -> float:
    """The wall-clock time at which the site watch normally ends: one monitor period after the last old task stopped.

    Infinite while old tasks run. The result does not include MAX_EXTENSION, which callers add if requests fail."""
    watch = service.site_watch
    if not watch.HasField("old_stopped_at"):
        return inf
    return seconds_of(watch.old_stopped_at) + monitor_period(service.spec.update)


def last_old_task_stopped_at(snapshot: Snapshot, service: Service, now: float) -> float:
    """When the last old task that may have had clients stopped. `now` if the task history no longer has the old tasks."""
    began = seconds_of(service.update_status.started_at)
    ended = (task for task in snapshot.tasks.of_service(service.id) if is_ended(task))
    old = [task for task in ended if seconds_of(task.status.recorded_at) >= began]
    stops = (seconds_of(task.status.recorded_at) if task.status.open_ports else began for task in old)
    return min(now, max(stops, default=now))


def describe_site_watch(service: Service) -> str:
    """Says that an update has replaced all tasks, and still watches the stack's domains. Empty if it does not."""
    watch = site_watch_of(service)
    if watch is None or not watch.HasField("old_stopped_at") or watch.HasField("verdict"):
        return ""
    period = monitor_period(service.spec.update)
    return (
        f"the old tasks have stopped; watching the stack's domains for {period:g} s, "
        f"or up to {period + MAX_EXTENSION:g} s if requests fail"
    )
