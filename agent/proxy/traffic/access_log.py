"""The proxy's access log.

HAProxy writes each line into a ring buffer, and forwards the buffer to a socket of the agent. If no agent reads, the buffer
fills and HAProxy drops further lines, so it never waits. The lines have the format of containers' logs already. The agent
appends them in blocks, and `agent.logs` rotates and reads the files.

A line has no query string and no header besides the host and the request id, because those may hold credentials.
"""

import asyncio
import logging
import os
import shutil
import socket
from collections import deque
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.rules.log_lines import Line, LineSource
from swarm.specs.https.proxies import HEALTH_CHECKER, HEALTH_PATH
from swarm.v1.node_pb2 import AccessFilter

from agent.logs.reading import LogLine, read
from agent.logs.rotation import Rotation
from agent.proxy.snapshot import ProxySnapshot
from agent.proxy.sockets import listening_at

log = logging.getLogger(__name__)

LIMIT, FILES = 40 << 20, 4  # bytes on disk, and the files that share them
SOCKET = "access.sock"  # in HAProxy's root directory
RETRY_DELAY = 1.0  # seconds
BLOCK = 1 << 16  # bytes
BATCH_DELAY = 0.05  # seconds for which lines gather in the socket

RING = f"""\
ring access
  format raw
  maxlen 2048
  size 2097152
  timeout connect 1s
  timeout server 1h
  server agent unix@/{SOCKET}
"""
_PRINTABLE = "'regsub(\"[^!-~]\",?,g)'"  # so a client can neither forge fields nor send control characters
# For the frontends.
RULES = (
    "log ring@access len 2048 format raw local0 info info",
    f"http-request set-log-level silent if {{ path {HEALTH_PATH} }} {{ req.hdr(user-agent) -m str {HEALTH_CHECKER} }}",
    f"http-request set-var(txn.log_host) req.hdr(host),lower,bytes(0,255),{_PRINTABLE}",
    f"http-request set-var(txn.log_path) path,bytes(0,1024),{_PRINTABLE}",
    f"http-request set-var(txn.log_id) req.fhdr(x-request-id),bytes(0,128),{_PRINTABLE}",
    'log-format "%[date,utime(%Y-%m-%dT%H:%M:%S)].%[date_us,add(1000000),concat(),bytes(1)]Z stdout F %b'
    ' %ci %HM %[var(txn.log_host)] %[var(txn.log_path)] %HV %ST %B %Ta %s %[var(txn.log_id)]"',
)


class AccessLog:
    """Receives HAProxy's access log, and writes it to a file.

    `root` is HAProxy's root directory. `settings` returns None while the node has no proxy, or does not know yet.
    `changed` beats when the settings or the proxy's files may have changed."""

    def __init__(
        self,
        directory: Path,
        root: Path,
        settings: Callable[[], ProxySnapshot | None],
        changed: Pulse,
        *,
        limit: int = LIMIT,
    ) -> None:
        self.path = directory / "access.log"
        self._socket, self._settings, self._changed = root / SOCKET, settings, changed
        self._rotation = Rotation(self.path, limit, FILES)
        self._writing = asyncio.Lock()  # after a reload, two processes send lines

    async def run(self) -> None:
        """Receives lines while the log is on. Deletes the files when it is turned off."""
        while True:
            changed = self._changed.upcoming
            try:
                if self._is_on() and self._socket.parent.is_dir():
                    await self._serve()
                elif self._is_on() is False and self.path.parent.exists():
                    await asyncio.to_thread(shutil.rmtree, self.path.parent)
                await changed.wait()
            except* OSError as errors:
                log.debug("cannot keep the access log now: %s", errors.exceptions[0])
                await sleep_about(RETRY_DELAY)

    def _is_on(self) -> bool | None:
        snapshot = self._settings()
        return None if snapshot is None else snapshot.settings.spec.access_log

    async def _serve(self) -> None:
        """Returns when the log is turned off, or when the proxy's files are removed. Raises OSError."""
        self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with listening_at(self._socket) as listener:
            async with asyncio.TaskGroup() as group:
                accepting = group.create_task(self._accept(listener))
                await self._changed.wait_until(lambda: not (self._is_on() and self._socket.exists()))
                accepting.cancel()

    async def _accept(self, listener: socket.socket) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                connection, _ = await asyncio.get_running_loop().sock_accept(listener)
                group.create_task(self._receive(connection))

    async def _receive(self, connection: socket.socket) -> None:
        rest = b""
        with connection:
            while block := await asyncio.get_running_loop().sock_recv(connection, BLOCK):
                lines, end, rest = (rest + block).rpartition(b"\n")
                rest = rest[:BLOCK]
                async with self._writing:
                    if _append(self.path, lines + end) > self._rotation.size:
                        await self._rotation.finish()
                await asyncio.sleep(BATCH_DELAY if len(block) < BLOCK else 0)


def _append(path: Path, lines: bytes) -> int:
    """Returns the new size of the file. Raises OSError."""
    with open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        file.write(lines)
        return file.tell()


@dataclass(frozen=True)
class AccessLines:
    """The lines of an access log that a caller wants. Their `task_id` is the id of the service, or empty."""

    path: Path
    wanted: AccessFilter

    async def lines(self, *, tail: int | None = None, **limits: Any) -> AsyncGenerator[list[Line]]:
        """See `agent.logs.reading.read`. `tail` counts the wanted lines only."""
        if limits.get("follow"):  # the log may have been turned on a moment ago
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        is_filtered = bool(self.wanted.service_id or self.wanted.domain)
        newest: deque[Line] = deque(maxlen=tail)
        async with aclosing(read(self.path, tail=None if is_filtered else tail, **limits)) as batches:
            async for batch in batches:
                found = [line for line in map(self._line, batch) if line is not None]
                if tail is not None:
                    newest.extend(found)
                elif found:
                    yield found
        if newest:
            yield list(newest)

    def _line(self, line: LogLine) -> Line | None:
        backend, _, text = line.line.partition(b" ")
        service_id = backend.decode(errors="replace").rpartition(".")[0]
        if self.wanted.service_id not in ("", service_id):
            return None
        if domain := self.wanted.domain.encode():
            host = b"".join(text.split(b" ", 3)[2:3]).partition(b":")[0]
            if domain not in (host, b"*." + host.partition(b".")[2]):
                return None
        return Line(line.at_ns, LineSource(service_id, service_id or "-", ""), text)
