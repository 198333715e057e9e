"""Slow members and slow disks: the leader stays, and a dead one is still replaced within a stated time."""

import pytest

from orchestrator.core.raft import adaptive_timeouts
from orchestrator.core.raft.engine import RaftRole
from tests.support.simulations.raft import world
from tests.support.simulations.raft.hosts import TIMINGS, Host
from tests.support.simulations.raft.runs import settled

pytestmark = pytest.mark.slow

SLOW_TICK = 0.1  # seconds, at most; messages are up to 0.6 s late
LONGEST_ELECTION = (
    3 * TIMINGS.election_max * adaptive_timeouts.MAXIMUM_FACTOR
)  # seconds: one timeout, and two for the votes


def slow_down(made: world.World, who: str) -> None:
    """Slow members tick late and take messages in late."""
    leader = made.leader()
    followers = [host for host in made.hosts.values() if host is not leader]
    if who == "all disks":
        for host in made.hosts.values():
            host.slow_disk_until = float("inf")
        return
    slow_hosts = {"a follower": followers[:1], "all followers": followers, "all": list(made.hosts.values())}[who]
    for slow in slow_hosts:
        slow.slowness = SLOW_TICK
        for other in made.hosts:
            made.network.slow_until[other, slow.name] = float("inf")


def recover(made: world.World) -> None:
    made.network.slow_until.clear()
    for host in made.hosts.values():
        host.slowness = host.slow_disk_until = 0.0


def leaders_lost(made: world.World, seconds: float) -> int:
    """How many leaders are deposed while clients write for so long."""
    lost, leader, until = 0, made.leader(), made.now + seconds
    while made.now < until:
        made.step(faults=False)
        if leader is None:
            leader = made.leader()
        elif leader.core is None or leader.core.role is not RaftRole.LEADER:
            lost, leader = lost + 1, None
    return lost


def seconds_without_leader(made: world.World) -> float:
    """How long the others need to replace the leader, which falls silent."""
    leader, began = made.leader(), made.now
    assert leader is not None
    others = [host for host in made.hosts.values() if host is not leader]
    for other in others:
        made.network.cut(leader.name, other.name, both=True)
    while not any(host.core.role is RaftRole.LEADER for host in others):
        made.step(faults=False)
        assert made.now - began < 60
    return made.now - began


def slow_world(who: str) -> tuple[world.World, Host]:
    made, leader, *_ = settled()
    slow_down(made, who)
    return made, leader


@pytest.mark.parametrize("who", ["a follower", "all followers", "all", "all disks"])
def test_slow_members_keep_their_leader(who: str) -> None:
    with world.small_scale():
        made, _ = slow_world(who)
        assert leaders_lost(made, 70) == 0
        assert seconds_without_leader(made) < LONGEST_ELECTION


@pytest.mark.parametrize("who", ["leader", "all"])
def test_a_leader_stays_if_members_are_starved_of_cpu_now_and_then(who: str) -> None:
    made, leader, *_ = settled()
    for host in [leader] if who == "leader" else made.hosts.values():
        host.preempted = 0.001
    assert leaders_lost(made, 200) == 0


@pytest.mark.parametrize("who", ["all followers", "all"])
def test_with_fixed_timeouts_slow_members_lose_one_leader_after_the_other(
    who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So these scenarios are slow enough to show something."""
    monkeypatch.setattr(adaptive_timeouts, "MAXIMUM_FACTOR", 1)
    with world.small_scale():
        made, _ = slow_world(who)
        assert leaders_lost(made, 60) > 8


def test_a_leader_that_stands_still_is_replaced_although_its_kernel_accepts_connections() -> None:
    made, leader, *others = settled()
    leader.paused_until = float("inf")
    began = made.now
    while not any(host.core.role is RaftRole.LEADER for host in others):
        made.step(faults=False, clients=False)
        assert made.now - began < LONGEST_ELECTION


def test_members_that_recovered_replace_a_dead_leader_as_soon_as_ever() -> None:
    with world.small_scale():
        made, _ = slow_world("all")
        leaders_lost(made, 20)
        recover(made)
        assert leaders_lost(made, 60) == 0
        assert seconds_without_leader(made) < 1.0


def test_one_slow_follower_does_not_delay_the_election_by_the_others() -> None:
    with world.small_scale():
        made, leader = slow_world("a follower")
        leaders_lost(made, 20)
        assert leader.core.timings == TIMINGS


def test_healthy_members_keep_the_usual_timings_when_leadership_moves() -> None:
    """An unanswered request was once taken for one that the next answer, much later, was for."""
    made, *_ = settled()
    for _ in range(6):
        made.faults.transfer()
        for _ in range(200):
            made.step(faults=False, clients=False)
    assert all(host.core.timings == TIMINGS for host in made.hosts.values())
