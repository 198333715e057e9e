"""Sends a container's output to a log server. It follows the local log file, formats the lines and sends them.

The container never waits for the server, because its output goes to the file first. Lines are sent in order and
repeated after a failure. The position is stored beside the log, so a restarted agent continues there; it may repeat the
last lines. Lines are lost only if the server is away until rotation has deleted them.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import random
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from swarm.rpc.retry import Backoff

from agent.logs.fluentd import Fluentd
from agent.logs.journald import Journald
from agent.logs.origin import Origin
from agent.logs.reading import LogFile, LogLine, Place
from agent.logs.syslog import Syslog

log = logging.getLogger(__name__)

LOOK_PERIOD = 0.25  # seconds between checks for new output
SEND_TIMEOUT = 15.0
RETRIES = Backoff(first=0.2, maximum=10.0)
_PLACE_WIDTH = 48  # characters; enough for two 64-bit numbers


class Destination(Protocol):
    async def send(self, lines: Sequence[LogLine]) -> None:
        """Sends the lines in order. Raises OSError; then the caller sends all of them again."""
        ...

    def close(self) -> None:
        """Closes the connection. The next `send` opens it again."""
        ...


DESTINATIONS: Mapping[str, Callable[[Mapping[str, str], Origin], Destination]] = {
    "syslog": Syslog,
    "journald": Journald,
    "fluentd": Fluentd,
}


async def ship(path: Path, connect: Callable[[], Destination], ended: asyncio.Event, rng: random.Random) -> None:
    """Sends the log at `path` to the destination that `connect` creates. Returns when `ended` is set and all is sent."""
    place = path.with_name("shipped")
    link = _Link(path, connect, rng)
    try:
        with LogFile(path) as file:
            file.resume(*_read_place(place))
            while True:
                over = ended.is_set()  # check before reading, so that output from before the end is still sent
                while (lines := file.next_lines()) is not None:
                    if lines:
                        await link.send(lines)
                        _write_place(place, file.place, lines[-1].at_ns)
                if over:
                    if lines := file.unfinished():
                        await link.send(lines)
                        _write_place(place, file.place, max(line.at_ns for line in lines))
                    return
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(ended.wait(), LOOK_PERIOD)
    finally:
        link.close()


class _Link:
    """Retries until the lines are sent."""

    def __init__(self, path: Path, connect: Callable[[], Destination], rng: random.Random) -> None:
        self._path, self._connect, self._rng = path, connect, rng
        self._destination: Destination | None = None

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
                    log.warning("%s cannot be sent to its log server, which is tried again: %s", self._path, error)
                failed = True
                await asyncio.sleep(wait)
            else:
                return

    def close(self) -> None:
        if self._destination is not None:
            self._destination.close()


def _read_place(path: Path) -> tuple[Place, int]:
    """The place behind the last line that was sent, and the time of that line."""
    try:
        inode, offset = json.loads(path.read_text())
        return Place(int(inode), int(offset)), path.stat().st_mtime_ns
    except (OSError, ValueError, TypeError):
        return Place(0, 0), 0


def _write_place(path: Path, place: Place, at_ns: int) -> None:
    try:
        if not path.exists():
            path.touch()
        with path.open(
            "r+"
        ) as file:  # not emptied first: after a crash at that moment, the whole log would be sent again
            file.write(json.dumps(place).ljust(_PLACE_WIDTH))
        os.utime(path, ns=(at_ns, at_ns))  # older versions accept no third number in the file
    except OSError as error:  # the disk is full, or the container was removed
        log.debug("%s cannot be written: %s", path, error)
