"""A follower's log matches its leader's, and it acknowledges and commits only what it has compared and synced."""

import pytest
from swarm.basics.errors import NotLeader

from orchestrator.core.raft.replication import CommittedEntryConflict
from tests.support.raft.playbook import Playbook, append, voters


@pytest.fixture
def a() -> Playbook:
    """A follower with the entries 2 and 3 of term 1. Neither is committed."""
    follower = Playbook(voters("abc"))
    follower.receive("b", append(1, (1, "x"), (1, "y")))
    return follower


def test_entries_are_refused_if_the_previous_entry_has_another_term(a: Playbook) -> None:
    response = a.ask("c", append(3, (3, "z"), after=(3, 2), commit=4))
    assert response.mismatch and not response.success
    assert (a.log, a.applied) == (["x", "y"], [])


def test_entries_are_refused_if_the_previous_entry_is_missing(a: Playbook) -> None:
    response = a.ask("b", append(1, (1, "z"), after=(4, 1), commit=5))
    assert response.mismatch and not response.success
    assert (a.log, a.applied) == (["x", "y"], [])


def test_entries_of_an_earlier_leader_are_refused(a: Playbook) -> None:
    a.receive("c", append(2))
    response = a.ask("b", append(1, (1, "z"), after=(3, 1), commit=4))
    assert (response.success, response.term) == (False, 2)
    assert (a.log, a.applied) == (["x", "y"], [])


def test_a_conflict_removes_the_entry_and_all_later_ones_for_good(a: Playbook) -> None:
    assert a.lose_power_after_sending(lambda: a.receive("c", append(2, (2, "z")))).append_response.match_index == 2
    assert a.log == ["z"]


def test_a_delayed_message_does_not_remove_later_entries(a: Playbook) -> None:
    assert a.ask("b", append(1, (1, "x"))).success
    assert a.log == ["x", "y"]


def test_only_entries_that_the_message_verified_are_acknowledged(a: Playbook) -> None:
    assert a.ask("c", append(2, after=(2, 1))).match_index == 2


def test_only_entries_that_the_message_verified_are_committed(a: Playbook) -> None:
    a.receive("c", append(2, after=(2, 1), commit=3))  # the entry 3 of this leader is not "y"
    assert a.applied == ["x"]
    a.receive("c", append(2, (2, "z"), after=(2, 1), commit=3))
    assert a.applied == ["x", "z"]


def test_entries_are_applied_once_in_order_and_only_after_their_commit(a: Playbook) -> None:
    assert a.applied == []
    for commit, applied in [(2, ["x"]), (3, ["x", "y"]), (2, ["x", "y"]), (3, ["x", "y"])]:
        a.receive("b", append(1, after=(3, 1), commit=commit))
        assert (a.applied, a.core.commit_index) == (applied, len(applied) + 1)


def test_a_follower_stops_instead_of_replacing_a_committed_entry(a: Playbook) -> None:
    a.receive("b", append(1, after=(3, 1), commit=3))
    with pytest.raises(CommittedEntryConflict):
        a.receive("c", append(2, (2, "z"), after=(2, 1)))
    assert a.log == ["x", "y"]


def test_entries_are_synced_before_they_are_acknowledged(a: Playbook) -> None:
    sent = a.lose_power_after_sending(lambda: a.receive("b", append(1, (1, "z"), after=(3, 1))))
    assert sent.append_response.match_index == 4
    assert a.log == ["x", "y", "z"]


def test_an_acknowledgement_is_dropped_if_a_later_leader_replaces_its_entry_before_the_sync(a: Playbook) -> None:
    a.core.message_received("b", append(1, (1, "z"), after=(3, 1)))
    assert set(a.receive("c", append(2, (2, "w"), after=(3, 1)))) == {"c"}


def test_a_follower_refuses_writes(a: Playbook) -> None:
    (answer,) = a.write("z")
    assert isinstance(answer, NotLeader)
    assert a.log == ["x", "y"]
