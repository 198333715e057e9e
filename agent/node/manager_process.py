"""Starts, watches, restarts and stops the manager process of this node.

The manager is a separate process, so that it and the agent cannot stall each other. It keeps running when the daemon
exits, and a new daemon adopts it. While it runs, it holds a lock on RUN/manager.pid. Its output goes to
STATE/logs/manager.log.

It gets new addresses without a restart, which would lock a manager with autolock: SIGHUP makes it read RUN/manager.addresses.
"""

import asyncio
import contextlib
import fcntl
import logging
import random
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import pairwise
from pathlib import Path

from swarm.basics.errors import InternalError, SwarmError
from swarm.basics.names import CONTROL_SOCKET, MANAGER_ADDRESSES, MANAGER_PROBLEMS
from swarm.concurrency.retry import Backoff
from swarm.host.durable import write_atomically
from swarm.host.paths import exists
from swarm.v1.node_pb2 import LocalState
from swarm.v1.types_pb2 import HostProblem, NodeDescription

from agent.host import processes
from agent.node.options import Options

log = logging.getLogger(__name__)

PID_FILE = "manager.pid"
READY_TIMEOUT = 240.0  # seconds until a started manager has opened its sockets, on a slow host
STOP_TIMEOUT = 10.0
BACKOFF_RESET_AFTER = 60.0  # seconds of running after which the restart delay is reset
BACKOFF = Backoff(first=0.2, maximum=15.0)
_FOR_THE_START = ("--advertise", "--join", "--ready-fd")


def _settings(command: Sequence[str]) -> set[tuple[str, str]]:
    """The options in a command line, except those that only matter during the start."""
    return {pair for pair in pairwise(command) if pair[0].startswith("--") and pair[0] not in _FOR_THE_START}


