"""Schedules of jobs: their settings, and when they fire next. Pure.

A schedule is a cron expression in a time zone. If the clocks go forward, a run in the skipped hour starts right after
the change. If they go back, a run at a fixed time happens only once. Repeating expressions like `*/5 * * * *` continue
as usual.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, tzinfo
from typing import Any

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import in_field, refuse
from swarm.specs.syntax.setting import Given, One, SettingContext
from swarm.specs.syntax.values import Choice, Span, Text
from swarm.v1.types_pb2 import ConcurrencyPolicy, Schedule, ServiceSpec

DEFAULT_CATCH_UP = 300.0  # seconds
MAX_CATCH_UP = 7 * 86400.0
_WORDS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


def next_firing(cron: str, time_zone: str, after: float) -> float | None:
    """The first planned time after `after`. Both are in seconds since the epoch. None if there is none within 50 years.

    Raises InvalidArgument if the expression or the time zone is wrong.
    """
    from cronsim import CronSim, CronSimError  # imported here because most commands need no schedules

    fields = _WORDS.get(cron.lower(), cron)
    if len(fields.split()) != 5:
        raise InvalidArgument(
            f"{cron!r} is not a schedule; write minute, hour, day of month, month and day of week, as in '30 2 * * mon-fri', "
            f"or one of {', '.join(_WORDS)}"
        )
    since = datetime.fromtimestamp(after, _zone(time_zone))
    try:
        # In the hour that is repeated, the library may start with a time that has passed.
        return next((at for at in (found.timestamp() for found in CronSim(fields, since)) if at > after), None)
    except CronSimError as error:
        field = str(error).lower().removeprefix("bad ")
        raise InvalidArgument(f"{cron!r} is not a schedule: check the {field}") from None


def catch_up_of(schedule: Schedule) -> float:
    """How many seconds late a run may still start."""
    return seconds_of(schedule.catch_up) or DEFAULT_CATCH_UP


def show_time(at: float, time_zone: str, *, seconds: bool = False) -> str:
    """The time as `2026-03-29 03:00 CEST`."""
    clock = "%H:%M:%S" if seconds else "%H:%M"
    return datetime.fromtimestamp(at, _zone(time_zone)).strftime(f"%Y-%m-%d {clock} %Z")


def _zone(name: str) -> tzinfo:
    import zoneinfo  # most swarms have no schedule

    try:
        return zoneinfo.ZoneInfo(name or "UTC")
    except LookupError, ValueError, OSError:  # unknown zone, a name with `..`, or a directory
        raise InvalidArgument(f"{name!r} is not a time zone; use a name such as Europe/Berlin or UTC") from None


class Cron(Text):
    """A cron expression."""

    def __init__(self) -> None:
        super().__init__("CRON")

    def check(self, field: str, value: Any) -> None:
        super().check(field, value)
        with in_field(field):
            fires = next_firing(value, "", 0.0)
        if fires is None:
            raise refuse(field, f"{value!r} never matches a date")


class TimeZone(Text):
    """A time zone name from the tz database."""

    def __init__(self) -> None:
        super().__init__("ZONE")

    def check(self, field: str, value: Any) -> None:
        super().check(field, value)
        with in_field(field):
            _zone(value)


class OfSchedule(One):
    """An option of a schedule. It is set and shown only if there is a schedule."""

    def apply(self, spec: ServiceSpec, given: Given, context: SettingContext) -> None:
        super().apply(spec, given, context)
        if self.flag in given and not spec.schedule.cron:
            raise InvalidArgument(f"--{self.flag} needs --schedule: without one, the job runs once, immediately")

    def show(self, spec: ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return super().show(spec, names) if spec.schedule.cron else ()


SCHEDULE = (
    One("schedule", "schedule.cron", Cron(), "When a job runs: '*/5 * * * *', '@daily'", title="Schedule"),
    OfSchedule("schedule-time-zone", "schedule.time_zone", TimeZone(), "Time zone of the schedule (default UTC)",
        title="Time zone", unset="UTC"),
    OfSchedule("schedule-concurrency", "schedule.concurrency", Choice(ConcurrencyPolicy),
        "What to do if the previous run is still active (default forbid)", title="Concurrency", unset="forbid"),
    OfSchedule("schedule-catch-up", "schedule.catch_up", Span(maximum=MAX_CATCH_UP),
        "How late a run may start (default 5m)", title="Catch up", unset="5m"),
)  # fmt: skip
