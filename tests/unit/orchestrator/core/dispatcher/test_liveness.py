"""Who is alive, as the leader judges it."""

import pytest

from orchestrator.core.dispatcher.liveness import (
    RECONNECT_GRACE,
    SLOW_FACTOR,
    HeartbeatDeadlines,
    LeaderContact,
    heartbeat_period,
)


def run(liveness: HeartbeatDeadlines, since: float, until: float) -> list[tuple[float, str]]:
    """Judges four times a second; who was called down, and when."""
    found = []
    ticks = int((until - since) * 4)
    for tick in range(1, ticks + 1):
        now = since + tick / 4
        found += [(now, node_id) for node_id in liveness.take_expired_nodes(now)]
    return found


@pytest.mark.parametrize(
    ("nodes", "configured", "period"),
    [(1, 0, 1.0), (200, 0, 1.0), (201, 0, 1.5), (1000, 0, 5.0), (3, 4.0, 4.0), (3, 0.1, 1.0), (100_000, 0, 60.0)],
)
def test_all_nodes_together_beat_at_most_200_times_a_second(nodes: int, configured: float, period: float) -> None:
    assert heartbeat_period(nodes, configured) == period


def test_a_silent_node_is_down_after_three_periods_and_named_once() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.record_heartbeat("n1", 10.0)
    assert run(liveness, 10.0, 20.0) == [(13.0, "n1")]


def test_a_beating_node_stays_up() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for second in range(20):
        liveness.record_heartbeat("n1", float(second))
        assert run(liveness, second, second + 1) == []


def test_a_new_leader_grants_an_allowance_and_time_to_find_another_manager() -> None:
    liveness = HeartbeatDeadlines(1.0, 100.0)
    liveness.set_first_deadlines(["n1", "n2"])
    liveness.record_heartbeat("n2", 107.0)
    assert run(liveness, 100.0, 108.5) == [(108.0, "n1")]


def test_the_node_of_the_leader_before_gets_no_grace() -> None:
    liveness = HeartbeatDeadlines(1.0, 100.0)
    liveness.set_first_deadlines(["old", "n1"], suspects={"old"})
    assert run(liveness, 100.0, 104.0) == [(103.0, "old")]


def test_nodes_of_a_lost_manager_may_find_another_one_first() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for node_id in ("n1", "n2", "m2"):
        liveness.record_heartbeat(node_id, 10.0, via="m2")
    assert run(liveness, 10.0, 11.0) == []
    liveness.record_lost_follower("m2", 11.0)
    liveness.record_lost_follower("m2", 12.0)  # once only
    liveness.record_heartbeat("n2", 13.0, via="m3")
    assert run(liveness, 11.0, 15.0) == [(13.0, "m2")]  # its own node: nothing extra
    liveness.record_heartbeat("n2", 14.0, via="m3")
    assert run(liveness, 15.0, 19.5) == [(17.0, "n2"), (11.0 + 3.0 + RECONNECT_GRACE, "n1")]


def test_a_manager_that_is_lost_again_and_again_does_not_keep_its_silent_nodes_alive() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for node_id in ("silent", "beating"):
        liveness.record_heartbeat(node_id, 10.0, via="m2")
    found = []
    for second in range(11, 40):
        liveness.record_lost_follower("m2", second)
        liveness.record_heartbeat("beating", second, via="m2")
        found += run(liveness, second, second + 1)
    assert found == [(11.0 + 3.0 + RECONNECT_GRACE, "silent")]


def test_time_in_which_the_judge_did_not_run_is_nobodys_silence() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.record_heartbeat("n1", 10.0)
    assert liveness.take_expired_nodes(10.1) == []
    assert liveness.take_expired_nodes(60.0) == []  # stopped for 50 s: the node may have beaten all the while
    assert run(liveness, 60.0, 70.0) != []


def test_a_longer_period_marks_no_node_down_by_the_old_one() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.record_heartbeat("n1", 10.0)
    liveness.change_period(4.0, 12.5)
    assert run(liveness, 12.5, 24.0) == []


def test_a_forgotten_node_is_not_judged() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.record_heartbeat("n1", 10.0)
    liveness.forget_node("n1")
    assert run(liveness, 10.0, 20.0) == []


def test_a_follower_that_misses_its_leader_for_two_periods_is_cut_off() -> None:
    contact = LeaderContact()
    assert not contact.was_heard_recently(0.0, 1.0)
    contact.record_heartbeat(10.0)
    checks = [contact.was_heard_ignoring_pauses(10.0 + tick / 2, 1.0) for tick in range(1, 8)]
    assert checks == [True] * 6 + [False]


def test_a_follower_that_did_not_run_could_not_have_heard_its_leader() -> None:
    contact = LeaderContact()
    contact.record_heartbeat(10.0)
    assert contact.was_heard_ignoring_pauses(10.1, 1.0)
    assert contact.was_heard_ignoring_pauses(70.0, 1.0)  # it was stopped for a minute
    assert not all(contact.was_heard_ignoring_pauses(70.0 + tick / 2, 1.0) for tick in range(1, 8))


def test_a_silent_node_whose_agent_lives_gets_more_time_but_not_forever() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for node_id in ("slow", "dead"):
        liveness.record_heartbeat(node_id, 10.0)
    assert liveness.late_or_disconnected_nodes(11.0) == []
    assert liveness.late_or_disconnected_nodes(12.0) == ["slow", "dead"]
    for tick in range(40, 100):
        down = liveness.take_expired_nodes(tick / 4, {"slow"})
        assert down == ({13.0: ["dead"], 10.0 + 3 * SLOW_FACTOR: ["slow"]}.get(tick / 4, []))


def test_a_refused_agent_gets_no_more_time_until_it_is_heard_again() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for node_id in ("old", "upgraded"):
        liveness.record_heartbeat(node_id, 10.0)
        liveness.record_refused_session(node_id)
    liveness.record_heartbeat("upgraded", 10.0)
    for tick in range(40, 60):
        assert liveness.take_expired_nodes(tick / 4, {"old", "upgraded"}) == (["old"] if tick / 4 == 13.0 else [])


@pytest.mark.parametrize(("silent", "times"), [(2, [13.0, 13.25]), (4, [13.75] * 4)])
def test_nodes_are_down_together_if_almost_all_fall_silent(silent: int, times: list[float]) -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    for number in range(5):
        liveness.record_heartbeat(f"n{number}", 10 + number / 4 if number < silent else 20.0)
    assert [at for at, _ in run(liveness, 10.0, 15.0)] == times


def test_the_checks_rest_only_while_a_probe_could_still_end_in_time() -> None:
    liveness = HeartbeatDeadlines(1.0, 0.0)
    liveness.record_heartbeat("n1", 10.1)
    assert liveness.take_expired_nodes(11.0) == [] and liveness.try_skip_checks_until(12.0)
    assert liveness.take_expired_nodes(12.0) == [] and not liveness.try_skip_checks_until(13.0)
    assert [liveness.take_expired_nodes(12.0 + tick / 4) for tick in range(1, 6)] == [[], [], [], [], ["n1"]]


def test_the_checks_do_not_rest_after_a_connection_has_broken() -> None:
    liveness = HeartbeatDeadlines(15.0, 0.0)
    liveness.record_heartbeat("n1", 10.0)
    assert liveness.try_skip_checks_until(11.0)
    liveness.record_disconnect("n1", 10.5)
    assert not liveness.try_skip_checks_until(11.0)
