"""Keeps the last lines of a log without the container's secrets, for the commands that quote a failed task.

The masks go with the secrets when a container is released, and its log stays. So the node then writes these lines to a small
log of their own, next to the real one.
"""

import asyncio
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from swarm.host import durable

from agent.logs.reading import LogFile, LogLine

KEPT_LINES = 50
MAX_LENGTH = 4096  # bytes of a line


def masked_end(log: Path) -> Path:
    """The file with the masked end of a log. It exists only for a released container that had secrets."""
    return log.with_name("masked")


async def keep_masked_end(log: Path, hide: Callable[[bytes], bytes]) -> None:
    """Stores the last lines of a log with their secrets masked. `hide` masks the secrets in a line. Raises OSError."""
    if not log.exists():
        return
    with LogFile(log) as file:
        lines, _ = await file.tail(KEPT_LINES, exited=True)
    records = b"".join(_record(line, hide) for line in lines)
    await asyncio.to_thread(durable.write_atomically, masked_end(log), records)


def _record(line: LogLine, hide: Callable[[bytes], bytes]) -> bytes:
    seconds, nanoseconds = divmod(line.at_ns, 10**9)
    start = f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{nanoseconds:09}Z {line.stream} F "
    return start.encode() + hide(line.line)[:MAX_LENGTH] + b"\n"
