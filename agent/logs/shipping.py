"""Sends a container's output to a log server. It follows the local log file, formats the lines and sends them.

The container never waits for the server, because its output goes to the file first. Lines are sent in order and
repeated after a failure. The position is stored beside the log, so a restarted agent continues there; it may repeat the
last lines. Lines are lost only if the server is unreachable until rotation has deleted them.
"""

import asyncio
import contextlib
import json
import logging
import os
import random
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from swarm.concurrency.retry import Backoff
from swarm.concurrency.task_groups import first_of

from agent.logs.fluentd import Fluentd
from agent.logs.journald import Journald
from agent.logs.origin import LogOrigin
from agent.logs.reading import LogFile, LogLine, Position, readers_watch
from agent.logs.syslog import Syslog

log = logging.getLogger(__name__)

BATCH_DELAY = 0.25  # seconds for which new lines gather after a batch
SEND_TIMEOUT = 15.0
RETRIES = Backoff(first=0.2, maximum=10.0)
_POSITION_WIDTH = 48  # characters; enough for two 64-bit numbers


class LogDestination(Protocol):
    async def send(self, lines: Sequence[LogLine]) -> None:
        """Sends the lines in order. Raises OSError; then the caller sends all of them again."""
        ...

    def close(self) -> None:
        """Closes the connection. The next `send` opens it again."""
        ...


DESTINATIONS: Mapping[str, Callable[[Mapping[str, str], LogOrigin], LogDestination]] = {
    "syslog": Syslog,
    "journald": Journald,
    "fluentd": Fluentd,
}


async def ship(path: Path, connect: Callable[[], LogDestination], exited: asyncio.Event, rng: random.Random) -> None:
    """Sends the log at `path` to the destination that `connect` creates. Returns when `exited` is set and all is sent."""
    position = path.with_name("shipped")
    sender = _Sender(path, connect, rng)
    try:
        with readers_watch() as watch, LogFile(path) as file:
            file.resume(*_read_position(position))
            while True:
                with watch.once(path.parent, writes=True) as next_change:
                    over = exited.is_set()  # check before reading, so that output from before the end is still sent
                    while (lines := file.next_lines()) is not None:
                        if lines:
                            await sender.send(lines)
                            _write_position(position, file.position, lines[-1].at_ns)
                    if over:
                        break
                    with contextlib.suppress(TimeoutError):
                        await asyncio.wait_for(exited.wait(), BATCH_DELAY)
                    await first_of(next_change(), exited.wait())
            if lines := file.unfinished():
                await sender.send(lines)
                _write_position(position, file.position, max(line.at_ns for line in lines))
    finally:
        sender.close()


class _Sender:
    """Retries until the lines are sent."""

    def __init__(self, path: Path, connect: Callable[[], LogDestination], rng: random.Random) -> None:
        self._path, self._connect, self._rng = path, connect, rng
        self._destination: LogDestination | None = None

    async def send(self, lines: Sequence[LogLine]) -> None:
        failed = False
        for wait in RETRIES.delays(self._rng):
            try:
                async with asyncio.timeout(SEND_TIMEOUT):
                    self._destination = self._destination or self._connect()
                    await self._destination.send(lines)
            except (OSError, TimeoutError) as error:
                self.close()
                if not failed:
                    log.warning("%s cannot be sent to its log server; trying again: %s", self._path, error)
                failed = True
                await asyncio.sleep(wait)
            else:
                return

    def close(self) -> None:
        if self._destination is not None:
            self._destination.close()


def _read_position(path: Path) -> tuple[Position, int]:
    """The position behind the last line that was sent, and the time of that line."""
    try:
        inode, offset = json.loads(path.read_text())
        return Position(int(inode), int(offset)), path.stat().st_mtime_ns
    except OSError, ValueError, TypeError:
        return Position(0, 0), 0


def _write_position(path: Path, position: Position, at_ns: int) -> None:
    try:
        if not path.exists():
            path.touch()
        # The file is not emptied first: after a crash at that moment, the whole log would be sent again.
        with path.open("r+") as file:
            file.write(json.dumps(position).ljust(_POSITION_WIDTH))
        os.utime(path, ns=(at_ns, at_ns))
    except OSError as error:  # the disk is full, or the container was removed
        log.debug("%s cannot be written: %s", path, error)
