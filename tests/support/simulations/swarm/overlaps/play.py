"""The office goes live, and has a few rounds. In most of them, two operators run `change || rollback` at about one time."""

import asyncio
import itertools
import math
import random
import shlex

from tests.support.simulations.swarm import forge
from tests.support.simulations.swarm.faults import Faults
from tests.support.simulations.swarm.overlaps import office, rules
from tests.support.simulations.swarm.overlaps.evidence import NOWHERE, Change, Containers
from tests.support.simulations.swarm.overlaps.office import (
    CACHE,
    COLLECTOR,
    JOB,
    KEY,
    KEY_USERS,
    LASTING,
    STACK,
    WORKER,
)
from tests.support.simulations.swarm.world import MANAGERS

USERS = ("ann", "bob")
OTHER_USERS = ("cem", "dana")  # no command of theirs has failed, so their rollbacks go out
ROUNDS = 3
GAPS = ((0.0, 0.3), (1.0, 8.0), (1.0, 8.0), (8.0, 30.0))  # seconds between the two commands
LIFETIMES = (0.5, 3.0, 7.0, 7.0)  # seconds of a bad version
WAIT_TIMEOUT = "40s"  # for a change that fits no node
PATIENCE = 400.0  # seconds after which a command counts as endless
QUIET, RECOVERY = 8, 200  # seconds without a start or exit that mean rest, and until that must have come


def two_operators(seed):
    return forge.simulate(seed, Office.play, Office)


