"""Writes the lines of a container's log file, and reads them as the agent does."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

from agent.logs import reading


def record(second: int, text: str, *, stream: str = "stdout", tag: str = "F") -> str:
    return f"2026-01-01T00:00:{second:02d}.500000000+00:00 {stream} {tag} {text}\n"


async def read(path: Path, **options: Any) -> AsyncIterator[reading.LogLine]:
    """Line by line."""
    async with aclosing(reading.read(path, **options)) as batches:
        async for batch in batches:
            for line in batch:
                yield line


async def collect(path: Path, **options: object) -> list[str]:
    return [line.line.decode() async for line in read(path, **options)]
