"""Keeps what has arrived of images whose transfers were interrupted, so that the next transfer can continue.

Nothing here is synced or trusted: a transfer checks the digest of each whole layer, with the bytes that it found here.
"""

import contextlib
import math
import time
from collections.abc import AsyncIterator, Iterator
from hashlib import sha256
from itertools import count
from pathlib import Path

from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.concurrency.cancellation import run_shielded
from swarm.host.paths import exists

from agent.host.disk import disk_error, remove_tree

MAX_IMAGES = 3
MAX_AGE = 3600.0  # seconds


class PartialImages:
    """Keeps the files of interrupted transfers. A transfer finds the files of an earlier one with the same `key`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._in_use: set[Path] = set()

    def find(self, key: str) -> Path | None:
        """The directory that `opened` would continue with."""
        return path if exists(path := self._unused(key)) else None

    @contextlib.asynccontextmanager
    async def opened(self, key: str) -> AsyncIterator[Path]:
        """The directory for a transfer. It stays only if the transfer is interrupted. Raises ResourceExhausted."""
        path, is_over = self._unused(key), True
        try:
            self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            path.mkdir(exist_ok=True)
        except OSError as error:
            raise disk_error(error, self._directory) from error
        try:
            with self._using(path):
                try:
                    yield path
                except BaseException as error:
                    is_over = isinstance(error, InvalidArgument | ResourceExhausted) or not any(path.iterdir())
                    raise
                finally:
                    if is_over:
                        await run_shielded(remove_tree(path))
                    else:
                        with contextlib.suppress(OSError):
                            path.touch()
        finally:
            await run_shielded(self.limit())

    async def limit(self, max_images: int = MAX_IMAGES) -> None:
        """Removes the old ones, and all but the newest `max_images`. Running transfers do not count."""
        ages = {path: _age(path) for path in self._directory.glob("*") if path not in self._in_use}
        for position, path in enumerate(sorted(ages, key=ages.__getitem__)):
            if (position >= max_images or ages[path] > MAX_AGE) and path not in self._in_use:
                with self._using(path):
                    await run_shielded(remove_tree(path))

    def _unused(self, key: str) -> Path:
        name = sha256(key.encode()).hexdigest()
        return next(path for number in count() if (path := self._directory / f"{name}-{number}") not in self._in_use)

    @contextlib.contextmanager
    def _using(self, path: Path) -> Iterator[None]:
        self._in_use.add(path)
        try:
            yield
        finally:
            self._in_use.discard(path)


def _age(path: Path) -> float:
    """The seconds since the file was modified. A time in the future counts too, because the clock may have been wrong."""
    with contextlib.suppress(OSError):
        return abs(time.time() - path.stat().st_mtime)
    return math.inf
