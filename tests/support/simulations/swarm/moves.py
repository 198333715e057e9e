"""The forge's volumes change their node: by a move, or by a failover to their copies.

A ledger has each upload that the web server has stored. The next upload compares both volumes with it.
"""

import asyncio
import json
import shlex

from swarm.basics.clock import seconds_of

from tests.soak.advice import command_in
from tests.soak.promises import Promise
from tests.support.simulations.swarm.faults import Faults, NoSuchCommit
from tests.support.simulations.swarm.forge import ADVICE, FILES, ONE_MOMENT, RETURNS, ROWS, STACK, Forge, simulate
from tests.support.simulations.swarm.machines.processes import EPOCH

ONE_WRITER, KEEPS_WRITES = "a volume has one writer", "only a failover loses uploads, and none from before its copy"
USERS = {FILES: f"{STACK}_web", ROWS: f"{STACK}_db"}
EVERY, FAILOVER = 15, 30  # seconds
BY_ITSELF = 120  # seconds after which the operator asks `status` why the site is down
ROUNDS = 3


class MovingForge(Forge):
    """Its volumes have neither backups nor copies."""

    loops = ()

    def __init__(self, world):
        super().__init__(world)
        self.may_differ = self.differ = False  # the moments of the two volumes
        self.has_chosen = False  # the operator has promoted contents, and so given up all others
        self._timelines = {name: [[]] for name in USERS}  # a volume begins a new one when it goes back
        world.on_start = self._check_one_writer

    def volume_options(self):
        return {}

    def _check_one_writer(self, started):
        for each in self.world.containers():
            if each is not started and each.is_running and each.service == started.service:
                self.world.fail(ONE_WRITER, f"{each.service} runs on {each.host.name} and on {started.host.name}")

    def on_upload(self, files, rows, upload):
        for name, found in ((FILES, files), (ROWS, rows)):
            if found != self._timelines[name][-1]:
                self._check_going_back(name, found)
                self._timelines[name].append(list(found))
            self._timelines[name][-1].append(upload)
        self.upload_count, self.differ = self.upload_count + 1, files != rows
        if self.differ and not self.may_differ:
            self.world.fail(ONE_MOMENT, f"there are {len(files)} files and {len(rows)} rows")

    def _check_going_back(self, name, found):
        if all(found != each[: len(found)] for each in self._timelines[name]):
            self.world.fail(ONE_MOMENT, f"{name} never had these uploads")
        lost, rewind = sorted({*self._timelines[name][-1]} - {*found}), self.volume(name).rewind
        self.world.tell(f"  {name} continues on {self.host_of(name).name} without {len(lost)} uploads")
        earliest, latest = seconds_of(rewind.to) - EPOCH - 0.1, seconds_of(rewind.at) - EPOCH  # uploads are rounded
        if not (self.has_chosen or all(earliest <= each <= latest for each in lost)):
            self.world.fail(KEEPS_WRITES, f"{name} has lost {len(lost)} uploads, which no promoted copy explains")

    async def move_to(self, host, volumes=tuple(USERS), **options):
        """As two users would. The services are not linked, so each needs its own command."""
        commands = (("service", "move", "--quiet", USERS[name], host.name) for name in volumes)
        await asyncio.gather(*(self.swarmctl(*words, **options) for words in commands))

    def is_on(self, host):
        homes = [self.volume(name).home for name in USERS]
        return all(self.host_of(name) is host for name in USERS) and not any(each.next_node_id for each in homes)

    async def serves_within(self, seconds):
        count = self.upload_count
        for _ in range(seconds):
            await asyncio.sleep(1)
            if self.upload_count > count:
                return True
        return False


