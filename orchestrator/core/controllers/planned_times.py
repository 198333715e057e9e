"""Remembers for which times of its cron schedule a job has run, so that none runs again after the clock was set back.
Pure.

Consecutive times are stored as one *period*. If there are too many periods, the two with the shortest gap are merged. The
missed times in that gap are then recorded as if the job had run. A clock that wrongly jumps far ahead leaves a long gap.
Shorter gaps are merged first, so the job still runs at the times in the long gap after the clock is corrected.
"""

from itertools import pairwise

from swarm.basics.clock import seconds_of, timestamp
from swarm.specs.scheduling.schedules import next_firing
from swarm.v1.types_pb2 import Service

MAX_PERIODS = 8


def next_cron_time_not_yet_run(service: Service, after: float) -> float | None:
    """The first time of the job's cron schedule after `after` for which the job has not run yet."""
    planned = _next_cron_time(service, after)
    while planned is not None and (until := end_of_recorded_period(service, planned)):
        planned = _next_cron_time(service, until)
    return planned


def end_of_recorded_period(service: Service, planned: float) -> float:
    """The end of the recorded period of past runs that contains `planned`. 0 if the job has not run for that time."""
    single = [(at, at) for run in service.runs if (at := seconds_of(run.planned_at))]  # stored periods may lack them
    return max(
        (until for since, until in (*_recorded_periods(service), *single) if since <= planned <= until), default=0.0
    )


def record_run(service: Service, planned: float) -> None:
    """Records in `service` that the job has run for the planned time."""
    periods = sorted([*_recorded_periods(service), (planned, planned)])

    def merge_with_next_period(place: int) -> None:
        periods[place : place + 2] = [(periods[place][0], periods[place + 1][1])]

    for place in reversed(range(len(periods) - 1)):
        if _next_cron_time(service, periods[place][1]) == periods[place + 1][0]:
            merge_with_next_period(place)
    if len(periods) > MAX_PERIODS:
        distances = [since - until for (_, until), (since, _) in pairwise(periods)]
        merge_with_next_period(distances.index(min(distances)))
    del service.schedule_status.ran[:]
    for since, until in periods:
        service.schedule_status.ran.add(since=timestamp(since), until=timestamp(until))


def _recorded_periods(service: Service) -> list[tuple[float, float]]:
    return [(seconds_of(each.since), seconds_of(each.until)) for each in service.schedule_status.ran]


def _next_cron_time(service: Service, after: float) -> float | None:
    return next_firing(service.spec.schedule.cron, service.spec.schedule.time_zone, after)
