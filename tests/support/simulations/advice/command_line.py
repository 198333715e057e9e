"""Lets the real command line work on a simulated world, through the real API."""

import shlex
import threading
from collections.abc import AsyncIterator, Coroutine
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Node

from orchestrator.cli import main as program
from orchestrator.core.consensus import Committed
from tests.support.consensus import LocalConsensus
from tests.support.managers.api import Api, ServedApi
from tests.support.simulations.control_plane.world import World

STEP, PAUSE = 0.5, 0.02  # while a command waits: simulated seconds, and real ones between two steps
MAX_PAUSES = 3000


class _Agent:
    """A channel to an agent. If the world has a method `agent_NAME`, that answers the call; otherwise the response is empty."""

    def __init__(self, log: _WorldLog, node: Node) -> None:
        self.log, self.node = log, node

    def unary_unary(self, path: str, *, response_deserializer: Any, **_: Any) -> Any:
        answer = getattr(self.log.world, f"agent_{path.rpartition('/')[2].lower()}", lambda *_: None)

        async def call(request: Any = None, **_: Any) -> Any:
            with self.log.lock:
                return answer(self.node, request) or response_deserializer(b"")

        return call

    unary_stream = stream_unary = unary_unary

    def stream_stream(self, path: str, **_: Any) -> Any:
        """The world's method gets the requests, and yields the responses."""
        name = f"agent_{path.rpartition('/')[2].lower()}"
        return lambda requests, **_: _Stream(getattr(self.log.world, name)(self.node, requests))


class _Stream:
    def __init__(self, responses: AsyncIterator[Any]) -> None:
        self.responses = responses

    def __aiter__(self) -> AsyncIterator[Any]:
        return self.responses

    def cancel(self) -> None:
        """Its responses have ended."""


class _WorldLog(LocalConsensus):
    """The API and the world take turns to write to one store."""

    def __init__(self, world: World) -> None:
        super().__init__(world.store, node_id="n1")
        self.world, self.lock, self.has_written = world, threading.RLock(), threading.Event()

    async def propose(self, command: bytes, *, timeout: float) -> Committed:
        with self.lock:
            world = self.world
            world.index += 1
            committed = Committed(world.index, world.store.apply(world.index, command))
            world.deliveries.follow([agent.node_id for agent in world.agents.values() if agent.reachable])
            world.after(0.0, world.deliver)
        self.has_written.set()
        return committed

    async def read_barrier(self, *, timeout: float) -> int:
        return self.world.index


class CommandLine(ServedApi):
    """Node `n1` is the manager. Time passes during a command only after its first write."""

    def __init__(self, world: World, socket: Path) -> None:
        super().__init__(socket)
        self.world, self.log = world, _WorldLog(world)

    async def _new_api(self) -> Api:
        return Api(partial(_Agent, self.log), clock=self.world.clock, log=self.log)

    async def _carry_out_releases(self) -> None:
        """The world's leader does."""

    @cached_property
    def leader(self) -> Api:
        """The API's parts for the loops of `lead`, which run on another event loop. Both see the same registry and observer."""
        api = Api(partial(_Agent, self.log), clock=self.world.clock, log=self.log)
        api.service.ids, api.images, api.observer = self.world.new_id, self.api.images, self.api.observer
        return api

    def lead(self, loop: Coroutine[Any, Any, None]) -> None:
        """Adds one of the manager's loops to the leader of a `StackWorld`, until that restarts."""
        self.world.run(0)
        self.world.leader.tasks.append(self.world.leader.loop.create_task(loop))

    def findings(self) -> list[Finding]:
        return self.run(self.api.observer.findings())

    def enter(self, line: str) -> None:
        """Runs `swarmctl …`, or several joined by `&&`. Each must succeed."""
        for command in line.split(" && "):
            name, *words = shlex.split(command)
            assert (name, self._exit_codes(words)) == ("swarmctl", [0]), command

    def exit_code(self, command: str) -> int:
        """Runs one `swarmctl …` that may fail."""
        (code,) = self._exit_codes(shlex.split(command)[1:])
        return code

    def _exit_codes(self, words: list[str]) -> list[int]:
        """Empty if the command crashes or does not end."""
        codes: list[int] = []
        self.log.has_written.clear()
        thread = threading.Thread(target=lambda: codes.append(program.run(["--host", self.host, *words])), daemon=True)
        thread.start()
        for _ in range(MAX_PAUSES):
            thread.join(PAUSE)
            if not thread.is_alive():
                break
            if self.log.has_written.is_set():
                with self.log.lock:
                    self.world.run(STEP)
        return codes
