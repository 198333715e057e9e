"""A caller that floods us waits; other callers do not."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import Unavailable
from swarm.rpc.limits import RateLimit, Slots


def test_a_burst_is_allowed_and_then_the_rate() -> None:
    limit = RateLimit(rate=0.5, burst=3)
    assert [limit.take("flood", 100.0) for _ in range(4)] == [0, 0, 0, pytest.approx(2.0)]
    assert limit.take("other", 100.0) == 0
    assert limit.take("flood", 101.5) == pytest.approx(0.5)
    assert limit.take("flood", 102.0) == 0
    assert [limit.take("flood", 200.0) for _ in range(4)] == [0, 0, 0, pytest.approx(2.0)]


def test_what_costs_more_than_the_burst_is_allowed_after_a_rest() -> None:
    limit = RateLimit(rate=1.0, burst=2)
    assert limit.take("a", 0.0, cost=10) == 0
    assert limit.take("a", 5.0) == pytest.approx(4.0)


@given(st.lists(st.tuples(st.floats(0, 10), st.floats(0.1, 5)), max_size=50))
def test_no_caller_exceeds_rate_and_burst(events: list[tuple[float, float]]) -> None:
    limit, now, taken = RateLimit(rate=2.0, burst=5.0), 0.0, 0.0
    for pause, cost in events:
        now += pause
        wait = limit.take("a", now, cost)
        if not wait:
            taken += cost
        else:
            assert limit.take("a", now + wait, cost) == 0
            now, taken = now + wait, taken + cost
        assert taken <= 5.0 + 2.0 * now + 1e-6


def test_keys_that_are_idle_are_forgotten() -> None:
    limit = RateLimit(rate=1.0, burst=1)
    for number in range(10_000):
        limit.take(number, float(number))
    assert len(limit._paid) <= 1_000


def test_slots_are_counted_for_each_and_for_all() -> None:
    slots = Slots(each=2, together=3)
    with slots.hold("a"), slots.hold("a"):
        with pytest.raises(Unavailable, match="2 calls of a are being served"), slots.hold("a"):
            pass
        with slots.hold("b"), pytest.raises(Unavailable, match="3 calls are being served"), slots.hold("c"):
            pass
    with slots.hold("a"), slots.hold("a"), slots.hold("b"):
        pass
