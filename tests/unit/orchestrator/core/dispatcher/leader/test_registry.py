"""One session for each node id."""

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.leader.registry import SessionClaim, SessionRegistry

SUPERSEDED = dispatcher.SESSION_END_REASON_SUPERSEDED
CLONED = dispatcher.SESSION_END_REASON_CLONED
RECONNECTED = dispatcher.SESSION_END_REASON_UNSPECIFIED


def claim(session_id: str, boot_id: str, counter: int, *, via: str = "", resumed: bool = False) -> SessionClaim:
    return SessionClaim("n1", session_id, boot_id, counter, via, resumed)


def test_the_newer_boot_wins_and_the_older_one_is_notified() -> None:
    registry = SessionRegistry()
    old, new = claim("s1", "a", 1), claim("s2", "b", 2)
    assert registry.choose_active_session(old).accepted
    verdict = registry.choose_active_session(new)
    assert verdict.accepted
    assert (verdict.loser, verdict.reason) == (old, SUPERSEDED)
    late = registry.choose_active_session(claim("s3", "a", 1))
    assert not late.accepted
    assert late.reason == SUPERSEDED
    assert registry.active_session("n1") == new


def test_an_agent_that_comes_back_to_another_manager_keeps_its_place() -> None:
    registry = SessionRegistry()
    here, there = claim("s1", "a", 1, via="m1"), claim("s2", "a", 1, via="m2")
    registry.choose_active_session(here)
    verdict = registry.choose_active_session(there)
    assert verdict.accepted
    assert (verdict.loser, verdict.reason) == (here, RECONNECTED)
    assert not registry.record_session_end("n1", "s1")  # the old stream's end ends nothing
    assert registry.active_session("n1") == there


def test_old_sessions_that_are_announced_to_a_new_leader_are_ordered_by_their_beginning() -> None:
    registry = SessionRegistry()
    registry.choose_active_session(claim("0002", "a", 1, via="m2", resumed=True))
    verdict = registry.choose_active_session(claim("0001", "a", 1, via="m1", resumed=True))
    assert not verdict.accepted
    assert verdict.loser is not None
    assert verdict.loser.via == "m1"


def test_two_boots_that_claim_one_counter_alternately_are_a_clone() -> None:
    registry = SessionRegistry()
    registry.choose_active_session(claim("s1", "a", 5))
    assert registry.choose_active_session(claim("s2", "b", 5)).reason == SUPERSEDED  # may be a restored backup
    verdict = registry.choose_active_session(claim("s3", "a", 5))
    assert not verdict.accepted
    assert verdict.reason == CLONED
    assert "n1" in verdict.message
    holder = registry.active_session("n1")
    assert holder is not None
    assert holder.boot_id == "b"


def test_a_later_boot_ends_the_story_of_a_clone() -> None:
    registry = SessionRegistry()
    registry.choose_active_session(claim("s1", "a", 5))
    registry.choose_active_session(claim("s2", "b", 5))
    registry.choose_active_session(claim("s3", "c", 6))
    assert registry.choose_active_session(claim("s4", "a", 7)).accepted


def test_sessions_of_a_lost_manager_no_longer_count() -> None:
    registry = SessionRegistry()
    mine = claim("s1", "a", 1, via="m1")
    registry.choose_active_session(mine)
    assert registry.deactivate_sessions_of_manager("m1") == [mine]
    assert registry.active_session("n1") is None
    assert not any(map(registry.active_session, registry.known_nodes()))
    assert registry.choose_active_session(claim("s2", "a", 1, via="m2")).loser is None


def test_the_same_session_announced_twice_is_one() -> None:
    registry = SessionRegistry()
    registry.choose_active_session(claim("s1", "a", 1))
    verdict = registry.choose_active_session(claim("s1", "a", 1))
    assert verdict.accepted
    assert verdict.loser is None
