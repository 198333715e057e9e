"""Runs the real `swarmctl` on a simulated machine."""

import io
import sys
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from unittest import mock

from swarm.basics.errors import InternalError

from orchestrator.cli import main
from tests.support.simulations.swarm.machines.processes import BlockingProgram


@dataclass(frozen=True)
class Exit:
    code: int | None  # None: the user stopped waiting
    output: str  # both streams

    @property
    def last_line(self):
        return self.output.strip().rpartition("\n")[2]


class Command(BlockingProgram):
    def __init__(self, arguments, target, stdin="", fail=None):
        super().__init__(lambda: main.run(arguments, target, fail))
        self.arguments, self.began = arguments, time.time()
        self.stdin = io.TextIOWrapper(io.BytesIO(stdin.encode()))
        self.stdout = self.stderr = io.StringIO()

    @property
    def output(self):
        return self.stdout.getvalue()

    async def exit_on(self, world, host):
        """Runs it as a process of that host, which ends if this is cancelled."""
        process = world.loop.new_process(host, "swarmctl")
        world.commands.append(self)
        try:
            code = await world.loop.start_anew(process, self.finished())
        finally:
            world.loop.kill(process)
            world.network.close_sockets(process)
        if code == InternalError.exit_code and "unexpectedly" in self.output:
            world.fail("exceptions", f"swarmctl crashed: {self.output}")
        return Exit(code, self.output)


class _OwnStream:
    """Gives each command its own standard stream."""

    def __init__(self, name):
        self._name, self._real = name, getattr(sys, name)

    def __getattr__(self, attribute):
        return getattr(getattr(threading.current_thread(), self._name, self._real), attribute)


@contextmanager
def own_streams():
    with mock.patch.multiple(sys, **{name: _OwnStream(name) for name in ("stdin", "stdout", "stderr")}):
        yield
