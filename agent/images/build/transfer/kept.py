"""The copies of build contexts that a node keeps for the next build.

A client's key only chooses the copy that probably needs the fewest changes. The client's list decides what is in it, so
clients with the same key cannot get each other's files. A copy serves one build at a time; a concurrent build gets another.

Copies whose keys are equal up to the last colon are *siblings*: they hold parts of the same directory, for different
Dockerfiles. A copy takes what it can from its siblings before it asks the client.
"""

import asyncio
import hashlib
import itertools
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from swarm.concurrency.cancellation import run_shielded

from agent.host.boot import kernel_boot_id
from agent.host.disk import disk_error, remove_tree
from agent.images.build.transfer.listing import LIMITS, Limits
from agent.images.build.transfer.mirror import LIST, Mirror, size_and_last_use

if TYPE_CHECKING:
    from agent.images.build.files.digests import Digests

MAX_COPIES = 32
MAX_BYTES = 8 << 30  # of all copies
STALL_TIMEOUT = 10.0  # seconds without data after which siblings stop waiting for a transfer
_DIGITS = 12  # of each digest in the name of a copy: that of its key, then the one that siblings share


class KeptCopy(NamedTuple):
    name: str
    size_bytes: int
    used_at: float  # seconds since the epoch; 0 if the copy is incomplete
    in_use: bool


def surplus(copies: Iterable[KeptCopy], max_copies: int, max_bytes: int) -> list[KeptCopy]:
    """The incomplete copies, and the least recently used ones beyond the limits."""
    found, total = [], 0
    for count, copy in enumerate(sorted(copies, key=lambda copy: -copy.used_at), 1):
        total += copy.size_bytes
        if not copy.used_at or count > max_copies or total > max_bytes:
            found.append(copy)
    return found


class KeptContexts:
    """The copies below one directory."""

    def __init__(
        self,
        directory: Path,
        limits: Limits = LIMITS,
        *,
        boot_id: Callable[[], str] = kernel_boot_id,
        max_copies: int = MAX_COPIES,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self.limits = limits
        self._directory, self._boot_id = directory, boot_id
        self._max_copies, self._max_bytes = max_copies, max_bytes
        self._in_use: set[str] = set()
        self._identities: dict[str, str] = {}  # of the copies that are not in use
        self._updates: dict[Mirror, asyncio.Event] = {}  # the running ones, oldest first

    @cached_property
    def digests(self) -> Digests:
        """Steps use it too, so a file is hashed only once."""
        from agent.images.build.files.digests import Digests  # most hosts never build

        return Digests()

    @asynccontextmanager
    async def reserve(self, key: str) -> AsyncIterator[Mirror]:
        """Yields a copy that nothing else changes or removes meanwhile. Removes it if its update did not finish."""
        digest = _digest(key) + _digest(key.rpartition(":")[0] or key)
        name = next(name for number in itertools.count() if (name := f"{digest}-{number}") not in self._in_use)
        try:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # the files may be setuid root
        except OSError as error:
            raise disk_error(error, self._directory) from error
        mirror = Mirror(self._directory / name, self._boot_id(), self.limits, self._identities.pop(name, ""))
        self._in_use.add(name)
        try:
            yield mirror
        finally:
            self._in_use.remove(name)
            self._identities[name] = mirror.identity
            if mirror.has_changed:
                await run_shielded(self._trim())

    @asynccontextmanager
    async def updating(self, mirror: Mirror) -> AsyncIterator[list[Path]]:
        """Yields the siblings for `Mirror.begin`. Waits for their transfers first, so parallel builds send a file once."""
        own = mirror.root.parent
        earlier = {other: end for other, end in self._updates.items() if _are_siblings(own, other.root.parent)}
        self._updates[mirror] = asyncio.Event()
        try:
            for other, end in earlier.items():
                received = -1
                while not end.is_set() and received < other.received_bytes:
                    received = other.received_bytes
                    with suppress(TimeoutError):
                        await asyncio.wait_for(end.wait(), STALL_TIMEOUT)
            yield [path for path in self._directory.iterdir() if _are_siblings(own, path)]
        finally:
            self._updates.pop(mirror).set()

    async def _trim(self) -> None:
        await self._remove(surplus(await self.usage(), self._max_copies, self._max_bytes))

    async def usage(self) -> list[KeptCopy]:
        def read() -> list[tuple[str, int, float]]:
            return [(path.name, *size_and_last_use(path)) for path in self._directory.glob("*")]

        return [KeptCopy(*found, in_use=found[0] in self._in_use) for found in await asyncio.to_thread(read)]

    async def remove(self, name: str) -> bool:
        """Removes a copy unless it is in use. Returns whether it did."""
        unused = name not in self._in_use
        await self._remove([KeptCopy(name, 0, 0, in_use=False)])
        return unused

    async def prune(self, allowed: Callable[[float], bool] = lambda _used_at: True) -> int:
        """Removes the unused copies that are `allowed`. Returns their bytes."""
        return await self._remove([copy for copy in await self.usage() if allowed(copy.used_at)])

    async def _remove(self, copies: Iterable[KeptCopy]) -> int:
        freed = 0
        for copy in copies:
            if copy.in_use or copy.name in self._in_use:
                continue
            self._in_use.add(copy.name)
            self._identities.pop(copy.name, None)
            try:
                with suppress(FileNotFoundError):
                    (self._directory / copy.name / LIST).unlink()  # first, because the removal may be interrupted
                await run_shielded(remove_tree(self._directory / copy.name))
            finally:
                self._in_use.remove(copy.name)
            freed += copy.size_bytes
        return freed


def _digest(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:_DIGITS]


def _are_siblings(one: Path, other: Path) -> bool:
    return one != other and one.name[_DIGITS : 2 * _DIGITS] == other.name[_DIGITS : 2 * _DIGITS]
