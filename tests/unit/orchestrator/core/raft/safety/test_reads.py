"""A read sees every write that was acknowledged before it began."""

import pytest

from orchestrator.core.consensus import Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.reads import PendingReads
from tests.support.raft.playbook import TIMINGS, Playbook, append, voters


@pytest.mark.parametrize(("members", "needed"), [("ab", "b"), ("abc", "b"), ("abcd", "bc"), ("abcde", "bc")])
def test_a_read_waits_until_a_majority_confirms_the_leader(members: str, needed: str) -> None:
    a = Playbook(voters(members))
    a.lead()
    answers = a.read()
    for follower in needed:
        assert answers == []
        a.acknowledge(follower)
    assert answers == [2]


def test_a_response_to_a_message_from_before_the_read_confirms_nothing() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    delayed = {follower: a.acknowledgement(follower, 2) for follower in "bc"}
    answers = a.read()
    for follower, response in delayed.items():
        a.receive(follower, response)
    assert answers == []


def test_a_response_of_a_learner_confirms_nothing() -> None:
    a = Playbook(membership.with_learner(voters("abc"), Member("d", "d:1")))
    a.lead()
    answers = a.read()
    a.acknowledge("d", 1)
    assert answers == []


def test_a_new_leader_answers_reads_only_after_it_has_committed_an_entry() -> None:
    a = Playbook(voters("abc"))
    a.receive("b", append(1, (1, "x")))  # b may have committed this
    a.elect()
    answers = a.read()
    a.acknowledge("c", 2)
    assert answers == []
    a.acknowledge("c", 3)
    a.acknowledge("c", 3)
    assert (answers, a.applied) == ([3], ["x"])


def test_a_deposed_leader_refuses_its_waiting_reads() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    answers = a.read()
    a.receive("c", append(2))
    assert answers == [None]


def test_a_partitioned_leader_refuses_its_waiting_reads() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    answers = a.read()
    a.wait(2 * TIMINGS.quorum)
    assert answers == [None]


def test_a_follower_refuses_reads() -> None:
    a = Playbook(voters("abc"))
    a.receive("b", append(1, (1, "x"), commit=2))
    assert a.read() == [None]


def test_a_confirmed_read_waits_until_its_commit_index_is_applied() -> None:
    reads, answers = PendingReads(), []
    reads.add(answers.append)
    reads.assign_sequence_to_new_reads(next_sequence=1, commit_index=7)
    reads.answer_confirmed_reads(proven_sequence=1, applied_index=6)
    assert answers == []
    reads.answer_confirmed_reads(proven_sequence=1, applied_index=7)
    assert answers == [7]
