"""A leader commits an entry only when no later leader can lack it, and tells each caller the truth."""

import pytest
from swarm.basics.errors import OutcomeUnknown, Unavailable

from orchestrator.core.consensus import Committed, Member
from orchestrator.core.raft import membership
from tests.support.raft.playbook import TIMINGS, Playbook, append, voters


@pytest.mark.parametrize(("members", "needed"), [("ab", "b"), ("abc", "b"), ("abcd", "bc"), ("abcde", "bc")])
def test_a_write_is_committed_when_more_than_half_of_the_voters_hold_it(members: str, needed: str) -> None:
    a = Playbook(voters(members))
    a.lead()
    answers = a.write("x")
    for follower in needed:
        assert (answers, a.applied) == ([], [])
        a.acknowledge(follower)
    assert (answers, a.applied) == ([Committed(3, b"")], ["x"])


def test_a_repeated_acknowledgement_counts_once() -> None:
    a = Playbook(voters("abcde"))
    a.lead()
    answers = a.write("x")
    a.acknowledge("bb")
    assert answers == []


def test_acknowledgements_of_learners_do_not_count() -> None:
    a = Playbook(membership.with_learner(voters("abc"), Member("d", "d:1")))
    a.lead()
    answers = a.write("x")
    a.acknowledge("d")
    assert answers == []


def test_an_entry_of_an_earlier_term_is_committed_only_with_one_of_the_own_term() -> None:
    """Figure 8 of the Raft paper: a majority holds entry 2, but a later leader could still replace it."""
    a = Playbook(voters("abc"))
    a.receive("b", append(1, (1, "x")))
    a.elect()
    a.acknowledge("bc", 2)
    assert (a.applied, a.is_ready) == ([], False)
    a.acknowledge("c", 3)
    assert (a.applied, a.is_ready) == (["x"], True)


def test_an_acknowledgement_of_an_earlier_term_does_not_count() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    a.write("x")
    a.write("y")
    delayed = a.acknowledgement("b", 4)
    a.receive("c", append(2, (2, "z"), after=(2, 1)))
    a.elect()  # entry 4 is now the first entry of term 3, which b has never seen
    a.receive("b", delayed)
    assert a.applied == []
    a.acknowledge("b", 4)
    assert a.applied == ["z"]


def test_a_leader_forgets_the_acknowledgements_of_its_earlier_term() -> None:
    a = Playbook(voters("abcde"))
    a.lead()
    a.write("x")
    a.write("y")
    a.acknowledge("b", 4)
    a.receive("c", append(2, (2, "z"), after=(2, 1)))
    a.elect()
    a.acknowledge("d", 4)
    assert a.applied == []


@pytest.mark.parametrize(("members", "followers"), [("a", ""), ("abc", "b")])
def test_a_leader_syncs_its_own_copy_of_a_committed_write(members: str, followers: str) -> None:
    a = Playbook(voters(members))
    if followers:
        a.lead()
    answers = a.write("x")
    a.acknowledge(followers)
    assert answers == [Committed(3, b"")]
    a.lose_power()
    assert a.log == ["x"]


def test_a_write_that_a_later_leader_replaced_is_refused_once_the_replacement_is_committed() -> None:
    a = Playbook(voters("abcde"))
    a.lead()
    answers = a.write("x")
    a.receive("c", append(2, (2, "z"), after=(2, 1)))
    assert answers == []  # another member may still hold "x", and commit it as the next leader
    a.receive("c", append(2, after=(3, 2), commit=3))
    assert [type(answer) for answer in answers] == [Unavailable]
    assert a.applied == ["z"]


def test_a_write_that_a_later_leader_commits_succeeds() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    answers = a.write("x")
    a.receive("c", append(2, (2, "z"), after=(3, 1), commit=4))
    assert answers == [Committed(3, b"")]


def test_a_partitioned_leader_steps_down_and_reports_an_unknown_outcome() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    answers = a.write("x")
    a.wait(2 * (TIMINGS.quorum + TIMINGS.outcome_timeout))
    assert [type(answer) for answer in answers] == [OutcomeUnknown]
    assert (a.leads, a.applied) == (False, [])
