"""What a running build can ask of the client that started it."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import NamedTuple, Protocol

from swarm.v1.types_pb2 import LoginSpec

type OnTransfer = Callable[[int, int], Awaitable[None]]  # takes the bytes that have arrived, and all that are expected


class ContextFiles(NamedTuple):
    root: Path
    identity: str = ""  # equal only for equal files; empty if that is unknown


class BuildClient(Protocol):
    """What a build can ask of the client that started it. All methods raise SwarmError, and may be called concurrently."""

    def context(
        self, name: str, patterns: Sequence[str], on_transfer: OnTransfer | None = None
    ) -> AbstractAsyncContextManager[ContextFiles]:
        """Yields a directory on this node with the context's files that the patterns name, and the targets of their links.

        It may contain further files of the context, but none that `.dockerignore` excludes. All files belong to root. The
        directory does not change until the block is left. A build opens each context once.
        """
        ...

    async def secret(self, secret_id: str) -> bytes | None: ...

    async def login(self, registry: str) -> LoginSpec | None: ...

    def ssh_agent(self, agent_id: str) -> AbstractAsyncContextManager[Path | None]:
        """Yields a new Unix socket that leads to the client's SSH agent, or None if the client offers none."""
        ...
