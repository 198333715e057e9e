"""Runs the console's process beside the proxy, while the console is on.

The process is not root, and gets no key of the node. It inherits a socket that only HAProxy can reach. Every few seconds
it gets a line with its settings, which it must answer. It exits when its input closes, so it never outlives `swarmd`.
"""

import asyncio
import json
import logging
import os
import socket
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, InternalError
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import about
from swarm.host.process import kill_group, start_helper
from swarm.host.python import python
from swarm.specs.https.console import ConsoleSettings

from agent.host import unprivileged
from agent.proxy.configuration import CHROOT, CONSOLE_SOCKET
from agent.proxy.snapshot import ProxySnapshot
from agent.proxy.sockets import listening_at

log = logging.getLogger(__name__)

MODULE = "orchestrator.console.access"
INTERVAL = 2.0  # seconds between two lines
TIMEOUT = 60.0  # seconds for an answer; the first one includes the start


class ConsoleProcess:
    """Runs the console as a child process behind the proxy.

    `directory` is the proxy's. `settings` takes the console's domain."""

    def __init__(self, directory: Path, settings: Callable[[str], ConsoleSettings], timeout: float = TIMEOUT) -> None:
        self._socket, self._settings, self._timeout = directory / CHROOT / CONSOLE_SOCKET, settings, timeout
        self._domain = ""
        self._changed = Pulse()
        self.pid = 0

    def follow(self, snapshot: ProxySnapshot | None) -> None:
        """Takes what the proxy has applied."""
        self._domain = snapshot.console_domain if snapshot else ""
        self._changed.beat()

    async def run(self) -> None:
        """Runs the console while it has a domain. Raises SwarmError if the process exits or hangs."""
        while True:
            await self._changed.wait_until(lambda: self._domain)
            if not self._socket.parent.is_dir():  # the proxy cannot write its files, or the host shuts down
                await asyncio.sleep(INTERVAL)
                continue
            with listening_at(self._socket) as listener:
                process = await _start(listener)
            self.pid = process.pid
            log.info("the console runs as process %d", process.pid)
            try:
                await self._watch(process, self._domain)
            finally:
                self.pid = 0
                await kill_group(process)

    async def _watch(self, process: Process, domain: str) -> None:
        """Returns when the domain changes, or when the proxy's files are removed."""
        assert process.stdin is not None and process.stdout is not None
        while domain and self._domain == domain and self._socket.exists():
            process.stdin.write(json.dumps(self._settings(domain)._asdict()).encode() + b"\n")
            try:
                async with asyncio.timeout(self._timeout):
                    if not await process.stdout.readline():
                        raise InternalError(f"the console exited with code {await process.wait()}")
            except TimeoutError:
                raise DeadlineExceeded(f"the console did not answer for {self._timeout:g} s") from None
            await self._changed.wait_until(lambda: self._domain != domain, about(INTERVAL))


async def _start(listener: socket.socket) -> Process:
    variables = {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
    return await start_helper(
        *python(unprivileged.__file__, MODULE, str(listener.fileno())),
        stdin=PIPE,
        stdout=PIPE,
        env={**variables, "GRPC_VERBOSITY": "NONE"},  # ours may hold the password of an HTTP proxy
        cwd="/",
        start_new_session=True,
        pass_fds=[listener.fileno()],
    )
