"""A snapshot replaces only committed entries, and loses none that the member has acknowledged."""

import pytest

from tests.support.raft.playbook import Playbook, append, request_vote, voters


@pytest.fixture
def a() -> Playbook:
    """A follower with the entries 2 to 4 of term 1. None is committed."""
    follower = Playbook(voters("abc"))
    follower.receive("b", append(1, (1, "x"), (1, "y"), (1, "z")))
    return follower


def test_a_snapshot_keeps_the_entries_after_it_and_does_not_commit_them(a: Playbook) -> None:
    sent = a.receive_snapshot("c", 2, "x y", last=(3, 1))
    assert sent["c"].append_response.match_index == 3
    assert (a.applied, a.log[-1:]) == (["x", "y"], ["z"])
    a.lose_power()
    assert (a.applied, a.log[-1:]) == (["x", "y"], ["z"])


def test_a_snapshot_that_contradicts_the_log_replaces_it(a: Playbook) -> None:
    a.receive_snapshot("c", 2, "x w", last=(3, 2))
    assert (a.applied, a.log) == (["x", "w"], [])
    a.receive("c", append(2, (2, "v"), after=(3, 2), commit=4))
    assert a.applied == ["x", "w", "v"]


def test_a_snapshot_and_its_members_are_synced_before_it_is_acknowledged(a: Playbook) -> None:
    sent = a.lose_power_after_sending(lambda: a.receive_snapshot("c", 2, "x w", last=(9, 2), members="acd"))
    assert sent.append_response.match_index == 9
    assert (a.applied, a.log, a.voters) == (["x", "w"], [], "acd")


def test_the_members_of_a_snapshot_are_in_force_at_once(a: Playbook) -> None:
    a.receive_snapshot("c", 2, "x w", last=(9, 2), members="acd")
    assert set(a.time_out()) == {"c", "d"}


def test_a_snapshot_of_an_earlier_leader_is_ignored(a: Playbook) -> None:
    a.receive("c", append(2))
    assert not a.receive_snapshot("b", 1, "x y", last=(3, 1))
    assert a.applied == []


def test_a_delayed_snapshot_does_not_take_the_state_back(a: Playbook) -> None:
    a.receive("b", append(1, after=(4, 1), commit=4))
    sent = a.receive_snapshot("b", 1, "x", last=(2, 1))
    assert sent["b"].append_response.match_index == 4
    assert a.applied == ["x", "y", "z"]


def test_entries_in_a_snapshot_still_count_for_votes(a: Playbook) -> None:
    a.receive_snapshot("c", 2, "x w", last=(9, 2))
    assert not a.ask("b", request_vote(3, last=(8, 2))).granted
    assert a.ask("b", request_vote(3, last=(9, 2))).granted


def test_a_restart_from_an_own_snapshot_applies_each_entry_once(a: Playbook) -> None:
    a.receive("b", append(1, after=(4, 1), commit=3))
    a.take_snapshot()
    a.lose_power()
    assert a.applied == ["x", "y"]
    a.receive("b", append(1, after=(4, 1), commit=4))
    assert a.applied == ["x", "y", "z"]


def test_a_vote_survives_the_compaction_of_the_log(a: Playbook) -> None:
    a.receive("b", append(1, after=(4, 1), commit=4))
    assert a.ask("b", request_vote(2, last=(4, 1))).granted
    a.take_snapshot()
    a.lose_power()
    assert not a.ask("c", request_vote(2, last=(4, 1))).granted


def test_an_own_snapshot_leaves_out_a_change_of_members_that_is_not_committed(a: Playbook) -> None:
    a.receive("b", append(1, (1, voters("ab")), after=(4, 1), commit=4))
    a.take_snapshot()
    a.lose_power()
    a.receive("c", append(2, (2, "w"), after=(4, 1)))
    assert a.voters == "abc"
