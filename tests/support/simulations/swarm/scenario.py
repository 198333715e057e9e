"""One run: the shop goes live, has some eventful rounds, and is then repaired."""

import asyncio
import random
import tempfile
from pathlib import Path

from tests.soak.promises import Promise
from tests.support.simulations.swarm import rules
from tests.support.simulations.swarm.faults import Faults
from tests.support.simulations.swarm.history import History
from tests.support.simulations.swarm.operators import USERS, Operators
from tests.support.simulations.swarm.shop import STACK, Traits
from tests.support.simulations.swarm.site import Site
from tests.support.simulations.swarm.world import World

ROUNDS = 3
QUIET = 45.0  # seconds without news after which the swarm is at rest
STUCK = 120.0  # the same while a release or rehearsal is unfinished
RECOVERY = 400.0  # seconds in which a site that can serve must do so; restarts have a backoff
GAPS = ((0.0, 1.0), (1.0, 10.0), (10.0, 25.0))  # seconds between two actions


class Scenario:
    def __init__(self, world, traits=None):
        self.world, self.rng = world, random.Random(world.seed)
        self.traits = traits or Traits.drawn(self.rng)
        self.site, self.history = Site(world, self.traits), History(world)
        self.operators = Operators(world, self.traits, self.site, self.history, self.rng)
        self.faults = Faults(world, self.site, self.rng)
        self.rules = rules.Rules(world, self.traits, self.site, self.history, self.operators)
        world.log.on_commit = self.history.note
        # With only a few kinds of each, the same ones meet often, and in many orders.
        self._changes = self.rng.sample(self.operators.changes(), 2)
        self._interventions = [self.operators.roll_back, *self.rng.sample(self.operators.interventions(), 2)]
        self._faults = self.rng.sample(self.faults.kinds(), 2)

    async def play(self):
        await self.go_live()
        for number in range(1, ROUNDS + 1):
            self.world.tell(f"--- round {number}")
            await self._round()
        await self.repair()

    async def go_live(self):
        self.world.tell(f"the shop: {self.traits}")
        self.world.in_background(self.site.visit())
        await self.operators.go_live(USERS[0])
        if not await self._until(lambda: self.site.serves and len(self.history.ever_served) == 2, QUIET):
            self.world.fail(rules.NO_WORSE, "the shop has not gone live")

    async def _round(self):
        """One user changes the shop, and others interfere. They may overlap each other and a fault."""
        rng, start = self.rng, self.world.in_background
        first, *others = rng.sample(USERS, rng.randint(2, len(USERS)))
        if rng.random() < 0.8:
            await self.operators.resume(first)
        work = [start(rng.choice(self._changes)(first))]
        if rng.random() < 0.7:
            work.append(start(self._fault()))
        for user in others:
            await self._some_moment()
            work.append(start(rng.choice(self._interventions if rng.random() < 0.85 else self._changes)(user)))
        await asyncio.gather(*work)
        await self.judge()
        if rng.random() < 0.7 and (finding := await self.operators.follow_advice(first)):
            await self.judge()
            self.rules.check_advice(finding, await self.operators.findings())

    async def _fault(self):
        await self._some_moment()
        await self.rng.choice(self._faults)()

    async def _some_moment(self):
        """Soon, or just after a release or rehearsal has taken a step, or when all of them have ended."""
        history, last, draw = self.history, self.history.active_at, self.rng.random()
        if draw < 0.7:
            await self._until(lambda: history.active_at != last, 30)
        if draw < 0.3:
            await self._until(lambda: not history.unfinished(), STUCK)
        await asyncio.sleep(self.rng.uniform(*self.rng.choice(GAPS)))

    async def judge(self):
        await self.come_to_rest()
        if not await self._until(lambda: not self.rules.is_rollback_stuck(), RECOVERY):
            self.world.fail(rules.GOES_OUT, f"release {self.history.newest.number} does not replace the running tasks")
        await self._until(lambda: self.site.serves or not self.rules.should_serve(), RECOVERY)
        self.rules.check_no_worse_off()
        self.world.tried(Promise.NEWEST)
        if self.traits.follows_images:
            self.rules.check_images_are_polled(await self.operators.findings())

    async def repair(self):
        """Whatever has happened, a healed swarm releases good files, and cleans up."""
        self.world.tell("--- the repair")
        self.faults.repair_lost_host()
        if self.traits.follows_git or self.traits.follows_images:
            await self.operators.swarmctl(USERS[0], "source", "pause", STACK)
        await self.come_to_rest()
        cure = await self.operators.release_cure(USERS[0])

        def is_cured():
            return self.site.serves and {each.program for each in self.site.web_servers()} == {cure}

        if not await self._until(is_cured, RECOVERY):
            self.world.fail(rules.NO_WORSE, f"{cure} does not serve in the end")
        await self.check_no_leftovers()

    async def check_no_leftovers(self):
        if not await self._until(lambda: not self.rules.leftovers(), RECOVERY):
            self.world.fail(rules.NO_LEFTOVERS, ", ".join(self.rules.leftovers()))

    async def come_to_rest(self):
        wall, history = self.world.loop.wall, self.history
        history.active_at = began = wall()
        while wall() < history.active_at + (STUCK if history.unfinished() else QUIET):
            if wall() > began + 3600.0:
                self.world.fail(rules.BUDGET, "the stack has not come to rest within an hour")
            await asyncio.sleep(5)

    async def _until(self, condition, seconds):
        deadline = self.world.loop.time() + seconds
        while not condition():
            if self.world.loop.time() >= deadline:
                return False
            await asyncio.sleep(2)
        return True


def simulate(seed, play, traits=None):
    """Returns the scenario after the coroutine function `play` has got it. Raises Violation, with the story as a note."""
    with tempfile.TemporaryDirectory(prefix="swarm-simulation-") as directory:
        scenario = Scenario(World(seed, Path(directory)), traits)
        try:
            scenario.world.run(lambda: play(scenario))
        except Exception as error:
            error.add_note("\n".join(scenario.world.story))
            raise
    return scenario
