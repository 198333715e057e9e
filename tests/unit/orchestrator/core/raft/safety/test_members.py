"""Members change one at a time, so the majorities before and after a change overlap."""

import math

from swarm.basics.errors import FailedPrecondition

from orchestrator.core.consensus import Committed, Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.configurations import Change
from orchestrator.core.raft.proposals import Proposal
from tests.support.raft.playbook import Playbook, append, voters


def add(name: str) -> Change:
    return lambda current: membership.with_learner(current, Member(name, f"{name}:1"))


def remove(name: str) -> Change:
    return lambda current: membership.without_member(current, name, reachable=membership.voters(current))


def is_refused(answers: list) -> bool:
    return [type(answer) for answer in answers] == [FailedPrecondition]


def test_a_change_is_refused_until_the_previous_one_is_committed() -> None:
    a = Playbook(voters("abcde"))
    a.lead()
    a.change_members(remove("e"))
    assert is_refused(a.change_members(remove("d")))
    assert a.voters == "abcd"
    a.acknowledge("bc")
    a.change_members(remove("d"))
    assert a.voters == "abc"


def test_a_new_leader_changes_no_member_before_it_has_committed_an_entry() -> None:
    a = Playbook(voters("abcd"))
    a.elect()
    assert is_refused(a.change_members(remove("d")))
    assert a.voters == "abcd"


def test_a_leader_does_not_remove_itself() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    assert is_refused(a.change_members(remove("a")))
    assert a.voters == "abc"


def test_a_removed_member_does_not_count_for_its_own_removal() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    answers = a.change_members(remove("c"))
    a.acknowledge("c")
    assert answers == []
    a.acknowledge("b")
    assert answers == [Committed(3, b"")]


def test_a_learner_gets_its_vote_when_it_holds_the_committed_entry_that_adds_it() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    a.change_members(add("d"))
    a.acknowledge("b")
    a.acknowledge("d", 2)
    assert a.voters == "abc"
    a.acknowledge("d", 3)
    assert a.voters == "abcd"


def test_learners_are_promoted_one_at_a_time_and_count_at_once() -> None:
    a = Playbook(add("e")(add("d")(voters("abc"))))
    a.lead()
    a.acknowledge("de", 2)
    assert a.voters == "abcd"
    a.acknowledge("be", 3)  # two of four voters hold the promotion
    assert a.voters == "abcd"
    a.acknowledge("d", 3)
    assert a.voters == "abcde"


def test_a_change_is_in_force_from_its_append_until_its_truncation() -> None:
    a = Playbook(voters("abcd"))
    a.receive("b", append(1, (1, voters("abc"))))
    assert set(a.time_out()) == {"b", "c"}
    a.receive("d", append(2, (2, "x")))
    assert set(a.time_out()) == {"b", "c", "d"}


def test_a_change_that_is_not_committed_is_in_force_after_a_restart() -> None:
    a = Playbook(voters("abcd"))
    a.receive("b", append(1, (1, voters("abc"))))
    a.lose_power()
    assert set(a.time_out()) == {"b", "c"}


def test_the_last_voter_syncs_the_removal_of_the_other_before_it_commits_it() -> None:
    a = Playbook(voters("ab"))
    a.lead()
    answers = []
    a.core.change_configuration(remove("b"), Proposal(b"", math.inf, answers.append))
    a.lose_power_before_writing()
    assert (answers, a.voters) == ([], "ab")
