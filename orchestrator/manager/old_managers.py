"""Keeps this manager out of a swarm in which managers below the feature level `OLDEST` still run.

As their leader it would migrate the state, and they would all stop. As their follower it would refuse their agents.

The same holds for managers of the previous release whose swarm is still below `OLDEST`. The migration would finish their
upgrade, and take its way back.

A manager that does not answer is no obstacle, because the operator may have stopped it for the upgrade. If it starts after the
migration, its log is too short to win an election. It stops at the first entry of a newer level (`levels.NewerVersion`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass

import grpc
from swarm.basics.errors import FailedPrecondition, SwarmError, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.peers import Role, TlsMaterial
from swarm.rpc.channels import open_channel
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.rules.upgrade_routes import ROUTES
from swarm.v1.control_pb2 import GetClusterRequest
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.store_pb2 import Command

from orchestrator.core.store import Store

CHECK_INTERVAL = 3.0  # seconds


class OldManagerRuns(FailedPrecondition):
    """Another manager of the swarm runs a version that must not mix with this one."""


async def swarm_level(address: str, tls: TlsMaterial, timeout: float) -> int:
    """The feature level of the swarm, as the manager at `address` reports it. Raises SwarmError."""
    async with open_channel(address, tls, Role.MANAGER.value) as channel:
        try:
            return (await ControlStub(channel).GetCluster(GetClusterRequest(), timeout=timeout)).cluster.feature_level
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, address) from error


@dataclass(eq=False)
class OldManagers:
    """Looks for managers of a version that must not mix with this one.

    `ask` returns the level that the manager at an address supports, and `ask_swarm` that of its swarm. Both raise
    SwarmError."""

    store: Store
    ask: Callable[[str], Awaitable[int]]
    ask_swarm: Callable[[str], Awaitable[int]]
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
        for obstacle in await asyncio.gather(*map(self._obstacle_at, addresses)):
            if obstacle and self._is_old_swarm():
                raise OldManagerRuns(f"{obstacle}. {ROUTES}")

    async def _obstacle_at(self, address: str) -> str:
        try:
            supported = await self.ask(address)
            if supported < OLDEST:
                return f"the manager at {address} runs a version of feature level {supported}"
            if supported < SUPPORTED and (level := await self.ask_swarm(address)) < OLDEST:
                return f"the manager at {address} runs the previous release, and the swarm is at feature level {level}"
        except SwarmError:
            raise_if_cancelled()
        return ""
