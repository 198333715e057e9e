"""Which archived logs a node deletes."""

import random

import pytest
from swarm.basics.clock import timestamp
from swarm.v1.node_pb2 import ArchivedLog

from agent.logs.retention import LONG_RUN, Retention


def log(at: int, name: str = "web.1", *, healthy: float = 0, size: int = 1) -> ArchivedLog:
    return ArchivedLog(
        task_id=f"t{at}", task_name=name, service_id=name.partition(".")[0], exited_at=timestamp(at),
        healthy_seconds=healthy, size_bytes=size,
    )  # fmt: skip


def deleted(limits: Retention, *logs: ArchivedLog) -> list[int]:
    return [each.exited_at.seconds for each in limits.surplus(logs, 100)]


def test_the_age_limit_applies_to_all_logs() -> None:
    assert deleted(Retention(age=50), log(51), log(1, healthy=LONG_RUN), log(50)) == [1, 50]


def test_a_noisy_service_loses_its_own_oldest_logs() -> None:
    assert deleted(Retention(count=3), log(1, "db.1"), log(2), log(3), log(4), log(5)) == [2, 3]
    assert deleted(Retention(size=100), log(1, "db.1"), log(2, "db.1"), log(3, size=60), log(4, size=60)) == [3]


def test_only_the_last_long_run_of_each_slot_is_protected() -> None:
    healthy = [log(1, "web.2", healthy=LONG_RUN), log(2, healthy=9 * LONG_RUN), log(3, healthy=LONG_RUN)]
    assert deleted(Retention(count=3), *healthy, log(4), log(5)) == [2, 4]


@pytest.mark.parametrize("seed", range(10))
def test_crash_loops_stay_within_the_limits_and_spare_the_last_healthy_task(seed: int) -> None:
    rng, limits = random.Random(seed), Retention(size=1000, count=10)
    good = log(0, healthy=30, size=rng.randrange(1, 1000))
    kept = [good]
    for now in range(1, 300):
        name, size = rng.choice(["web.1", "web.2", "db.1"]), rng.choice([1, rng.randrange(1, 1000)])
        kept.append(log(now, name, healthy=rng.uniform(0, 20), size=size))
        for each in limits.surplus(kept, now):
            kept.remove(each)
        assert good in kept and len(kept) <= limits.count and sum(each.size_bytes for each in kept) <= limits.size
