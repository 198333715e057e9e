"""This node's leases of volumes that can move to another node without it (`swarm.leases` has the rules).

Each heartbeat asks for them. A process of its own, the guard (`guard`), gets a list of the containers that use such volumes. It
ends them when the lease ends. No container may begin to use the volume without a lease.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from swarm.errors import SwarmError, Unavailable
from swarm.host.python import python
from swarm.leases import LEASE
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host import processes
from agent.volumes import guard

log = logging.getLogger(__name__)

LEFT_TO_BEGIN = 10.0  # seconds that a lease must last for a container to begin
WAIT = 15.0  # seconds that a new container waits for a lease
TIDY_PERIOD = 5.0  # seconds
GUARD_TIMEOUT = 20.0  # seconds in which the guard starts


def needs_lease(volume: types.Volume) -> bool:
    return volume.spec.copies.HasField("failover")


class Leases:
    """`volumes` returns the volumes whose home is this node, `users` the containers that use each volume, by its name, and
    `parent_of` the parent control group of a container."""

    def __init__(
        self,
        run: Path,
        log_path: Path,
        *,
        volumes: Callable[[], Iterable[types.Volume]],
        users: Callable[[], Mapping[str, Sequence[str]]],
        parent_of: Callable[[str], str],
        now: Callable[[], float] = guard.now,
    ) -> None:
        self._run = run
        self._log_path = log_path
        self._volumes = volumes
        self._users = users
        self._parent_of = parent_of
        self._now = now
        self._number = 0
        self._asked: dict[int, float] = {}  # when each request was sent
        self._until: dict[str, float] = {}  # by volume id
        self._granted = asyncio.Event()
        self._writing = asyncio.Lock()

    def request(self) -> int:
        """The number for a heartbeat that is sent now. 0 if this node needs no lease."""
        if not any(map(needs_lease, self._volumes())):
            return 0
        self._number += 1
        self._asked[self._number] = self._now()
        return self._number

    async def answered(self, answer: dispatcher.Leases) -> None:
        """A lease counts from the moment when this node asked for it, however late the answer comes."""
        sent = self._asked.get(answer.request)
        if sent is None:
            return
        self._asked = {number: at for number, at in self._asked.items() if number > answer.request}
        for id_ in answer.volume_ids:
            self._until[id_] = max(sent + LEASE, self._until.get(id_, 0.0))
        await self._tell_guard()
        granted, self._granted = self._granted, asyncio.Event()
        granted.set()

    def holds(self, volume_id: str) -> bool:
        """Whether containers that use the volume end with this node's lease."""
        return volume_id in self._until

    async def admit(self, name: str) -> None:
        """Call this after a container was noted as a user of the volume, and before it starts. Raises Unavailable if this
        node has no lease."""
        volume = next((each for each in self._volumes() if each.spec.name == name), None)
        if volume is None or not needs_lease(volume):
            return
        try:
            async with asyncio.timeout(WAIT):
                while self._until.get(volume.id, 0.0) < self._now() + LEFT_TO_BEGIN:
                    await self._granted.wait()
        except TimeoutError as error:
            raise Unavailable(
                f"the managers do not confirm that this node may use the volume {name}, which could be in use elsewhere"
            ) from error
        await self._tell_guard()

    async def run(self) -> None:
        """Removes containers that are gone from the guard's list, and starts a guard that has died."""
        while True:
            await self.tidy()
            await asyncio.sleep(TIDY_PERIOD)

    async def tidy(self) -> None:
        if guard.read(self._run):
            await self._tell_guard()

    async def _tell_guard(self) -> None:
        async with self._writing:
            users = await asyncio.to_thread(self._users)
            before = guard.read(self._run)
            entries = entries_of(self._volumes(), users, self._until, before, self._parent_of)
            if entries != before:
                guard.write(self._run, entries)
            if entries and not guard.is_running(self._run):
                words = python("-m", "agent.volumes.guard", str(self._run.absolute()))
                try:
                    (await processes.start(words, self._log_path, timeout=GUARD_TIMEOUT)).close()
                except SwarmError as error:
                    log.error("nobody ends containers without a lease if swarmd dies: %s", error)


def entries_of(
    volumes: Iterable[types.Volume],
    users: Mapping[str, Sequence[str]],
    until: Mapping[str, float],
    before: Mapping[str, guard.Entry],
    parent_of: Callable[[str], str],
) -> dict[str, guard.Entry]:
    """What the guard has to know. `before` is what it knows.

    A container stays listed until it is gone, also if its volume has left this node. It is no longer listed if its volume
    needs no lease any more."""
    existing = {id_ for ids in users.values() for id_ in ids}
    entries = {id_: entry for id_, entry in before.items() if id_ in existing}
    leased: dict[str, float] = {}
    for volume in volumes:
        for id_ in users.get(volume.spec.name, ()):
            if not needs_lease(volume):
                entries.pop(id_, None)
            elif volume.id in until:
                leased[id_] = min(until[volume.id], leased.get(id_, float("inf")))
    return entries | {id_: guard.Entry(parent_of(id_), at) for id_, at in leased.items()}