class ManagerProcess:
    """The manager as a child process of the daemon.

    `run` keeps the manager running until `stop`. If `run` is cancelled, the manager process continues."""

    def __init__(
        self,
        options: Options,
        arguments: Callable[[], Sequence[str]],
        rng: random.Random,
        *,
        program: Sequence[str],
        addresses: Callable[[], LocalState] = LocalState,
        ready_timeout: float = READY_TIMEOUT,
    ) -> None:
        self._ready_timeout = ready_timeout
        self._options = options
        self._problems_path = options.run / MANAGER_PROBLEMS
        self._arguments = arguments
        self._addresses = addresses
        self._started_with: set[tuple[str, str]] = set()  # the settings of the process
        self._rng = rng
        self._program = tuple(program)
        self._process: processes.Handle | None = None
        self._stopping = False
        self._files = asyncio.Lock()  # held during a start, and while `stopped` lets others change the manager's files
        self.ready = asyncio.Event()
        self.restarts = 0
        self.problem = ""

    @property
    def pid(self) -> int:
        return self._process.pid if self._process is not None else 0

    @property
    def control_socket(self) -> Path:
        return self._options.run / CONTROL_SOCKET

    @property
    def log_path(self) -> Path:
        return self._options.state / "logs" / "manager.log"

    def failed_loops(self) -> Sequence[HostProblem]:
        """What the process itself reports. Reads a file."""
        try:
            return NodeDescription.FromString(self._problems_path.read_bytes()).problems
        except FileNotFoundError:
            return ()

    async def run(self) -> None:
        delays = BACKOFF.delays(self._rng)
        while not self._stopping:
            began = time.monotonic()
            try:
                async with self._files:
                    if self._stopping:
                        return
                    self._started_with = self._wanted_settings()
                    process = await self._adopt_if_current() or await self._start()
                how = await self._watch(process)
                self.problem = f"{how}, its last log line: {self._last_log_line()}" if how else self._last_log_line()
            except (SwarmError, OSError) as error:  # for example, the host is short of memory for a moment
                self.problem = str(error)
            if self._stopping:
                return
            if self._files.locked() or self._is_outdated():  # we stopped it, so it did not fail
                self.problem = ""
                continue
            self.restarts += 1
            if time.monotonic() - began > BACKOFF_RESET_AFTER:
                delays = BACKOFF.delays(self._rng)
            wait = next(delays)
            log.error("the manager exited and is restarted in %.1f s; %s", wait, self.problem)
            await asyncio.sleep(wait)

    async def _watch(self, process: processes.Handle) -> str:
        """Waits for the process to exit. Returns its exit status as text."""
        with process:
            self._process, self.problem = process, ""
            self.ready.set()
            try:
                self._send_addresses(process)  # they may have changed during its start
                return await process.exited()
            finally:
                self._process = None
                self.ready.clear()

    async def follow(self) -> None:
        """Gives the running process the current addresses. It is restarted if it must listen at another one."""
        async with self._files:  # waits for a start in progress
            if self._process is None:
                return
            self._send_addresses(self._process)
        if self._is_outdated():
            log.warning("the manager is restarted, because it listens at an address that has changed")
            await self._terminate()

    def _is_outdated(self) -> bool:
        return self._started_with != self._wanted_settings()

    def _wanted_settings(self) -> set[tuple[str, str]]:
        return _settings([*self._program, *self._arguments()])

    def _send_addresses(self, process: processes.Handle) -> None:
        if self._write_addresses():
            process.send(signal.SIGHUP)

    def _write_addresses(self) -> bool:
        """Writes the file with the managers' addresses, and returns whether they have changed."""
        path, data = self._options.run / MANAGER_ADDRESSES, self._addresses().SerializeToString()
        if data == (path.read_bytes() if exists(path) else b""):
            return False
        write_atomically(path, data, synced=False)
        return True

    async def stop(self) -> None:
        """Stops the process and `run`. Waits for a start in progress, because the process cannot be found before it
        holds its lock."""
        self._stopping = True
        with contextlib.suppress(TimeoutError):  # `stopped` still holds the files, and `run` starts nothing afterwards
            async with asyncio.timeout(self._ready_timeout), self._files:
                pass
        await self._terminate()

    @contextlib.asynccontextmanager
    async def stopped(self) -> AsyncIterator[None]:
        """Stops the process for the duration of the block. Afterwards `run` starts it again."""
        async with self._files:
            self.ready.clear()
            await self._terminate()
            yield

    async def _terminate(self) -> None:
        await processes.stop(self._process.copy() if self._process is not None else self._adopt(), STOP_TIMEOUT)

    # ------------------------------------------------------------------------------------------------------ startup

    @property
    def _pid_file(self) -> Path:
        return self._options.run / PID_FILE

    def _adopt(self) -> processes.Handle | None:
        """The manager that holds the lock; None if there is none. Raises OSError or InternalError if that is
        unclear."""
        try:
            with self._pid_file.open("r+") as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    process = processes.adopt(int(file.read()))
                else:
                    return None
        except FileNotFoundError, ValueError:
            return None
        if process is not None:
            log.info("took over the running manager, process %d", process.pid)
        return process

    async def _adopt_if_current(self) -> processes.Handle | None:
        """The running manager. If it was started with other options, it is stopped instead."""
        process = self._adopt()
        if process is None:
            return None
        changed = _settings(processes.command_line(process.pid)) ^ self._started_with
        if not changed:
            return process
        log.warning("the manager is restarted, because options have changed: %s", ", ".join(sorted(dict(changed))))
        await processes.stop(process, STOP_TIMEOUT)
        return None

    async def _start(self) -> processes.Handle:
        """Starts the process. Raises OSError, or SwarmError if it exits or times out before it is ready."""
        self._options.run.mkdir(parents=True, exist_ok=True)
        self._write_addresses()
        program = [*self._program, *self._arguments()]
        try:
            process = await processes.start(program, self.log_path, timeout=self._ready_timeout)
        except SwarmError as error:
            raise InternalError(f"the manager did not start: {error}: {self._last_log_line()}") from error
        log.info("the manager runs as process %d", process.pid)
        return process

    def _last_log_line(self) -> str:
        try:
            with self.log_path.open("rb") as stream:
                stream.seek(max(0, self.log_path.stat().st_size - 4096))
                lines = stream.read().decode(errors="replace").strip().splitlines()
        except OSError:
            lines = []
        return f"{lines[-1][:500]} (in {self.log_path})" if lines else f"{self.log_path} is empty"
