"""Timings grow with the time that answers take, and return when the members are fast again."""

from orchestrator.core.raft.adaptive_timeouts import MAXIMUM_FACTOR, WINDOW, AdaptiveTimings
from orchestrator.core.raft.config import Timings

USUAL = Timings()


class Leader:
    """Asks its followers at each heartbeat."""

    def __init__(self) -> None:
        self.adaptive = AdaptiveTimings(USUAL)
        self.now = 0.0

    def election_after(self, heartbeats: int, needed: int = 1, **answers: float) -> float:
        """The shortest election timeout after so many heartbeats, which the members answer after the given seconds."""
        for _ in range(heartbeats):
            self.now += self.adaptive.timings.heartbeat
            for node_id, seconds in answers.items():
                self.adaptive.record_response_time(node_id, seconds, self.now)
            self.adaptive.rescale_if_delay_changed(answers, needed)
        return self.adaptive.timings.election_min


def test_members_that_answer_in_time_have_the_usual_timings() -> None:
    assert Leader().election_after(100, b=0.02) == USUAL.election_min


def test_timings_rise_within_a_second_and_fall_when_the_members_have_been_fast_for_longer() -> None:
    leader = Leader()
    leader.election_after(100, b=0.02)
    assert leader.election_after(WINDOW // 2, b=0.5) > 1.5
    assert leader.election_after(WINDOW // 2, b=0.02) > 1.5
    assert leader.election_after(WINDOW, b=0.02) == USUAL.election_min


def test_single_late_answers_do_not_count() -> None:
    leader = Leader()
    for _ in range(10):
        leader.election_after(WINDOW, b=0.02)
        assert leader.election_after(2, b=3.0) == USUAL.election_min


def test_the_timings_have_an_upper_bound_and_keep_their_proportions() -> None:
    leader = Leader()
    assert leader.election_after(100, b=100.0) == USUAL.election_min * MAXIMUM_FACTOR
    assert leader.adaptive.timings.heartbeat == USUAL.heartbeat * MAXIMUM_FACTOR
    assert leader.adaptive.timings.quorum == USUAL.quorum * MAXIMUM_FACTOR


def test_the_slowest_member_of_the_fastest_majority_counts() -> None:
    assert Leader().election_after(WINDOW, needed=2, slow=1.0, b=0.02, c=0.02, d=0.02) == USUAL.election_min
    assert Leader().election_after(WINDOW, needed=2, slow=1.0, b=0.02) > 1.0  # c and d are not connected


def test_followers_wait_as_long_as_the_leader_counts_on_also_if_they_lead_next() -> None:
    leader, follower = Leader(), Leader()
    leader.election_after(WINDOW, b=0.5)
    follower.adaptive.adopt_leader_delay(leader.adaptive.delay)
    follower.adaptive.rescale_if_delay_changed((), 1)
    assert follower.adaptive.timings == leader.adaptive.timings
    assert follower.election_after(1, c=0.02) == leader.adaptive.timings.election_min


def test_only_fast_managers_pause_for_several_periods() -> None:
    usual = Timings(quiet_periods=5)
    assert [usual.scaled_by(factor).quiet_periods for factor in (1, 2)] == [5, 1]
