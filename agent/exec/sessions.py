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
import socket
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted
from swarm.host.forks.client import FORKS
from swarm.host.python import agent_module

from agent.exec.orders import LISTENER, MONITOR, Orders
from agent.runtime.interface import Program, Terminal

_ID = re.compile(r"[0-9a-f]{16,32}")

DIRECTORY = "x"  # below the run directory; short, because a socket's path is limited to 108 bytes


class ExecSessions:
    """The sessions of this node. `place` moves a new process out of the agent's cgroup."""

    def __init__(self, run_directory: Path, place: Callable[[int], None]) -> None:
        self._directory = run_directory / DIRECTORY
        self._place = place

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
            place=str(self._path(session_id)),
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
            with socket.socket(socket.AF_UNIX) as listener, contextlib.ExitStack() as undo:
                listener.bind(orders.socket)
                undo.callback(orders.remove_files)
                listener.listen(8)
                if process is not None:
                    _write_private(Path(orders.process), json.dumps(process))
                await self._start(listener, orders, monitor)
                undo.pop_all()
            return await asyncio.open_unix_connection(orders.socket)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise InvalidArgument(f"the session {session_id} exists already") from error
            raise ResourceExhausted(f"the command cannot be started: {error.strerror or error}") from error

    async def _start(self, listener: socket.socket, orders: Orders, monitor: socket.socket | None) -> None:
        """Starts the holder. It waits for its orders, which are sent only after `place` has moved it."""
        own = agent_module(orders.command)
        holder = await FORKS.start(
            "agent.exec.holder",
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            descriptors={LISTENER: listener.fileno(), **({MONITOR: monitor.fileno()} if monitor else {})},
            preload=own[:1] if own else (),
        )
        holder.disown()
        assert holder.stdin is not None
        with contextlib.closing(holder.stdin):
            await asyncio.to_thread(self._place, holder.pid)  # the kernel needs many milliseconds for it
            holder.stdin.write(orders.packed())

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
