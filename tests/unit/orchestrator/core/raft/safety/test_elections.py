"""A term has at most one leader, and that leader holds every committed entry."""

import pytest
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.replication import CommittedEntryConflict
from tests.support.raft.playbook import TIMINGS, Playbook, append, request_vote, vote, voters


@pytest.mark.parametrize(("members", "needed"), [("ab", "b"), ("abc", "b"), ("abcd", "bc"), ("abcde", "bc")])
def test_a_candidate_needs_the_votes_of_more_than_half_of_the_voters(members: str, needed: str) -> None:
    a = Playbook(voters(members))
    term = a.campaign()
    for voter in needed:
        assert not a.leads
        a.receive(voter, vote(term))
    assert a.leads


def test_a_repeated_vote_counts_once() -> None:
    a = Playbook(voters("abcde"))
    term = a.campaign()
    a.receive("b", vote(term))
    a.receive("b", vote(term))
    assert not a.leads


def test_refusals_and_prevotes_do_not_count_as_votes() -> None:
    a = Playbook(voters("abc"))
    term = a.campaign()
    a.receive("b", vote(term, granted=False))
    a.receive("c", vote(term, prevote=True))
    assert not a.leads


def test_votes_of_an_earlier_election_do_not_count() -> None:
    a = Playbook(voters("abcde"))
    earlier = a.campaign()
    a.receive("b", vote(earlier))
    term = a.campaign()
    a.receive("c", vote(earlier))
    a.receive("d", vote(term))
    assert not a.leads
    a.receive("e", vote(term))
    assert a.leads


def test_votes_of_learners_and_strangers_do_not_count() -> None:
    a = Playbook(membership.with_learner(voters("abc"), Member("d", "d:1")))
    term = a.campaign()
    a.receive("d", vote(term))
    a.receive("z", vote(term))
    assert not a.leads


def test_a_member_votes_for_one_candidate_in_a_term() -> None:
    a = Playbook(voters("abc"))
    assert a.ask("b", request_vote(1)).granted
    assert not a.ask("c", request_vote(1)).granted
    assert a.ask("b", request_vote(1)).granted
    assert a.ask("c", request_vote(2)).granted


def test_a_vote_is_synced_before_it_is_sent() -> None:
    a = Playbook(voters("abc"))
    assert a.lose_power_after_sending(lambda: a.receive("b", request_vote(1))).vote.granted
    assert not a.ask("c", request_vote(1)).granted


def test_a_candidate_syncs_its_own_vote_before_it_asks_for_others() -> None:
    a = Playbook(voters("abc"))
    a.time_out()
    request = a.lose_power_after_sending(lambda: a.receive("b", vote(1, prevote=True))).request_vote
    assert (request.term, request.prevote) == (1, False)
    assert not a.ask("c", request_vote(1)).granted


def test_a_candidate_of_an_earlier_term_gets_no_vote_even_after_a_power_loss() -> None:
    a = Playbook(voters("abc"))
    a.lose_power_after_sending(lambda: a.receive("b", append(5)))
    response = a.ask("c", request_vote(4))
    assert (response.granted, response.term) == (False, 5)


@pytest.mark.parametrize("prevote", [False, True], ids=["vote", "prevote"])
@pytest.mark.parametrize(
    ("last", "granted"),
    [
        pytest.param((9, 1), False, id="longer-but-older"),
        pytest.param((3, 2), False, id="shorter"),
        pytest.param((4, 2), True, id="equal"),
        pytest.param((2, 3), True, id="shorter-but-newer"),
    ],
)
def test_only_a_candidate_with_an_up_to_date_log_gets_a_vote(
    last: tuple[int, int], granted: bool, prevote: bool
) -> None:
    a = Playbook(voters("abc"))
    a.receive("b", append(2, (1, "x"), (2, "y"), (2, "z")))  # the last entry is 4, of term 2
    a.time_out()
    assert a.ask("c", request_vote(4, last=last, prevote=prevote)).granted == granted


def test_a_member_that_lost_its_log_neither_votes_nor_campaigns() -> None:
    configuration = voters("abc")
    membership.member(configuration, "a").log_id = "the-lost-log"
    a = Playbook(configuration)
    assert not a.time_out()
    assert not a.ask("b", request_vote(1)).granted


def test_a_learner_does_not_campaign() -> None:
    a = Playbook(membership.with_learner(voters("bc"), Member("a", "a:1")))
    assert not a.time_out()


def test_a_partitioned_member_does_not_raise_its_term() -> None:
    a = Playbook(voters("abc"))
    assert a.wait(10 * TIMINGS.election_max)["b"].request_vote.prevote
    assert a.core.term == 0


def test_a_follower_refuses_prevotes_while_it_hears_its_leader() -> None:
    a = Playbook(voters("abc"))
    a.receive("b", append(1))
    assert not a.ask("c", request_vote(2, prevote=True)).granted
    a.time_out()
    assert a.ask("c", request_vote(2, prevote=True)).granted
    assert a.core.term == 1


@pytest.mark.parametrize(
    "message",
    [append(2), request_vote(2), vote(2, granted=False), pb.RaftMessage(append_response=pb.AppendResponse(term=2))],
    ids=lambda message: message.WhichOneof("kind"),
)
def test_a_leader_steps_down_when_it_sees_a_later_term(message: pb.RaftMessage) -> None:
    a = Playbook(voters("abc"))
    a.lead()
    a.receive("b", message)
    assert (a.leads, a.core.term) == (False, 2)


def test_a_candidate_that_has_heard_the_winner_ignores_late_votes() -> None:
    a = Playbook(voters("abc"))
    term = a.campaign()
    a.receive("b", append(term))
    a.receive("c", vote(term))
    assert not a.leads


def test_a_leader_stops_if_another_member_leads_the_same_term() -> None:
    a = Playbook(voters("abc"))
    a.lead()
    with pytest.raises(CommittedEntryConflict):
        a.receive("b", append(a.core.term))


def test_only_the_current_leader_can_hand_its_leadership_over() -> None:
    def take_over(term: int) -> pb.RaftMessage:
        return pb.RaftMessage(timeout_now=pb.TimeoutNow(term=term))

    a = Playbook(voters("abc"))
    a.receive("b", append(2))
    assert not a.receive("b", take_over(1))
    assert not a.receive("c", take_over(2))
    assert a.receive("b", take_over(2))["c"].request_vote.term == 3
    assert not a.leads
