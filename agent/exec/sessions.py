"""Starts interactive commands on this node and connects clients to them.

Each command is a session with its own `holder` process. The client chooses the session's id. A client that reconnects
with the same id gets the same command, even after the agent restarted. The holder removes the session's files in RUN/x
when it exits.
"""

import asyncio
import contextlib
import errno
import json
import os
import re
import signal
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import swarm
from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted
from swarm.host import linux
from swarm.host.python import python

from agent.exec.orders import LISTENER, MONITOR, Orders
from agent.host import processes
from agent.runtime.interface import Program, Terminal

_RESET = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT)  # a command would inherit that the agent ignores them
_ID = re.compile(r"[0-9a-f]{16,32}")
_ROOTS = (Path(__file__).parents[2], Path(swarm.__file__).parents[1])  # import path of a holder

DIRECTORY = "x"  # below the run directory; short, because a socket's path is limited to 108 bytes


class ExecSessions:
    """The sessions of this node. `place` moves a new process out of the agent's cgroup."""

    def __init__(self, run_directory: Path, place: Callable[[int], None]) -> None:
        self._directory = run_directory / DIRECTORY
        self._place = place
        self._watching: set[asyncio.Task[None]] = set()

    async def connect(self, session_id: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        """Connects to a session. Returns None if it does not exist. Raises InvalidArgument if the id is malformed."""
        try:
            return await asyncio.open_unix_connection(str(self._path(session_id)))
        except FileNotFoundError, ConnectionRefusedError:
            return None

    async def begin(
        self, session_id: str, program: Program, *, stdin: bool, terminal: Terminal | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Starts a program in a new session and connects to it.

        If the program cannot run, the holder reports why. Raises InvalidArgument if the id is malformed or
        already in use, and ResourceExhausted if no process can be started.
        """
        orders = self._orders(session_id, stdin, terminal)
        if program.process is None:
            orders.command = [*program.arguments]
            return await self._start_session(orders)
        orders.command, orders.in_container = _runtime_command(program, orders), True
        # The command may ask for the size before the holder has its terminal.
        size = {"consoleSize": {"height": terminal.rows, "width": terminal.columns}} if terminal else {}
        return await self._start_session(orders, process={**program.process, **size})

    async def attend(
        self,
        session_id: str,
        monitor: socket.socket,
        control: Path,
        *,
        first_process: int,
        stdin: bool,
        terminal: Terminal | None,
        owns_container: bool = False,
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Makes a session of a connection with a container's monitor. Raises what `begin` raises."""
        orders = self._orders(session_id, stdin, terminal)
        orders.control, orders.first_process, orders.owns_container = str(control), first_process, owns_container
        return await self._start_session(orders, monitor)

    def _orders(self, session_id: str, stdin: bool, terminal: Terminal | None) -> Orders:
        size = terminal or Terminal(24, 80)
        return Orders(
            str(self._path(session_id)),
            terminal=terminal is not None,
            stdin=stdin,
            rows=size.rows,
            columns=size.columns,
        )

    async def _start_session(
        self, orders: Orders, monitor: socket.socket | None = None, process: Mapping[str, Any] | None = None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        session_id = Path(orders.place).name
        try:
            self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            if process is not None:
                _write_private(Path(orders.process), json.dumps(process))
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(orders.socket)
                listener.listen(8)
                self._start(listener, orders.packed(), monitor)
            return await asyncio.open_unix_connection(orders.socket)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise InvalidArgument(f"the session {session_id} exists already") from error
            raise ResourceExhausted(f"the command cannot be started: {error.strerror or error}") from error

    def _start(self, listener: socket.socket, orders: bytes, monitor: socket.socket | None) -> None:
        """Starts the holder. It waits for its orders, which are sent only after `place` has moved it."""
        reading, writing = os.pipe()
        nothing = os.open(os.devnull, os.O_RDWR)
        command = python("-S", "-m", "agent.exec.holder")
        try:
            pid = os.posix_spawn(
                command[0],
                command,
                {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, dict.fromkeys(_ROOTS)))},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, reading, 0),
                    (os.POSIX_SPAWN_DUP2, nothing, 1),
                    (os.POSIX_SPAWN_DUP2, nothing, 2),
                    (os.POSIX_SPAWN_DUP2, listener.fileno(), LISTENER),
                    *([(os.POSIX_SPAWN_DUP2, monitor.fileno(), MONITOR)] if monitor is not None else []),
                ],
                setsigdef=_RESET,
            )
            self._place(pid)
            with contextlib.suppress(BrokenPipeError), os.fdopen(os.dup(writing), "wb") as pipe:
                pipe.write(orders)
        finally:
            for descriptor in (reading, writing, nothing):
                os.close(descriptor)
        handle = processes.Handle(pid, linux.pidfd_open(pid))
        watching = asyncio.get_running_loop().create_task(_reap(handle))
        self._watching.add(watching)
        watching.add_done_callback(self._watching.discard)

    def _path(self, session_id: str) -> Path:
        if not _ID.fullmatch(session_id):
            raise InvalidArgument(f"{session_id!r} is not the id of a session: 16 to 32 hexadecimal digits")
        return self._directory / session_id


def no_session(session_id: str) -> NotFound:
    return NotFound(f"the session {session_id} has ended, or the host was restarted")


def _runtime_command(program: Program, orders: Orders) -> list[str]:
    console = ["--console-socket", orders.console] if orders.terminal else []
    options = ["--detach", "--pid-file", orders.pid, *console, "--process", orders.process]
    return [*program.arguments, "exec", *options, program.container_id]


def _write_private(path: Path, text: str) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(text)


async def _reap(handle: processes.Handle) -> None:
    with handle:
        await handle.exited()
