"""The clocks of some hosts jump, and are corrected later. Each history also runs without the jump, for comparison.

The forge has backups every few minutes, and a job that runs each minute. Its web server crashes just before the correction,
and its restart delay counts from that wrong time. Afterwards the swarm must do as well as if no clock had been touched.
"""

import asyncio
import json
import random
from dataclasses import dataclass
from functools import partial

from swarm.basics.clock import is_ahead, seconds_of

from orchestrator.core.store import kinds
from tests.support.simulations.swarm import forge
from tests.support.simulations.swarm.world import MANAGERS, WORKERS

NO_WORSE, ONCE, HANDS_OVER = "a clock step costs nothing", "a job runs once", "the majority's clock leads"
JOB, JOB_IMAGE = "report", "registry.test/report:1"
HOUR, DAY = 3600.0, 86400.0
WRONG_FOR, WATCHED_FOR = 150.0, 420.0  # seconds


@dataclass(frozen=True)
class Step:
    who: str  # `managers` stands for a swarm that has no majority against its leader
    seconds: float


@dataclass(frozen=True)
class Outcome:
    """Of the time after the correction, except for `starts`."""

    starts: int  # of the forge's containers
    uploads: int
    runs: int
    backups: int
    problems: frozenset[str]


class Report:
    async def main(self, container):
        await asyncio.sleep(1)
        return ""


class TimedForge(forge.Forge):
    def __init__(self, world):
        super().__init__(world)
        self.planned = {}  # by the number of the job's run
        self.starts, self.outcome = 0, None
        world.log.on_commit, world.on_start = self._note_runs, self._note_start

    def volume_options(self):
        return {"x-backups": {"to": "/backups", "secret": "vault", "schedule": "*/3 * * * *"}}

    def _note_start(self, container):
        self.starts += container.service.startswith(forge.STACK)

    def _note_runs(self, snapshot):
        if job := snapshot.services.by_name(JOB):
            self.planned |= {run.number: seconds_of(run.planned_at) for run in job.runs}
        if len({*self.planned.values()}) < len(self.planned):
            self.world.fail(ONCE, f"its runs were planned for {self.planned}")

    def counts(self):
        return self.upload_count, len(self.planned), len(self.world.storage.backups[forge.ROWS])

    def set_clocks(self, hosts, seconds):
        self.world.tell(f"FAULT: the clocks of {', '.join(hosts)} are off by {seconds:+.0f} s")
        self.world.loop.clock_errors.update(dict.fromkeys(hosts, seconds))

    async def status(self):
        return json.loads((await self.world.swarmctl("ann", "status", "--format", "json")).output)


def clock_steps(seed):
    rng = random.Random(f"clocks {seed}")
    who = ("managers", "leader", "worker", "all")[seed % 4]
    step = Step(who, (-1) ** (seed // 4) * rng.choice((2 * HOUR, 2 * DAY, 20 * DAY)))
    usual = forge.simulate(seed, partial(_play, Step(who, 0.0)), TimedForge).outcome
    return forge.simulate(seed, partial(_play, step, usual=usual), TimedForge)


async def _play(step, site, usual=None):
    world = site.world
    await site.go_live()
    world.registry.publish(JOB_IMAGE, Report())
    await site.swarmctl(
        "service", "create", "-d", f"--name={JOB}", "--mode=replicated-job", "--schedule=* * * * *", JOB_IMAGE
    )
    await site.swarmctl("service", "update", "--restart-delay=20s", f"{forge.STACK}_web")
    await asyncio.sleep(WRONG_FOR)

    leader, term = world.log.leader.host, world.log.term
    hosts = {"managers": MANAGERS, "leader": (leader,), "worker": WORKERS, "all": (*MANAGERS, *WORKERS)}[step.who]
    site.set_clocks(hosts, step.seconds)
    await asyncio.sleep(WRONG_FOR)
    if world.log.term - term != (step.who == "leader" and step.seconds != 0):
        world.fail(HANDS_OVER, f"there were {world.log.term - term} elections")
    next(each for each in world.containers() if each.is_running and each.service.endswith("_web")).exit(1)
    await asyncio.sleep(5)

    site.set_clocks(hosts, 0.0)
    before = site.counts()
    await asyncio.sleep(WATCHED_FOR)
    status = await site.status()
    problems = frozenset(each["kind"] for each in status["findings"] if each["severity"] != "note")
    site.outcome = Outcome(
        site.starts, *(now - then for now, then in zip(site.counts(), before, strict=True)), problems
    )
    world.tell(f"{site.outcome}; without the step: {usual}")
    _check_backups(site)
    if usual is not None and _is_worse(site.outcome, usual):
        world.fail(NO_WORSE, f"{step} led to {site.outcome}, and not to {usual}")


def _is_worse(found, usual):
    """The timing differs, so a count may be one lower."""
    return (
        found.starts > usual.starts
        or found.uploads < 0.95 * usual.uploads
        or found.runs < usual.runs - 1
        or found.backups < usual.backups - 1
        or not found.problems <= usual.problems
    )


def _check_backups(site):
    """A restore takes the backup with the latest date."""
    world = site.world
    dates = [each.contents_at.seconds for each in world.storage.backups[forge.ROWS]]
    if dates != sorted({*dates}):
        world.fail(NO_WORSE, f"the backups have the dates {dates}")
    for volume in world.snapshot.table(kinds.VOLUME):
        if is_ahead(seconds_of(volume.backup.attempted_at), world.loop.wall()):
            world.fail(NO_WORSE, f"the last backup of {volume.spec.name} still lies in the future")
    site.check_sets()