def move_losing_leader(number):
    """As in `plays._losing_leader`, while both volumes move from their hosts to a third one."""

    async def play(forge):
        world = forge.world
        await forge.go_live()
        target = next(each for each in world.hosts.values() if not any(each.directories.volumes.glob(f"{STACK}_*")))
        fault = world.in_background(forge.faults.lose_leader_at(number // 2 + 1, is_committed=number % 2 == 1))
        await forge.move_to(target)
        if not forge.is_on(target):
            world.fail(RETURNS, f"the commands have succeeded, but a volume is not on {target.name}")
        if not await forge.serves_within(BY_ITSELF):
            world.fail(RETURNS, "the site is down after the move")
        if {each.host for each in world.containers() if each.is_running} != {target}:
            world.fail(RETURNS, f"a task does not run on {target.name}")
        world.tried(Promise.TOGETHER)
        if not fault.done():
            raise NoSuchCommit

    return simulate(0, play, MovingForge)


class AimedFaults(Faults):
    """Most of them hit a host with a volume."""

    def _hosts(self):
        hosts = super()._hosts()
        return hosts + 2 * [host for name in USERS if (host := self._site.host_of(name)) in hosts]


class CopiedForge(MovingForge):
    """Its volumes form a copy set while they are on one node."""

    loops = ("volume leases",)

    def __init__(self, world):
        super().__init__(world)
        self.faults = AimedFaults(world, self, self.rng)

    def volume_options(self):
        count = self.rng.choice((1, 1, 2))
        return {"x-copies": {"count": count, "every": f"{EVERY}s", "failover": f"{FAILOVER}s"}}

    async def form_set(self):
        if not self.is_on(host := self.host_of(ROWS)):
            await self.move_to(host)
        await asyncio.sleep(self.rng.uniform(2 * EVERY, 3 * EVERY))
        self.may_differ = self.has_chosen = False

    async def move_away(self):
        """Both volumes, or one of them. Either way they leave their set, because each has its last round alone."""
        self.may_differ, volumes = True, self.rng.sample(sorted(USERS), self.rng.choice((1, 2, 2)))
        others = [each for each in self.world.hosts.values() if each.is_on and not self.is_on(each)]
        await self.move_to(self.rng.choice(others), volumes, may_fail=True, patience=60)

    async def suffer(self, delay):
        await asyncio.sleep(delay)
        faults = self.faults
        kinds = [each for each in faults.kinds() if not (faults.lost and each == faults.lose_host)]
        await self.rng.choice([*kinds, faults.reboot, faults.cut_link])()

    async def recover(self):
        """The site must return by itself. After a move, it may need a command that `status` advises for each volume."""
        if await self.serves_within(BY_ITSELF):
            return
        if not self.may_differ:
            self.world.fail(RETURNS, "the site stays down, although no volume has moved")
        for _ in USERS:
            await self._follow_first_advice()
            if await self.serves_within(BY_ITSELF // 2):
                self.world.tried(Promise.ADVICE)
                return
        self.world.fail(ADVICE, "the site is still down")

    async def _follow_first_advice(self):
        """Not that for a lost manager, because the members of the simulated log never change."""
        spare = next(each for each in self.world.hosts.values() if each.is_on)
        status = json.loads((await self.world.swarmctl("ann", "status", "--format", "json")).output)
        for finding in status["findings"]:
            if finding["type"] in ("service", "volume") and (command := command_in(finding["advice"], spare.name)):
                self.world.tell(f"status: {finding['name']} {finding['problem']}; {finding['advice']}")
                self.has_chosen = True
                return await self._run_confirmed(*shlex.split(command))
        return self.world.fail(RETURNS, "the site is down, and status advises no command")

    async def _run_confirmed(self, *words):
        """If the command asks whether the lost host is off, the operator says yes. All other faults have ended by now."""
        ended = await self.swarmctl(*words, may_fail=True)
        if "repeat with --force" in ended.output:
            await self.swarmctl(*words, "--force")
        elif ended.code != 0:
            self.world.fail(ADVICE, f"its command has the exit code {ended.code}")


def failovers(seed):
    """Faults hit a copy set, also while it moves.

    If a host is lost during or after a move, the volumes may continue from different moments. Then `status` must say so, and
    the run ends."""

    async def play(forge):
        world, rng = forge.world, forge.rng
        await forge.go_live()
        for number in range(1, ROUNDS + 1):
            await forge.form_set()
            world.tell(f"--- round {number}: the set is on {forge.host_of(ROWS).name}")
            if rng.random() < 0.5:
                await asyncio.gather(forge.move_away(), forge.suffer(rng.uniform(0, 20)))
            else:
                await forge.suffer(0)
            await forge.recover()
            if forge.differ:
                world.tell("  the volumes show different moments")
                if not await forge.findings("others-ahead"):
                    world.fail(ONE_MOMENT, "status does not say that the volumes show different moments")
                return
            world.tried(Promise.TOGETHER)
            if rng.random() < 0.3:
                forge.faults.repair_lost_host()

    return simulate(seed, play, CopiedForge)
