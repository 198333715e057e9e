"""Two real managers without agents. Users call the follower, so all that needs the leader is forwarded."""

import asyncio
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.laptop import Laptop
from tests.support.managers.processes import Host


@dataclass
class Swarm:
    first: Host
    second: Host
    admin: Laptop

    def address(self, *words: str) -> str:
        """Runs a command of `user` that prints a login address."""
        return self.admin("user", *words, f"--address=127.0.0.1:{self.second.enrolment}")


@contextmanager
def two_managers(directory: Path) -> Iterator[Swarm]:
    first, second = Host(directory, "a"), Host(directory, "b")
    first.init()
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        try:
            runner.run(first.start())
            runner.run(second.join(first))
            admin = Laptop(directory / "admin", SWARM_HOST=f"unix://{first.run}/control.sock")
            for team in ("shop", "blog"):
                admin("team", "create", team)
            yield Swarm(first, second, admin)
        finally:
            for host in (first, second):
                if host.process is not None:
                    runner.run(host.stop(signal.SIGKILL))
    assert "Traceback" not in first.stderr.read_text() + second.stderr.read_text()
