"""When the parts of a repository are read back."""

from itertools import pairwise

import pytest
from swarm.v1.types_pb2 import Cluster, ReadBack

from orchestrator.core.volumes.backups.read_back import (
    PARTS,
    is_verification_due,
    progress_after_failure,
    progress_after_result,
    verification_interval,
)

HOUR, DAY = 3600, 24 * 3600
START = 20_000 * DAY


def read(progress: ReadBack, start: int, days: int, interval: float = DAY) -> list[tuple[int, int]]:
    """Advances `progress`. Returns the time and the part of each reading."""
    readings = []
    for now in range(start, start + days * DAY, HOUR):
        if is_verification_due(progress, interval, now):
            readings.append((now, progress.part))
            progress.CopyFrom(progress_after_result(progress, ReadBack.DAMAGE_NONE, interval, now))
    return readings


@pytest.mark.parametrize(
    ("spec", "interval"),
    [({}, DAY), ({"backup_read_back": {}}, 0), ({"backup_read_back": {"seconds": 60 * DAY}}, 2 * DAY)],
)
def test_the_setting_overrides_the_default(spec: dict[str, object], interval: float) -> None:
    assert verification_interval(Cluster(spec=spec)) == interval


def test_each_part_is_read_once_a_month() -> None:
    assert read(ReadBack(), START, 60) == [(START + day * DAY, day % PARTS) for day in range(60)]


@pytest.mark.parametrize(("downtime", "extra"), [(5, 5), (400, 15)])
def test_it_catches_up_at_double_speed(downtime: int, extra: int) -> None:
    read(progress := ReadBack(), START, 3)
    readings = read(progress, START + (3 + downtime) * DAY, 40)
    assert [part for _, part in readings] == [(3 + each) % PARTS for each in range(40 + extra)]
    assert {later - earlier for (earlier, _), (later, _) in pairwise(readings)} == {DAY / 2, DAY}


def test_a_corrected_clock_and_a_shorter_period_take_effect_at_once() -> None:
    read(progress := ReadBack(), START + 1000 * DAY, 1)
    assert len(read(progress, START, 3)) == 3
    assert len(read(progress, START + 2 * DAY + HOUR, 1, interval=HOUR)) == 24


def test_only_an_intact_reading_of_the_same_part_ends_damage() -> None:
    damaged = progress_after_result(ReadBack(part=7), ReadBack.DAMAGE_CORRUPT, DAY, START)
    assert not is_verification_due(damaged, DAY, START + DAY - 1)
    unreachable = progress_after_failure(damaged, "no route to host", START + DAY)
    assert (unreachable.part, unreachable.damage) == (7, ReadBack.DAMAGE_CORRUPT)
    repaired = progress_after_result(unreachable, ReadBack.DAMAGE_NONE, DAY, START + 2 * DAY)
    assert (repaired.part, repaired.damage, repaired.problem) == (8, ReadBack.DAMAGE_NONE, "")
