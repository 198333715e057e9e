"""Keeps this manager out of a swarm in which managers below the feature level `OLDEST` still run.

As their leader it would migrate the state, and they would all stop. As their follower it would refuse their agents.

A manager that does not answer is no obstacle, because the operator may have stopped it for the upgrade. If it starts after the
migration, its log is too short to win an election. It stops at the first entry of a newer level (`levels.NewerVersion`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.rules.feature_levels import OLDEST
from swarm.rules.upgrade_routes import ROUTES
from swarm.v1.store_pb2 import Command

from orchestrator.core.store import Store

CHECK_INTERVAL = 3.0  # seconds


class OldManagerRuns(FailedPrecondition):
    """Another manager of the swarm runs a version that must not mix with this one."""


@dataclass(eq=False)
class OldManagers:
    """Looks for managers of a version that must not mix with this one.

    `ask` returns the level that the manager at an address supports, or raises SwarmError."""

    store: Store
    ask: Callable[[str], Awaitable[int]]
    _has_newer_log: bool = False

    async def check_at_start(self, commands: Iterable[bytes], addresses: Sequence[str]) -> None:
        """Raises OldManagerRuns if the swarm is not migrated yet and such a manager answers.

        `commands` are those of the stored log, which the store has not applied yet."""
        self._has_newer_log = any(Command.FromString(command).schema >= OLDEST for command in commands)
        if self._is_old_swarm():
            await self._check(addresses)

    async def watch(self, addresses: Callable[[], Sequence[str]]) -> None:
        """Checks regularly until the migration, and raises OldManagerRuns if an old manager starts."""
        while self._is_old_swarm():
            await asyncio.sleep(CHECK_INTERVAL)
            await self._check(addresses())

    def _is_old_swarm(self) -> bool:
        """Whether the swarm is not migrated yet. Also true while this manager has no state at all."""
        cluster = self.store.snapshot().cluster
        return not self._has_newer_log and (cluster is None or cluster.feature_level < OLDEST)

    async def _check(self, addresses: Sequence[str]) -> None:
        levels = await asyncio.gather(*map(self._level_at, addresses))
        for address, level in zip(addresses, levels, strict=True):
            if level is not None and level < OLDEST and self._is_old_swarm():
                raise OldManagerRuns(f"the manager at {address} runs a version of feature level {level}. {ROUTES}")

    async def _level_at(self, address: str) -> int | None:
        try:
            return await self.ask(address)
        except SwarmError:
            raise_if_cancelled()
            return None
