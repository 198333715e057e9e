"""The limits of the retry policy."""

import time

import pytest
from swarm.basics.errors import Conflict, InUse
from swarm.concurrency.retry import Backoff, retry_blocking


@pytest.fixture(autouse=True)
def _fake_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Time passes only by sleeping."""
    waits: list[float] = []
    monkeypatch.setattr(time, "sleep", waits.append)
    monkeypatch.setattr(time, "monotonic", lambda: sum(waits))


def attempt_times(backoff: Backoff, *, duration: float = 0.0, error: type[Exception] = InUse) -> list[float]:
    began: list[float] = []

    def fail() -> None:
        began.append(time.monotonic())
        time.sleep(duration)
        raise error("busy")

    with pytest.raises(error):
        retry_blocking(fail, backoff=backoff, on=(InUse,))
    return began


def test_the_last_attempt_begins_at_the_timeout() -> None:
    began = attempt_times(Backoff(first=5, maximum=10, timeout=30))
    assert len(began) > 3 and began[-1] == pytest.approx(30)


def test_the_attempts_count_towards_the_timeout() -> None:
    assert attempt_times(Backoff(timeout=30), duration=31) == [0]


def test_only_the_given_errors_are_repeated() -> None:
    assert len(attempt_times(Backoff(attempts=5))) == 5
    assert len(attempt_times(Backoff(attempts=5), error=Conflict)) == 1