class Office:
    loops = ()

    def __init__(self, world):
        self.world, self.rng = world, random.Random(world.seed)
        self._traits, self._numbers = office.Traits.drawn(self.rng), itertools.count(1)
        self._containers, self._faults = Containers(world), Faults(world, None, self.rng)
        self._files, self._key = {}, "key-0"  # as last deployed, and as last stored
        self._round = None
        world.on_start, world.on_exit = self._tell_start, self._tell_exit

    async def play(self):
        await self._go_live()
        for number in range(1, ROUNDS + 1):
            self.world.tell(f"--- round {number}")
            self._round = rules.Round(self.world, self._containers)
            await self.rng.choices((self._two_changes, self._two_rollbacks, self._outage), (8, 1, 1.5))[0]()
            await self._come_to_rest()
            if wrong := self._round.wrong_settings():
                self.world.fail(rules.STAYS, "; ".join(wrong))
            await self._status(is_at_rest=True)

    async def _go_live(self):
        self.world.tell(f"the office: {self._traits}")
        first = self._program()
        self._files = {(name, "image"): first for name in (*LASTING, JOB)} | {(name, "MODE"): "m0" for name in LASTING}
        for words in (
            ("secret", "create", KEY, "-"),
            ("stack", "deploy", "-c", self._written(self._files), STACK),
            ("service", "scale", f"{WORKER}={self.rng.randint(2, 3)}"),
        ):
            if (ended := await self.world.swarmctl("eve", *words, stdin=self._key)).code != 0:
                self.world.fail(rules.ENDS, f"the office does not go live: {ended.output}")

    async def _come_to_rest(self):
        for _ in range(RECOVERY):
            if self.world.loop.time() > self._containers.changed_at + QUIET and not self._round.wrong_settings():
                return
            await asyncio.sleep(1)

    # -------------------------------------------------------------------------------------------------------- rounds

    async def _two_changes(self):
        rng, start, began = self.rng, self.world.in_background, self.world.loop.time()
        service = rng.choice((WORKER, WORKER, WORKER, COLLECTOR, COLLECTOR, CACHE))
        first, second = rng.sample(USERS, 2)
        watching = start(self._watch_status())
        work = [start(self._script(self._some_change(first, service)))]
        if rng.random() < 0.15:
            self._round.has_election = True
            work.append(start(self._faults.lose_leader_soon()))
        await asyncio.sleep(rng.uniform(*rng.choice(GAPS)))
        await self._script(self._some_change(second, service if rng.random() < 0.75 else rng.choice(LASTING)))
        await asyncio.gather(*work)
        watching.cancel()
        self._round.check_good_tasks(since=began)

    async def _two_rollbacks(self):
        """Both dislike a version that works. The second command must not bring it back."""
        service = self.rng.choice((WORKER, COLLECTOR))
        await self._run(self._update("eve", service, "image", self._program()))
        old = {(service, "image"): self._round.before[service, "image"]}
        first, second = (Change(user, ("service", "rollback", service), old) for user in OTHER_USERS)
        running = self.world.in_background(self._run(first))
        await asyncio.sleep(self.rng.uniform(0, 4))
        await asyncio.gather(running, self._run(second))

    async def _outage(self):
        """The cache exits with 0, perhaps while no manager runs. So nothing restarts it."""
        hosts = [self.world.hosts[name] for name in MANAGERS] * (self.rng.random() < 0.5)
        for host in hosts:
            self.world.tell(f"FAULT: the manager of {host.name} is killed")
            await self.world.loop.reap(host.kill("manager"))
        self.world.tell("FAULT: the cache exits with 0")
        self._containers.running(CACHE)[0].container.exit(0)
        await asyncio.sleep(3)
        for host in hosts:
            host.start("manager")
        for _ in range(8):
            await self._status()
            await asyncio.sleep(self.rng.uniform(0, 2))
        await self._run(self._update(USERS[0], CACHE, "TUNING", f"t{next(self._numbers)}"))

    async def _watch_status(self):
        while True:
            await asyncio.sleep(self.rng.uniform(1, 20))
            await self._status()

    async def _status(self, **options):
        self._round.check_status(await self.world.swarmctl("monitor", "status", "--format", "json"), **options)

    # ------------------------------------------------------------------------------------------------------- changes

    def _some_change(self, user, service):
        rng, number = self.rng, next(self._numbers)
        kinds = {"image": 4, "variable": 3, "deployment": 5, "constraint": 1, "key": 1.5, "replicas": 1.5}
        match rng.choices([*kinds], [*kinds.values()])[0]:
            case "image":
                return self._update(user, service, "image", self._some_program(service))
            case "variable":
                return self._update(user, service, rng.choice(office.VARIABLES), f"x{number}")
            case "constraint":
                return self._update(user, service, "constraint", f"{NOWHERE}{number}==a")
            case "key":
                return Change(
                    user, ("secret", "rotate", KEY, "-"), {(name, "key"): f"key-{number}" for name in KEY_USERS}
                )
            case "replicas":
                count = rng.choice([each for each in (2, 3, 4) if each != self._round.before[WORKER, "replicas"]])
                return Change(user, ("service", "scale", f"{WORKER}={count}"), {(WORKER, "replicas"): count})
        edits = {(service, "image"): self._some_program(service)}
        if rng.random() < 0.4:
            edits[rng.choice(LASTING), "MODE"] = f"m{number}"
        if rng.random() < 0.4:
            edits[JOB, "image"] = self._program(1.0 if rng.random() < 0.3 else math.inf)
        return self._deployment(user, edits)

    def _update(self, user, service, name, value):
        options = {
            "image": lambda: ("--image", value.image),
            "constraint": lambda: ("--constraint-add", value, "--wait-timeout", WAIT_TIMEOUT),
        }.get(name, lambda: ("--env-add", f"{name}={value}"))()
        return Change(user, ("service", "update", *options, service), {(service, name): value})

    def _deployment(self, user, edits):
        """It also takes back what operators have changed by hand, and brings the newest key."""
        files, before = self._files | edits, self._round.before
        writes = files | {(service, name): "" for service in LASTING for name in ("TUNING", "constraint")}
        changes = {setting: value for setting, value in writes.items() if before.get(setting, value) != value} | edits
        repeats = writes | {(service, "key"): self._key for service in KEY_USERS}
        return Change(user, ("stack", "deploy", "-c", self._written(files), STACK), changes, repeats)

    def _some_program(self, service):
        """A port is evidence of readiness, so the cache is watched only for the usual five seconds."""
        lifetime = self.rng.choice(LIFETIMES[:2] if service == CACHE else LIFETIMES)
        return self._program(lifetime if self.rng.random() < 0.5 else math.inf)

    def _program(self, crashes_after=math.inf):
        program = office.Program(next(self._numbers), crashes_after, self._containers.lives)
        self.world.registry.publish(program.image, program)
        return program

    def _written(self, files):
        path = self.world.directory / f"compose-{next(self._numbers)}.yaml"
        path.write_text(office.compose_file(files, self._traits))
        return str(path)

    # ------------------------------------------------------------------------------------------------------ commands

    async def _script(self, change):
        """`change || rollback`"""
        kind, target = change.words[0], STACK if change.words[0] == "stack" else min(change.services)
        if await self._run(change) != 0 and kind != "secret":
            options = ("--if-failed",) * (kind == "stack" and self.rng.random() < 0.5)
            await self._run(Change(change.user, (kind, "rollback", *options, target), undoes=change))
        elif kind == "stack":
            self._files = {setting: change.writes[setting] for setting in self._files}

    async def _run(self, change):
        world, key = self.world, change.changes.get((WORKER, "key"), "")
        self._key = key or self._key
        wanted = ", ".join(f"{name} of {service}: {value}" for (service, name), value in change.changes.items())
        world.tell(f"{change.user}$ swarmctl {shlex.join(change.words)}" + (f"  # {wanted}" if wanted else ""))
        self._round.commands.append(change)
        change.began = world.loop.time()
        change.exit = await world.swarmctl(change.user, *change.words, stdin=key, patience=PATIENCE)
        change.ended = world.loop.time()
        world.tell(f"{change} exits with {change.exit.code}: {change.exit.last_line}")
        self._round.check_exit(change)
        return change.exit.code

    def _tell_start(self, container):
        variables = " ".join(filter(None, map(container.environment.get, office.VARIABLES)))
        self.world.tell(f"  {container.service} starts on {container.host.name}: {container.program} {variables}")

    def _tell_exit(self, container):
        self.world.tell(f"  {container.service} exits on {container.host.name} with {container.exit_code}")
