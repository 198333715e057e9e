"""Closes the WebSockets and event streams of logins that have ended.

HAProxy checks a login only when a request begins. So a stick table notes each stream's login and its connection to the
task, and the agent shuts that connection down. The runtime API cannot do this, because a replaced process has none.
For the same reason, the table's last reading is kept in a file.
"""

import asyncio
import contextlib
import re
import socket
from collections.abc import Collection, Iterable

from swarm.specs.https.console import cookie_digest

from agent.host.disk import text_or_empty
from agent.proxy.logins import STREAMS
from agent.proxy.process import Process


async def record(active: Process) -> None:
    """Notes the streams that are open now. Raises Unavailable, OSError."""
    keys = re.findall(r"key=(\S+) use=[1-9]", await active.ask(f"show table {STREAMS}"))
    active.streams_file.write_text(" ".join(keys))


async def close_ended(process: Process, logins: Iterable[str]) -> None:
    """Closes the streams whose logins have ended. `logins` are the values of `logins.MAP`. Raises InternalError, OSError."""
    keys = text_or_empty(process.streams_file).split()
    if not keys:
        return
    valid = {cookie_digest(login) for login in logins}
    if ended := {key for key in keys if key.partition("/")[0] not in valid}:
        await asyncio.to_thread(_shut_down, process, {key.partition("/")[2] for key in ended})
        process.streams_file.write_text(" ".join(key for key in keys if key not in ended))


def _shut_down(process: Process, connections: Collection[str]) -> None:
    """Shuts these connections of the process down. Each connection is `LOCAL_PORT/TASK_ADDRESS:PORT`."""
    handle = process.handle()
    if handle is None:
        return
    with handle:
        for _, copy in handle.copy_sockets():
            with copy, contextlib.suppress(OSError):  # it is not connected
                if copy.family == socket.AF_INET:
                    (_, local_port), (address, port) = copy.getsockname(), copy.getpeername()
                    if f"{local_port}/{address}:{port}" in connections:
                        copy.shutdown(socket.SHUT_RDWR)
