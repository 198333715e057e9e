"""When schedules fire, and which specs of jobs are refused."""

from collections.abc import Callable, Iterator
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.specs.scheduling.modes import set_mode
from swarm.specs.scheduling.schedules import next_firing
from swarm.specs.services import check_service_spec
from swarm.v1 import types_pb2 as types

BERLIN = "Europe/Berlin"  # the clocks change at 02:00 on 2026-03-29 and at 03:00 on 2026-10-25


def firings(cron: str, zone: str, since: str) -> Iterator[str]:
    at = datetime.fromisoformat(since).replace(tzinfo=ZoneInfo(zone)).timestamp()
    while True:
        found = next_firing(cron, zone, at)
        assert found is not None and found > at
        at = found
        yield datetime.fromtimestamp(at, ZoneInfo(zone)).isoformat()[5:22]


@pytest.mark.parametrize(
    ("cron", "since", "expected"),
    [
        ("*/20 8 * * *", "2026-01-01T08:10", ["01-01T08:20:00+01", "01-01T08:40:00+01", "01-02T08:00:00+01"]),
        ("0 9 * jan-feb mon-fri/2", "2026-01-02T10:00", ["01-05T09:00:00+01", "01-07T09:00:00+01"]),
        ("@Monthly", "2026-01-01T00:00", ["02-01T00:00:00+01"]),
        ("30 2 * * *", "2026-03-28T12:00", ["03-29T03:00:00+02", "03-30T02:30:00+02"]),
        ("30 2 * * *", "2026-10-24T12:00", ["10-25T02:30:00+02", "10-26T02:30:00+01"]),
        ("*/30 * * * *", "2026-10-25T01:30", ["10-25T02:00:00+02", "10-25T02:30:00+02", "10-25T02:00:00+01"]),
    ],
)
def test_the_next_firings(cron: str, since: str, expected: list[str]) -> None:
    found = firings(cron, BERLIN, since)
    assert [next(found) for _ in expected] == expected


@given(
    st.sampled_from(["30 2 * * *", "*/30 * * * *", "0 2,3 * * *", "15 */2 * * *", "59 2 25 10 *"]),
    st.floats(1792800000, 1792972800),  # around the hour that comes twice
)
def test_time_only_goes_forward(cron: str, after: float) -> None:
    found = next_firing(cron, BERLIN, after)
    assert found is not None and found > after


@pytest.mark.parametrize(
    "cron", ["* * * *", "* * * * * *", "61 * * * *", "0 0 30 2 *", "@often", "a * * * *", "*/0 * * * *"]
)
def test_what_is_no_schedule(cron: str) -> None:
    with pytest.raises(InvalidArgument, match="is not a schedule"):
        next_firing(cron, "", 0)


def job() -> types.ServiceSpec:
    spec = types.ServiceSpec(name="job")
    spec.task.container.image = "busybox"
    set_mode(spec, "replicated-job")
    check_service_spec(spec)
    return spec


def with_words(**words: str) -> Callable[[types.ServiceSpec], None]:
    return lambda spec: spec.schedule.MergeFrom(types.Schedule(**words))  # type: ignore[arg-type]


def always_restarts(spec: types.ServiceSpec) -> None:
    spec.task.restart.condition = types.RESTART_CONDITION_ANY


def rolls(spec: types.ServiceSpec) -> None:
    spec.update.parallelism = 2


def long_running(spec: types.ServiceSpec) -> None:
    spec.schedule.cron = "@daily"
    spec.mode.replicated.replicas = 1


@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        (with_words(cron="often"), "schedule.cron: 'often' is not a schedule"),
        (with_words(cron="@daily", time_zone="Mars/Crater"), "schedule.time_zone: 'Mars/Crater' is not a time zone"),
        (with_words(cron="@daily", time_zone="../passwd"), "is not a time zone"),
        (always_restarts, "use on-failure or none"),
        (rolls, "update: is for long-running services"),
        (long_running, "schedule: is for jobs"),
    ],
)
def test_what_a_job_cannot_be(change: Callable[[types.ServiceSpec], None], complaint: str) -> None:
    spec = job()
    change(spec)
    with pytest.raises(InvalidArgument, match=complaint.replace("(", r"\(")):
        check_service_spec(spec)
