"""Starts, finds and stops HAProxy's processes. They outlive the agent.

There is no master process, because it would stay root. Each process has a socket for its runtime API, named
`PID.sock`. When another process has taken over, the name becomes `PID.old`. A new agent finds them by these names.
"""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, Unavailable
from swarm.host import linux
from swarm.host.sockets import accepts

from agent.host import processes
from agent.proxy.configuration import MAIN, SOCKET_VARIABLE

ACTIVE, RETIRED = ".sock", ".old"
COMMAND_TIMEOUT = 10.0  # seconds
START_TIMEOUT = 120.0  # seconds; reading thousands of certificates is slow
_UNNAMED = "new.sock"  # the socket's name until the pid is known
_POLL_INTERVAL = 0.005  # seconds


class NotInstalled(FailedPrecondition):
    pass


class Process:
    """One HAProxy process. It may have exited."""

    def __init__(self, socket_path: Path) -> None:
        self.pid = int(socket_path.stem)
        self.streams_file = socket_path.with_suffix(".streams")
        self._socket = socket_path

    def handle(self) -> processes.Handle | None:
        """A handle of the process, or None if it has exited. Raises InternalError."""
        return processes.adopt(self.pid, self._socket.with_name(MAIN))

    def send(self, number: int) -> bool:
        """Sends a signal. Returns whether the process is alive."""
        handle = self.handle()
        if handle is not None:
            with handle:
                handle.send(number)
        return handle is not None

    async def exited(self, timeout: float) -> bool:
        """Whether it exits within `timeout` seconds."""
        handle = self.handle()
        if handle is None:
            return True
        with handle, contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await handle.exited()
                return True
        return False

    async def ask(self, command: str, timeout: float = COMMAND_TIMEOUT) -> str:
        """The answer of the runtime API. Raises Unavailable."""
        return await _ask(self._socket, command, timeout)

    async def answers(self, timeout: float = COMMAND_TIMEOUT) -> bool:
        try:
            return bool(await self.ask("show version", timeout))
        except Unavailable:
            return False

    async def retire(self, timeout: float = COMMAND_TIMEOUT) -> None:
        """Makes it close its ports, and exit after its last connection. On return it routes no further request."""
        self.send(signal.SIGUSR1)
        try:
            async with asyncio.timeout(timeout):
                with _short(self._socket) as path:
                    while accepts(path):  # noqa: ASYNC110 – HAProxy reports this in no other way
                        await asyncio.sleep(_POLL_INTERVAL)
        except TimeoutError:
            self.send(signal.SIGKILL)
        self._socket = self._socket.replace(self._socket.with_suffix(RETIRED))


async def _ask(socket_path: Path, command: str, timeout: float) -> str:
    try:
        async with asyncio.timeout(timeout):
            with _short(socket_path) as path:
                reader, writer = await asyncio.open_unix_connection(path)
            with contextlib.closing(writer):
                writer.write(f"{command}\n".encode())
                return (await reader.read()).decode(errors="replace")
    except OSError as error:
        raise Unavailable(f"HAProxy does not answer: {error.strerror or 'timed out'}") from error


@contextlib.contextmanager
def _short(path: Path) -> Iterator[Path]:
    """Another name of the path. That of a socket has at most 107 bytes."""
    directory = os.open(path.parent, os.O_PATH)
    try:
        yield Path(f"/proc/self/fd/{directory}/{path.name}")
    finally:
        os.close(directory)


def find(directory: Path, suffix: str) -> list[Process]:
    """The living processes that are ACTIVE or RETIRED, the oldest first. Removes the files of the others."""
    found = []
    for path in sorted(directory.glob(f"[0-9]*{suffix}"), key=lambda path: path.stat().st_mtime_ns):
        process = Process(path)
        if process.send(0):
            found.append(process)
        else:
            process.streams_file.unlink(missing_ok=True)
            path.unlink()
    return found


async def start(directory: Path, predecessor: Process | None, timeout: float = START_TIMEOUT) -> Process:
    """Starts HAProxy and waits until it serves. It shares the listening sockets of `predecessor`, so no connection
    is refused. Raises NotInstalled, InternalError or OSError."""
    program = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin:/usr/local/sbin")
    if program is None:
        raise NotInstalled("HAProxy is not installed")
    # Only the output of a failed start matters. HAProxy never waits for this pipe, and ignores that it is closed.
    reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(reading, "rb") as output, os.fdopen(writing, "wb"):
        process = _spawn(program, directory, predecessor, writing)
        with processes.Handle(process.pid, linux.pidfd_open(process.pid)) as handle:
            if await process.answers(timeout):  # the connection waits in the socket's queue
                return process
            handle.send(signal.SIGKILL)
            ending = await handle.exited()
        alert = re.search(rb"^\[ALERT\].*? : (.{1,300})", output.read() or b"", re.MULTILINE)
    raise InternalError(f"HAProxy did not start: {alert[1].decode(errors='replace') if alert else ending}")


async def finish_start(directory: Path) -> None:
    """Lets `find` see a process whose agent was killed just after it started it. Raises OSError."""
    new = directory / _UNNAMED
    if new.exists():
        with contextlib.suppress(Unavailable):
            if pid := re.search(r"^Pid: (\d+)", await _ask(new, "show info", START_TIMEOUT), re.MULTILINE):
                new.replace(directory / f"{pid[1]}{ACTIVE}")
        new.unlink(missing_ok=True)


def _spawn(program: str, directory: Path, predecessor: Process | None, output: int) -> Process:
    new = directory / _UNNAMED
    new.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as api, _short(new) as path:
        api.bind(str(path))
        new.chmod(0o600)
        api.listen()
        api.setblocking(False)
        command: list[str | Path] = [
            program,
            "-f",
            directory / MAIN,
            *(("-x", f"./{predecessor.pid}{ACTIVE}") if predecessor else ()),
        ]
        environment = {SOCKET_VARIABLE: str(api.fileno())}
        with processes.spawn(command, output, pass_fds=(api.fileno(),), cwd=directory, env=environment) as child:
            return Process(new.replace(directory / f"{child.pid}{ACTIVE}"))
