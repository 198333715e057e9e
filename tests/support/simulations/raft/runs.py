"""Starts a world without faults, or plays the whole history of a seed."""

from collections import Counter

from tests.support.simulations.raft import world
from tests.support.simulations.raft.hosts import Host

STEPS = 3000


def settled() -> tuple[world.World, Host, Host, Host]:
    """Three members without faults: the world, the leader, the others."""
    made = world.World(1, world.Options(rude_callers=False))
    for _ in range(60):
        made.step(faults=False, clients=False)
    leader = made.leader()
    assert leader is not None
    one, other = (host for host in made.hosts.values() if host is not leader)
    return made, leader, one, other


def run_kind(seed: int, steps: int = STEPS) -> Counter[str]:
    """Seeds alternate between three members, five members, and changing members. Even seeds have lulls."""
    kind, lulls = seed % 3, seed % 2 == 0
    return world.run(seed, members=5 if kind == 1 else 3, steps=steps, change_members=kind == 2, lulls=lulls).counts
