"""What a run can play. Each play takes a number, and returns the scenario that it has run."""

import asyncio
from functools import partial

from tests.support.simulations.swarm import clocks, forge, gaps, growth, moves, rules
from tests.support.simulations.swarm.faults import NoSuchCommit
from tests.support.simulations.swarm.overlaps.play import two_operators
from tests.support.simulations.swarm.scenario import Scenario, simulate
from tests.support.simulations.swarm.shop import Traits

WARM_UP, MEASURED = 8, 3  # days of the long run

# These have limits that a run would take too long to reach.
BOUNDED = {
    *("Store._requests", "Store._request_order", "AppliedRequest.written"),  # MAX_REQUESTS
    "AuditLog._shares",  # CHANGE_BYTES
    "HealthSeries._points",  # six hours
    "swarm.v1.SourceStatus.rolled_back",  # KEPT_ROLLED_BACK
}


def random_history(seed):
    return simulate(seed, Scenario.play)


def good_release(number):
    """A push is built, rehearsed and released. See `_losing_leader` for the number."""
    traits = Traits(has_database=True, is_rehearsed=True, follows_git=True)
    return simulate(0, partial(_losing_leader, number, flaw=""), traits)


def bad_release(number):
    """A push is released, fails, and is rolled back."""
    traits = Traits(has_volume=True, follows_git=True)
    return simulate(0, partial(_losing_leader, number, flaw="crashes"), traits)


async def _losing_leader(number, scenario, *, flaw):
    """The leader is lost before the first commit of the push for 0, after it for 1, before the second for 2, and so on.

    All numbers have the same history until then. The release must end as it would have without that."""
    await scenario.go_live()
    history, world = scenario.history, scenario.world
    before = history.changes[-1].setup.build
    fault = world.in_background(scenario.faults.lose_leader_at(number // 2 + 1, is_committed=number % 2 == 1))
    pushed = await scenario.operators.release_build("ann", flaw)
    await scenario.judge()
    if not fault.done():
        raise NoSuchCommit
    builds = [each.setup.build for each in history.changes[2:]]
    running = {each.program for each in scenario.site.web_servers()}
    if builds != ([pushed, before] if flaw else [pushed]) or running != {builds[-1]}:
        world.fail(rules.NO_WORSE, f"the service got {list(map(str, builds))}, and {list(map(str, running))} runs")
    await scenario.check_no_leftovers()


def long_run(seed):
    """The same day again and again. Once the histories are full, nothing may grow any more."""
    traits = Traits(has_database=True, is_rehearsed=True, follows_git=True, follows_images=True)
    return simulate(seed, _many_days, traits)


async def _many_days(scenario):
    await scenario.go_live()
    measured = []
    for days in (WARM_UP, MEASURED, MEASURED):
        for _ in range(days):
            await _day(scenario)
        measured.append(growth.sizes(scenario.world))
    first, second, third = measured
    growing = [name for name in third if min(second[name] - first[name], third[name] - second[name]) >= MEASURED]
    if growing := [f"{name} ({first[name]}, {second[name]}, {third[name]})" for name in growing if name not in BOUNDED]:
        scenario.world.fail(rules.NO_GROWTH, ", ".join(growing))


async def _day(scenario):
    operators = scenario.operators
    await asyncio.gather(operators.release_build("ann", ""), scenario.faults.lose_leader_soon())
    await scenario.judge()
    await operators.release_build("ann", "crashes")
    await scenario.judge()
    await operators.roll_back("bob")
    await operators.resume("bob")
    await scenario.judge()


PLAYS = {
    "random": random_history,
    "good-release": good_release,
    "bad-release": bad_release,
    "long": long_run,
    "data": forge.restore_with_faults,
    "restore": forge.restore_losing_leader,
    "failing-restores": forge.failing_restores,
    "partial-sets": forge.partial_sets,
    "move": moves.move_losing_leader,
    "failover": moves.failovers,
    "short-gaps": gaps.short_gaps,
    "any-gaps": gaps.any_gaps,
    "clocks": clocks.clock_steps,
    "operators": two_operators,
}
