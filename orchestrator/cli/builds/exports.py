"""Writes the files of a build's result to this machine. They are not trusted: nothing is written outside the destination."""

import io
import itertools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.host.copying import TarError, extract
from swarm.host.unpacking import SHARED, Unpacker
from swarm.v1.node_pb2 import ImageChunk

from orchestrator.cli.builds.inputs import Export
from orchestrator.cli.images.transfers import write_archive


def export(archive: Iterator[bytes], wanted: Export) -> None:
    """Writes a build's files to their destination.

    It makes nothing until the first part has arrived, so a failed build leaves no trace. Raises SwarmError."""
    parts = itertools.chain([next(archive, b"")], archive)
    try:
        if wanted.type == "tar":
            write_archive((ImageChunk(data=part) for part in parts), wanted.destination, quiet=True)
            return
        Path(wanted.destination).mkdir(parents=True, exist_ok=True)
        with Unpacker(wanted.destination, (os.getuid(), os.getgid()), SHARED) as unpacker:
            extract(io.BufferedReader(_Reader(parts)), unpacker, lambda name: name)
    except BrokenPipeError:
        raise
    except (OSError, TarError) as error:
        raise FailedPrecondition(f"the build's files cannot be written to {wanted.destination}: {error}") from error


class _Reader(io.RawIOBase):
    def __init__(self, parts: Iterator[bytes]) -> None:
        self._parts, self._rest = parts, memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._parts, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count
