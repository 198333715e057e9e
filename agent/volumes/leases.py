"""This node's leases of volumes that can move to another node without it (`swarm.leases` has the rules).

Each heartbeat requests them. A separate process (`guard`) gets a list of the containers that use these volumes, and kills
them when the lease expires. If the guard cannot start, this process does its work. No container may start with the volume
without a lease.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from swarm.errors import SwarmError, Unavailable
from swarm.host.python import python
from swarm.leases import LEASE
from swarm.pulse import Pulse
from swarm.rpc.task_groups import first_failure
from swarm.timers import sleep_about
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host import processes
from agent.volumes import guard

log = logging.getLogger(__name__)

MIN_REMAINING = 10.0  # seconds that a lease must last for a container to start
ADMIT_TIMEOUT = 15.0  # seconds that a new container waits for a lease
CLEANUP_INTERVAL = 5.0  # seconds
GUARD_TIMEOUT = 20.0  # seconds in which the guard starts


def needs_lease(volume: types.Volume) -> bool:
    return volume.spec.copies.HasField("failover")


class Leases:
    """`volumes` returns the volumes whose primary node is this one, `users` the containers that use each volume, by its
    name, and `parent_of` the parent cgroup of a container. `on_first` is called when a volume has got its first lease:
    the managers let it fail over only after this node has reported that."""

    def __init__(
        self,
        run: Path,
        log_path: Path,
        *,
        volumes: Callable[[], Iterable[types.Volume]],
        users: Callable[[], Mapping[str, Sequence[str]]],
        parent_of: Callable[[str], str],
        on_first: Callable[[], None],
        now: Callable[[], float] = guard.now,
        admit_timeout: float = ADMIT_TIMEOUT,
    ) -> None:
        self._run = run
        self._log_path = log_path
        self._volumes = volumes
        self._users = users
        self._parent_of = parent_of
        self._on_first = on_first
        self._now = now
        self._number = 0
        self._asked: dict[int, float] = {}  # when each request was sent
        self._until: dict[str, float] = {}  # by volume id
        self._granted = Pulse()
        self._admit_timeout = admit_timeout
        self._writing = asyncio.Lock()
        self._guard_failed = asyncio.Event()

    def request(self) -> int:
        """The number for a heartbeat that is sent now. 0 if this node needs no lease.

        Forgets the leases of volumes whose failover was turned off, because nothing kills their containers any more."""
        volumes = list(self._volumes())
        for volume in volumes:
            if not needs_lease(volume):
                self._until.pop(volume.id, None)
        if not any(map(needs_lease, volumes)):
            return 0
        self._number += 1
        self._asked[self._number] = self._now()
        return self._number

    async def answered(self, response: dispatcher.Leases) -> bool:
        """A lease counts from the moment when this node asked for it, however late the response arrives.

        Returns whether the managers have refused a lease that still lasts."""
        sent = self._asked.get(response.request)
        if sent is None:
            return False
        self._asked = {number: at for number, at in self._asked.items() if number > response.request}
        has_first = not all(map(self.holds, response.volume_ids))
        for id_ in response.volume_ids:
            self._until[id_] = max(sent + LEASE, self._until.get(id_, 0.0))
        await self._update_guard()
        self._granted.beat()
        if has_first:
            self._on_first()
        refused = {each.id for each in self._volumes() if needs_lease(each)}.difference(response.volume_ids)
        return any(self._until.get(id_, 0.0) > self._now() for id_ in refused)

    def holds(self, volume_id: str) -> bool:
        """Whether containers that use the volume are killed when this node's lease expires."""
        return volume_id in self._until

    async def admit(self, name: str) -> None:
        """Call this after a container was recorded as a user of the volume, and before it starts. Raises Unavailable if this
        node has no lease."""
        volume = next((each for each in self._volumes() if each.spec.name == name), None)
        if volume is None or not needs_lease(volume):
            return
        if not await self._granted.wait_until(
            lambda: self._until.get(volume.id, 0.0) >= self._now() + MIN_REMAINING, self._admit_timeout
        ):
            raise Unavailable(
                f"the managers do not confirm that this node may use the volume {name}, which could be in use elsewhere"
            )
        await self._update_guard()

    async def run(self) -> None:
        """Removes containers that are gone from the guard's list, and starts a guard that has died."""
        async with first_failure() as group:
            group.create_task(self._stand_in_for_guard())
            while True:
                await self.tidy()
                await sleep_about(CLEANUP_INTERVAL)

    async def _stand_in_for_guard(self) -> None:
        while True:
            await self._guard_failed.wait()
            await guard.guard(self._run)
            self._guard_failed.clear()

    async def tidy(self) -> None:
        if guard.read(self._run):
            await self._update_guard()

    async def _update_guard(self) -> None:
        async with self._writing:
            users = await asyncio.to_thread(self._users)
            before = guard.read(self._run)
            entries = entries_of(self._volumes(), users, self._until, before, self._parent_of)
            if entries != before:
                guard.write(self._run, entries)
            if entries and not guard.is_running(self._run):
                words = python("-m", guard.MODULE, str(self._run.absolute()))
                try:
                    (await processes.start(words, self._log_path, timeout=GUARD_TIMEOUT)).close()
                except (SwarmError, OSError) as error:
                    self._guard_failed.set()
                    log.error(
                        "the lease guard did not start, so containers would outlive their lease if swarmd dies: %s",
                        error,
                    )


def entries_of(
    volumes: Iterable[types.Volume],
    users: Mapping[str, Sequence[str]],
    until: Mapping[str, float],
    before: Mapping[str, guard.Entry],
    parent_of: Callable[[str], str],
) -> dict[str, guard.Entry]:
    """The guard's new entries. `before` are its current ones.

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
