"""The forge's hosts are out of reach for a while. Its two volumes have failover, and are on different hosts.

Without an orchestrator, the site would serve again as soon as the network works. After a short gap, ours must do as well.
"""

import asyncio

from tests.support.simulations.swarm.forge import RETURNS, simulate
from tests.support.simulations.swarm.moves import BY_ITSELF, EVERY, CopiedForge
from tests.support.simulations.swarm.rules import NO_WORSE

HARMLESS = 10.0  # seconds; a lease outlasts such a gap
LONGEST = 45.0  # seconds; the copies have taken over by then
GAPS = 8


def short_gaps(seed):
    """They hit one host, or the switch. No container restarts, and the site serves a second after each."""

    async def play(forge):
        world, rng = forge.world, forge.rng
        await _go_live(forge)
        running = _running(world)
        for _ in range(GAPS):
            hosts = list(world.hosts.values()) if rng.random() < 0.2 else [forge.faults.any_host()]
            await forge.faults.gap(hosts, rng.uniform(0.5, HARMLESS))
            if not await forge.serves_within(1):
                world.fail(NO_WORSE, "the site is still down a second after the gap")
            await asyncio.sleep(rng.uniform(8, 20))
            if _running(world) != running:
                world.fail(NO_WORSE, "the gap has restarted a container")

    return simulate(seed, play, CopiedForge)


def any_gaps(seed):
    """A host returns for moments, while leaders change. Each volume keeps at most one writer, and the site returns."""

    async def play(forge):
        world, rng = forge.world, forge.rng
        await _go_live(forge)
        forge.may_differ, host = True, forge.faults.any_host()
        for _ in range(GAPS):
            election = world.in_background(_lose_leader(forge, rng.uniform(0, LONGEST)))
            await forge.faults.gap([host], rng.uniform(0.5, LONGEST))
            await asyncio.sleep(rng.uniform(0.1, 5))
            election.cancel()
        if not await forge.serves_within(BY_ITSELF):
            world.fail(RETURNS, "the site stays down")

    return simulate(seed, play, CopiedForge)


async def _go_live(forge):
    await forge.go_live()
    await asyncio.sleep(2 * EVERY)  # for the first copies


async def _lose_leader(forge, delay):
    await asyncio.sleep(delay)
    await forge.faults.lose_leader_soon()


def _running(world):
    return [each for each in world.containers() if each.is_running]
