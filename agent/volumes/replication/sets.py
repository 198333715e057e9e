"""Copies the volumes of a *copy set* to other nodes. These are volumes of one stack that must show the same instant, so
that they can fail over together (`Volume.copy_set`).

Each volume has its own round of replication (`rounds`), but the rounds wait for each other and share one freeze. The
receivers keep their previous copies meanwhile. Afterwards each receiver switches to all its new copies in one step, or
to none if one has failed.

A *freeze* pauses the containers. A volume with a `before` command, which the user has set to prepare it for a copy, is
not frozen. Its round ends before the freeze of the others. So a database in it never refers to files that the copies of
the other volumes lack.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial

import grpc
from swarm.basics.clock import Clock, timestamp
from swarm.basics.errors import DeadlineExceeded, PermissionDenied, SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.pulse import Pulse
from swarm.v1.copies_pb2 import CompleteCopiesRequest
from swarm.v1.copies_pb2_grpc import NodeCopiesStub

from agent.volumes.replication.capture import SYNC_TIMEOUT, Quiesce
from agent.volumes.replication.rounds import RoundResult
from agent.volumes.replication.transfer import CopyTarget

Result = RoundResult | SwarmError | OSError


@dataclass(frozen=True)
class VolumeInSet:
    """One volume of a copy set. `copy` replicates the volume. It is called with a function whose context manager keeps the
    set's containers frozen."""

    copy: Callable[[Quiesce], Awaitable[RoundResult]]
    targets: Mapping[str, CopyTarget]  # by node id


@dataclass(eq=False)
class CopySetRound:
    """One round of replication for the volumes of a copy set. `members` is keyed by volume name.

    `id` identifies the round to the receivers, and is empty for a single volume. `freeze` freezes the containers of the
    given volumes. A member waits at most `max_wait` seconds for the others."""

    id: str
    members: Mapping[str, VolumeInSet]
    freeze: Callable[[set[str]], Quiesce]
    clock: Clock
    max_wait: float
    results: dict[str, Result] = field(default_factory=dict, init=False)
    culprits: set[str] = field(default_factory=set, init=False)  # the members that held back the copies of others
    froze: float = field(default=0.0, init=False)  # seconds, also if the round failed

    def __post_init__(self) -> None:
        self._ready: set[str] = set()  # those that have asked for the freeze
        self._read: set[str] = set()  # those that no longer need it
        self._frozen_at = 0.0
        self._frozen, self._thawed, self._changed = asyncio.Event(), asyncio.Event(), Pulse()

    async def run(self) -> None:
        """Copies all volumes of the set. Afterwards each member has a result."""
        if not self.id:
            (name,) = self.members
            await self._copy_volume_and_store_result(name, partial(self._timed_freeze, {name}))
            return
        tasks = {
            name: asyncio.create_task(self._copy_volume_and_store_result(name, partial(self._join_shared_freeze, name)))
            for name in self.members
        }
        for task in tasks.values():
            task.add_done_callback(lambda _: self._changed.beat())
        try:
            await self._freeze_when_all_are_ready(tasks)
            await asyncio.gather(*tasks.values())
        except (SwarmError, OSError) as error:
            await cancel_and_wait(*tasks.values())
            self.results = dict.fromkeys(self.members, error)
            return
        finally:
            await cancel_and_wait(*tasks.values())
        nodes = {id_: target for member in self.members.values() for id_, target in member.targets.items()}
        # A failover takes the newest copy of each volume. So no node with a part of the set may be ahead of one with more.
        for node_id in sorted(nodes, key=lambda id_: -len(self._volumes_destined_for(id_))):
            await self._complete_copies_on(node_id, nodes[node_id])

    @asynccontextmanager
    async def _timed_freeze(self, names: set[str]) -> AsyncIterator[None]:
        async with self.freeze(names)():
            began = self.clock.monotonic()
            try:
                yield
            finally:
                self.froze += self.clock.monotonic() - began

    async def _copy_volume_and_store_result(self, name: str, freeze: Quiesce) -> None:
        try:
            self.results[name] = await self.members[name].copy(freeze)
        except (SwarmError, OSError) as error:
            self.results[name] = error

    @asynccontextmanager
    async def _join_shared_freeze(self, name: str) -> AsyncIterator[None]:
        """Runs the block while the containers of all volumes of the set are frozen. Each volume may do that only once."""
        if name in self._ready:
            raise Unavailable(
                f"the volume {name} could not be copied at the same instant as the other volumes of its stack; "
                "it will be retried"
            )
        self._ready.add(name)
        self._changed.beat()
        try:
            await self._frozen.wait()
            yield
        finally:
            self._read.add(name)
            self._changed.beat()
        await self._thawed.wait()  # the freeze fails at its end if a container has started

    async def _freeze_when_all_are_ready(self, tasks: Mapping[str, asyncio.Task[None]]) -> None:
        def late_volumes() -> set[str]:
            return {name for name, task in tasks.items() if name not in self._ready and not task.done()}

        await self._changed.wait_until(lambda: len(late_volumes()) < len(tasks))
        if not await self._changed.wait_until(lambda: not late_volumes(), self.max_wait):
            self.culprits = late_volumes()
            raise DeadlineExceeded(
                f"the volumes of the stack are copied together, and the volume {min(late_volumes())} still had "
                f"data to transfer after the others had waited {self.max_wait:g} s; the copy will be retried"
            )
        if self._ready:
            async with self._timed_freeze(self._ready):
                self._frozen_at = self.clock.wall()
                self._frozen.set()
                await self._changed.wait_until(lambda: self._read == self._ready)
            self._thawed.set()

    def _volumes_destined_for(self, node_id: str) -> list[str]:
        return [name for name, member in self.members.items() if node_id in member.targets]

    async def _complete_copies_on(self, node_id: str, target: CopyTarget) -> None:
        """Tells the node to switch to its new copies, if all of them have arrived.

        If a copy is missing or the call fails, it records a problem for each volume whose copy did arrive."""
        names = self._volumes_destined_for(node_id)
        arrived = {
            name: made
            for name in names
            if isinstance(made := self.results[name], RoundResult) and node_id not in made.problems
        }
        if not arrived:
            return
        problem: SwarmError
        if failed := set(names) - set(arrived):
            self.culprits |= failed
            result = self.results[min(failed)]
            cause = result.problems[node_id] if isinstance(result, RoundResult) else result
            # A node that does not know a new volume yet refuses it. That is retried at once, and is no problem.
            kind = PermissionDenied if isinstance(cause, PermissionDenied) else Unavailable
            problem = kind(
                f"this volume can only be copied together with the volume {min(failed)}, which failed: {cause}"
            )
        else:
            request = CompleteCopiesRequest(
                set_round=self.id, volumes=names, frozen=self._ready, frozen_at=timestamp(self._frozen_at)
            )
            try:
                async with target.connect() as channel:
                    await NodeCopiesStub(channel).Complete(request, timeout=SYNC_TIMEOUT)
                return
            except grpc.aio.AioRpcError as error:
                problem = from_rpc(error, target.name)
        for name, made in arrived.items():
            self.results[name] = replace(made, problems={**made.problems, node_id: problem})
