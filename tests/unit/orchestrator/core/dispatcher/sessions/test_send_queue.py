"""When sessions may send: the delays that the send queue promises, and how many messages it saves."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orchestrator.core.dispatcher.sessions.send_queue import (
    BATCH,
    BULK_INTERVAL,
    BURST,
    MAX_BULK_WAIT,
    MAX_PAUSE,
    THROTTLE_TIMEOUT,
    THROTTLED_RATE,
    SendQueue,
)


class Timeline:
    """A queue whose sessions are taken as soon as they are ready."""

    def __init__(self):
        self.queue, self.now, self.sent = SendQueue(), 0.0, []

    def put(self, sessions, *, urgent):
        for session in sessions:
            self.queue.put(session, self.now, urgent=urgent)

    def run(self, seconds):
        end = self.now + seconds
        while (ready_at := self.queue.ready_at()) <= end:
            self.now = max(self.now, ready_at)
            batch = self.queue.take_ready(self.now)
            assert 0 < len(batch) <= BATCH
            self.sent += [(self.now, session) for session in batch]
        self.now = end


def test_an_urgent_broadcast_leaves_at_once_in_order_and_once_for_each_session():
    line = Timeline()
    line.put([*range(3000), 7], urgent=True)
    line.run(1)
    assert line.sent == [(0, session) for session in range(3000)]
    assert line.queue.ready_at() == math.inf


def test_below_the_rate_nothing_urgent_waits():
    line = Timeline()
    for _ in range(100):
        line.put(range(5), urgent=True)
        line.run(0)
        assert line.queue.ready_at() == math.inf
        line.run(0.05)


def test_above_the_rate_urgent_messages_are_merged():
    line = Timeline()
    for _ in range(100):
        line.put(range(1000), urgent=True)
        line.run(0.01)
    assert sorted({at for at, _ in line.sent}) == [0, MAX_PAUSE, 2 * MAX_PAUSE]


def test_the_first_bulk_message_leaves_at_once_and_the_next_ones_together():
    line = Timeline()
    for _ in range(4):
        line.put("a", urgent=False)
        line.run(0.01)
    line.run(1)
    assert line.sent == [(0, "a"), (BULK_INTERVAL, "a")]


def test_a_large_deployment_merges_its_messages_and_starves_no_session():
    line = Timeline()
    for step in range(110):
        line.queue.throttle(line.now)
        line.put(range(3000), urgent=False)
        if not step:
            line.put([2999], urgent=True)
        line.run(0.1)
    first = {session: at for at, session in reversed(line.sent)}
    assert first[2999] == 0
    assert sum(at < MAX_BULK_WAIT for at, _ in line.sent) == 1
    assert len(first) == 3000
    assert max(first.values()) == MAX_BULK_WAIT


@pytest.mark.parametrize(("sessions", "wait"), [(BURST, 0), (BURST + 2 * THROTTLED_RATE, 2)])
def test_few_sessions_do_not_wait_for_the_end_of_a_large_deployment(sessions, wait):
    line = Timeline()
    line.put(range(sessions), urgent=False)
    for _ in range(50):
        line.queue.throttle(line.now)
        line.run(0.1)
    assert line.sent == [(wait, session) for session in range(sessions)]


def test_when_a_large_deployment_is_complete_all_sessions_follow():
    line = Timeline()
    line.queue.throttle(line.now)
    line.put(range(1000), urgent=False)
    line.run(THROTTLE_TIMEOUT)
    assert [session for _, session in line.sent] == list(range(1000))


STEPS = st.tuples(st.integers(0, 300), st.integers(0, 300), st.booleans(), st.floats(0, 0.39))


@settings(max_examples=40)
@given(st.lists(STEPS, max_size=20), st.booleans())
def test_no_message_waits_longer_than_promised(steps, deploying):
    line, deadlines = Timeline(), {}
    bulk_delay = (MAX_BULK_WAIT if deploying else BULK_INTERVAL) + MAX_PAUSE
    for first, count, urgent, seconds in [*steps, *[(0, 1, True, 0.39)] * 30]:
        if deploying:
            line.queue.throttle(line.now)
        sessions = range(10 * first, 10 * (first + count))
        line.put(sessions, urgent=urgent)
        deadline = line.now + (MAX_PAUSE if urgent else bulk_delay)
        deadlines |= {session: min(deadline, deadlines.get(session, math.inf)) for session in sessions}
        line.run(seconds)
        assert all(at <= deadlines.pop(session) + 1e-9 for at, session in line.sent)
        line.sent.clear()
    assert deadlines.keys() <= set(range(10))
