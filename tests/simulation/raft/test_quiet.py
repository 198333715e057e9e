"""While nothing is written, heartbeats are rare. A lost leader is still replaced, and soon if a caller waits for it."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.engine import RaftRole
from tests.support.simulations.raft import hosts, world
from tests.support.simulations.raft.hosts import TIMINGS, Host
from tests.support.simulations.raft.runs import settled

VOTES = 0.15  # seconds for the messages of one election
ELECTION = TIMINGS.election_max + VOTES


def seconds_until(made: world.World, condition: Callable[[], object]) -> float:
    began = made.now
    while not condition():
        made.step(faults=False, clients=False)
        assert made.now < began + 10
    return made.now - began


def in_a_pause() -> tuple[world.World, Host, Host, Host]:
    """The pause has just begun."""
    made, leader, *others = settled()
    seconds_until(made, lambda: not leader.core.paused_until)
    seconds_until(made, lambda: leader.core.paused_until)
    return made, leader, *others  # type: ignore[return-value]


def sent_during(made: world.World, seconds: float, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The messages of all members, by kind."""
    kinds: Counter[str] = Counter()
    encode = Host.encode

    def counted(message: pb.RaftMessage) -> Any:
        kinds[str(message.WhichOneof("kind"))] += 1
        return encode(message)

    with monkeypatch.context() as patch:
        patch.setattr(Host, "encode", staticmethod(counted))
        made.idle(seconds)
    return kinds


def cut_off(made: world.World, lost: Host) -> None:
    for name in made.hosts.keys() - {lost.name}:
        made.network.cut(lost.name, name, both=True)


def leads(*members: Host) -> Callable[[], bool]:
    return lambda: any(host.core.role is RaftRole.LEADER for host in members)


def test_idle_members_exchange_one_heartbeat_in_each_quiet_period(monkeypatch: pytest.MonkeyPatch) -> None:
    made, leader, *_ = in_a_pause()
    sent = sent_during(made, 20 * TIMINGS.quiet, monkeypatch)
    assert sent.keys() == {"append_entries", "append_response"}
    assert 2 * 18 <= sent["append_entries"] <= 2 * 20
    assert leader.core.role is RaftRole.LEADER


def test_all_members_count_as_reachable_throughout_a_pause() -> None:
    made, leader, *_ = in_a_pause()
    for _ in range(100):
        made.step(faults=False, clients=False)
        assert leader.core.recently_responding_ids() == made.hosts.keys()


def test_a_cut_off_leader_is_replaced_after_the_pause_and_steps_down() -> None:
    made, leader, *others = in_a_pause()
    cut_off(made, leader)
    waited = seconds_until(made, leads(*others))
    assert TIMINGS.quiet < waited < TIMINGS.quiet + ELECTION
    assert waited + seconds_until(made, lambda: not leads(leader)()) < TIMINGS.quiet + ELECTION


def test_a_waiting_caller_gets_a_new_leader_without_the_pause() -> None:
    made, leader, one, other = in_a_pause()
    cut_off(made, leader)
    one.links.post(one.core.check_leader)
    assert seconds_until(made, leads(one, other)) < ELECTION


def test_a_killed_leader_is_replaced_without_the_pause() -> None:
    made, leader, *others = in_a_pause()
    leader.crashed()
    assert seconds_until(made, leads(*others)) < TIMINGS.lost_leader_max + VOTES


def test_a_cut_off_leader_steps_down_without_the_pause_if_it_has_a_write() -> None:
    made, leader, *_ = in_a_pause()
    cut_off(made, leader)
    made.clients.write(leader)
    assert seconds_until(made, lambda: not leads(leader)()) < TIMINGS.quorum + TIMINGS.heartbeat


def test_a_check_of_a_live_leader_costs_a_few_heartbeats_and_no_election(monkeypatch: pytest.MonkeyPatch) -> None:
    made, leader, one, _ = in_a_pause()
    one.links.post(one.core.check_leader)
    sent = sent_during(made, TIMINGS.quiet - TIMINGS.heartbeat, monkeypatch)
    assert sent.keys() == {"check_leader", "append_entries", "append_response"}
    assert sent["append_entries"] <= 4 and leader.core.paused_until


def test_a_follower_that_cannot_reach_the_leader_does_not_depose_it() -> None:
    made, leader, one, other = in_a_pause()
    term = leader.core.term
    made.network.cut(leader.name, one.name, both=True)
    one.links.post(one.core.check_leader)
    made.idle(5)
    assert (leader.core.role, leader.core.term, other.core.leader_node.id) == (RaftRole.LEADER, term, leader.name)


def test_leadership_is_handed_over_during_a_pause() -> None:
    made, _, one, _ = in_a_pause()
    made.faults.transfer(one.name)
    assert seconds_until(made, leads(one)) < VOTES


def test_a_long_pause_has_fewer_heartbeats_and_delays_no_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosts, "TIMINGS", replace(TIMINGS, quiet_periods=5))
    made, leader, one, other = in_a_pause()
    assert sent_during(made, 22 * TIMINGS.quiet, monkeypatch)["append_entries"] == 2 * 4
    cut_off(made, leader)
    for host in (leader, one):
        host.links.post(host.core.check_leader)
    assert seconds_until(made, lambda: leads(one, other)() and not leads(leader)()) < ELECTION
