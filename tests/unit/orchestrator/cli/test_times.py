"""The times of flags, and those of Docker's API."""

from collections.abc import Callable

import pytest
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import InvalidArgument

from orchestrator.cli.flags.times import moment
from orchestrator.docker import times as docker_times

NOW = 1_769_860_800  # 2026-01-31T12:00:00Z
Parse = Callable[[str], Timestamp]
both = pytest.mark.parametrize(
    "parse", [lambda text: moment(text, "until", NOW), lambda text: docker_times.moment(text, NOW)], ids=["flag", "api"]
)


@both
@pytest.mark.parametrize(
    ("text", "seconds", "nanos"),
    [
        ("2026-01-31T12:00:00.123456789Z", NOW, 123_456_789),
        ("2026-01-31T13:00:00,9999999999+01:00", NOW, 999_999_999),
        ("2026-01-31 12:00:00 UTC", NOW, 0),
        (f"{NOW}.000000001", NOW, 1),
        (f"{NOW}.5", NOW, 500_000_000),
        ("-0.25", -1, 750_000_000),
        ("-62135596800.000000000", -62_135_596_800, 0),  # the zero time of Go
        ("1m1ns", NOW - 61, 999_999_999),
    ],
)
def test_a_time_keeps_its_nanoseconds(parse: Parse, text: str, seconds: int, nanos: int) -> None:
    assert parse(text) == Timestamp(seconds=seconds, nanos=nanos)


@both
@pytest.mark.parametrize(
    "text",
    [f"{NOW}000", "999999999999", "-99999999999", "nan", "inf", "2026-02-30", "", pytest.param("1" * 9999, id="long")],
)
def test_an_impossible_time_gets_a_short_error(parse: Parse, text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^until .*2026-01-31T12:00:00Z") as caught:
        parse(text)
    assert len(str(caught.value)) < 200


@pytest.mark.parametrize("text", ["20270104", "202701041200"])
def test_a_flag_takes_no_date_for_seconds(text: str) -> None:
    with pytest.raises(InvalidArgument, match="2027-01-04"):
        moment(text, "--since", NOW)
