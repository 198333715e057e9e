"""Standalone containers, on a host whose agent is killed at any step of their lives.

A killed process does nothing more: none of its calls returns, and its clean-up does not run. The next one must find
every container, with its true exit code, and nothing that belongs to none.
"""

import asyncio
import inspect
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import SwarmError
from swarm.v1.containers_pb2 import LocalContainer, RestartRule

from agent.containers.engine import Engine
from agent.containers.events import RESTARTING
from agent.host.layout import ContainerOwner
from agent.standalone.containers import StandaloneContainers
from agent.standalone.records import Records
from tests.support.agents.standalone import Host, records, request
from tests.support.waiting import idle

SEEDS = range(100)
ACTIONS = ("create", "start", "start", "stop", "exit", "exit", "remove", "remove", "kill -9")


class Process:
    """One agent process. It dies before or after the effect of one of its calls."""

    def __init__(self, rng: random.Random, over: asyncio.Event) -> None:
        self._rng = rng
        self._over = over  # the test has ended, so dead processes may go
        self.steps_left = 1_000_000
        self.died = asyncio.Event()

    def doom(self) -> None:
        self.steps_left = self._rng.randrange(12)

    async def step(self) -> None:
        self.steps_left -= 1
        if self.steps_left < 0:
            self.died.set()
        if self.died.is_set():
            await self._over.wait()
            raise asyncio.CancelledError

    def wrapped(self, part: Any) -> Any:
        return Calls(self, part)


class Calls:
    """A part of the host, as this process sees it."""

    def __init__(self, process: Process, part: Any) -> None:
        self._process, self._part = process, part

    def __getattr__(self, name: str) -> Any:
        target = getattr(self._part, name)
        if not inspect.iscoroutinefunction(target):
            return target

        async def call(*arguments: Any, **named: Any) -> Any:
            await self._process.step()
            result = await target(*arguments, **named)
            await self._process.step()
            return result

        return call


class MortalRecords(Records):
    def __init__(self, host: Host, process: Process) -> None:
        super().__init__(host.directories)
        self._process = process

    def write(self, container: LocalContainer) -> None:
        if not self._process.died.is_set():
            super().write(container)


class World:
    def __init__(self, directory: Path, seed: int) -> None:
        self.host = Host(directory)
        self.rng = random.Random(seed)
        self.over = asyncio.Event()
        self.process = Process(self.rng, self.over)
        self.agent: StandaloneContainers
        self.abandoned: list[asyncio.Task[Any]] = []
        self.codes: dict[str, int] = {}  # how the last run of each container really ended

    async def boot(self) -> None:
        """Starts a process, which may die before it has begun."""
        while True:
            self.process = Process(self.rng, self.over)
            if self.rng.random() < 0.3:
                self.process.doom()
            host = self.host
            networks = self.process.wrapped(host.networks)
            backends = replace(
                host.backends(),
                runtime=self.process.wrapped(host.runtime),
                images=self.process.wrapped(host.images),
                networks={ContainerOwner.STANDALONE: networks},
            )
            self.agent = StandaloneContainers(Engine(backends), networks, MortalRecords(host, self.process), host.rng)
            if await self.survives(self.agent.start()):
                return

    async def survives(self, work: Any) -> bool:
        """Lets the process work. Returns False if it was killed meanwhile."""
        task, death = asyncio.ensure_future(work), asyncio.ensure_future(self.process.died.wait())
        async with asyncio.timeout(20):
            await asyncio.wait((task, death), return_when=asyncio.FIRST_COMPLETED)
        if self.process.died.is_set():
            self.abandoned += [task, death]
            return False
        death.cancel()
        if not isinstance(error := task.exception(), SwarmError | None):
            raise error
        return True

    async def act(self, action: str) -> bool:
        names = sorted(record.name for record in records(self.agent).values())
        if action == "kill -9":
            self.process.doom()
        if action == "create" or not names:
            rule = RestartRule(name=self.rng.choice(["no", "no", "always", "on-failure"]))
            spec = request(
                f"c{self.rng.randrange(1000)}", restart=rule, auto_remove=rule.name == "no" and self.rng.random() < 0.3
            )
            return await self.survives(self.agent.create(spec))
        controller = self.agent.find(self.rng.choice(names))
        if action in ("start", "stop", "remove"):
            self.codes.pop(controller.id, None)
        if action == "start":
            return await self.survives(controller.start())
        if action == "stop":
            return await self.survives(controller.stop(1))
        if action == "remove":
            return await self.survives(controller.remove(force=True, volumes=True))
        held = self.host.runtime.held.get(controller.id)
        if action == "exit" and held is not None and held.phase.value == "running":
            self.codes[controller.id] = self.rng.randrange(3)
            self.host.runtime.end(controller.id, self.codes[controller.id])
        return await self.survives(asyncio.sleep(0))

    async def settle(self) -> None:
        """Waits until nothing is under way."""
        await idle()
        async with asyncio.timeout(20):
            for controller in list(self.agent.controllers()):
                await controller.container.until(
                    lambda controller=controller: (
                        controller.container.is_removed or controller.record.state != RESTARTING
                    )
                )  # type: ignore[misc]
                if controller.supervising is not None and not controller.container.is_running:
                    await asyncio.wait([controller.supervising])

    def check(self) -> None:
        host, known = self.host, records(self.agent)
        running = {controller.id for controller in self.agent.controllers() if controller.container.is_running}
        really = {id_ for id_, held in host.runtime.held.items() if held.phase.value == "running"}
        assert running == really
        assert set(host.runtime.held) <= set(known), "a container that nobody knows"
        assert host.images.rootfs == set(known), "a root file system without a container, or the reverse"
        assert set(host.networks.attached) == running
        for id_, code in self.codes.items():
            if id_ in known and id_ not in running:
                assert known[id_].exit_code == code
        assert {path.name for path in host.directories.containers(ContainerOwner.STANDALONE).glob("*")} == set(known)


@pytest.mark.parametrize("seed", SEEDS)
async def test_no_container_is_lost_doubled_or_left_behind(tmp_path: Path, seed: int) -> None:
    world = World(tmp_path, seed)
    await world.boot()
    try:
        for _ in range(25):
            if not await world.act(world.rng.choice(ACTIONS)) or world.process.died.is_set():
                await world.boot()
        world.process.steps_left = 1_000_000
        if world.process.died.is_set():
            await world.boot()
            world.process.steps_left = 1_000_000
        await world.settle()
        world.check()
    finally:
        world.over.set()
        for task in world.abandoned:
            task.cancel()
        await world.host.close()
