"""Holds this node's leases: the managers' permissions, for a limited time, to use a volume that can fail over, or to
run a task that must never run on two nodes at once. `swarm.specs.scheduling.leases` has the rules.

Each heartbeat requests the leases. A separate process (`guard`) gets a list of the containers that need a lease, and kills
each container whose lease expires. If the guard cannot start, the agent kills those containers itself. No container may
start without its leases.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from swarm.basics.errors import SwarmError, Unavailable
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.task_groups import first_failure
from swarm.concurrency.timers import sleep_about
from swarm.host.python import python
from swarm.specs.scheduling.leases import LEASE
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.host import processes
from agent.volumes import guard

log = logging.getLogger(__name__)

MIN_REMAINING = 10.0  # seconds that a lease must last for a container to start
ADMIT_TIMEOUT = 15.0  # seconds that a new container waits for a lease
CLEANUP_INTERVAL = 5.0  # seconds
GUARD_TIMEOUT = 20.0  # seconds in which the guard starts


class NoLease(Unavailable):
    """A container may not start, because this node lacks one of its leases."""


def needs_lease(volume: types.Volume) -> bool:
    return volume.spec.copies.HasField("failover")


def renewed_expiry(expiry: float, *, asked_at: float) -> float:
    """Returns the new expiry time of a renewed lease: LEASE seconds after the request, and never earlier than `expiry`."""
    return max(expiry, asked_at + LEASE)


class Leases:
    """Holds this node's leases. A lease is the managers' permission, for a limited time, to use a volume or run a task.

    * `volumes` returns the volumes that the managers have assigned to this node for use, not as copies.
    * `tasks` returns for each task id whether the task still needs its lease.
    * `users` returns for each volume name the containers that use the volume.
    * `parent_of` returns the parent cgroup of a container.
    * `on_first` is called when a volume gets its first lease. The managers let the volume fail over only after this
      node has reported that it got a lease."""

    def __init__(
        self,
        run: Path,
        log_path: Path,
        *,
        volumes: Callable[[], Iterable[types.Volume]],
        tasks: Callable[[], Mapping[str, bool]],
        users: Callable[[], Mapping[str, Sequence[str]]],
        parent_of: Callable[[str], str],
        on_first: Callable[[], None],
        now: Callable[[], float] = guard.now,
        admit_timeout: float = ADMIT_TIMEOUT,
    ) -> None:
        self._run = run
        self._log_path = log_path
        self._volumes = volumes
        self._tasks = tasks
        self._users = users
        self._parent_of = parent_of
        self._on_first = on_first
        self._now = now
        self._number = 0
        self._asked: dict[int, float] = {}  # when each request was sent
        self._until: dict[str, float] = {}  # by the id of a volume or task
        self._leased_tasks: set[str] = set()  # the tasks in `_until`
        self._granted = Pulse()
        self._listed = Pulse()  # the guard's list has changed
        self._admit_timeout = admit_timeout
        self._writing = asyncio.Lock()
        self._guard_failed = asyncio.Event()

    def request(self) -> int:
        """Starts a request for leases, and returns its number for the next heartbeat. Returns 0 if this node needs no
        lease.

        It also forgets the leases of volumes whose failover was turned off, because nothing kills their containers any
        more."""
        for volume in self._volumes():
            if not needs_lease(volume):
                self._until.pop(volume.id, None)
        tasks = self._tasks_needing_lease()
        for id_ in self._leased_tasks - tasks:
            del self._until[id_]
        self._leased_tasks &= tasks
        if not self._needed_lease_ids():
            return 0
        self._number += 1
        self._asked[self._number] = self._now()
        return self._number

    def _needed_lease_ids(self) -> set[str]:
        return {each.id for each in self._volumes() if needs_lease(each)} | self._tasks_needing_lease()

    def _tasks_needing_lease(self) -> set[str]:
        return {id_ for id_, needs in self._tasks().items() if needs}

    async def record_response(self, response: dispatcher.Leases) -> bool:
        """Records the leases that the managers have granted. Returns whether they refused to renew a lease that is
        still valid.

        A lease starts at the time when this node asked for it, however late the response arrives."""
        sent = self._asked.get(response.request)
        if sent is None:
            return False
        self._asked = {number: at for number, at in self._asked.items() if number > response.request}
        has_first = not all(map(self.was_ever_granted_lease, response.volume_ids))
        granted = {*response.volume_ids, *response.task_ids}
        self._leased_tasks.update(response.task_ids)
        for id_ in granted:
            self._until[id_] = renewed_expiry(self._until.get(id_, 0.0), asked_at=sent)
        await self._update_and_start_guard()
        self._granted.beat()
        if has_first:
            self._on_first()
        return any(self._until.get(id_, 0.0) > self._now() for id_ in self._needed_lease_ids() - granted)

    def was_ever_granted_lease(self, volume_id: str) -> bool:
        """Whether this node has got a lease for the volume, even one that has expired since. If so, the managers can
        rely on this node to kill the volume's containers when the lease expires."""
        return volume_id in self._until

    async def admit(self, name: str) -> None:
        """Waits until this node has the volume's lease, if the volume needs one. Raises NoLease after a timeout, or if
        the volume is leaving this node.

        It also updates the guard's list. So call it before a container starts, but only once `users` returns that container."""
        volume = next((each for each in self._volumes() if each.spec.name == name), None)
        if volume is None or not needs_lease(volume):
            return
        if volume.home.keeps_lease and volume.home.HasField("leaving_since"):  # the lease is only for those that stop
            raise NoLease(f"the volume {name} is moving to another node, so no new container may use it here")
        await self._wait_for_lease_and_update_guard(
            volume.id, f"use the volume {name}, which could be in use elsewhere"
        )

    async def wait_for_task(self, task_id: str) -> None:
        """Waits without a timeout until the task has its lease."""
        await self._granted.wait_until(lambda: self._lasts_long_enough_to_start(task_id))

    async def admit_task(self, task_id: str) -> None:
        """Waits until the task has its lease. Raises NoLease after a timeout.

        If a task needs a lease, call this before its container starts."""
        await self._wait_for_lease_and_update_guard(task_id, "run the task, which could be running elsewhere")

    async def _wait_for_lease_and_update_guard(self, id_: str, purpose: str) -> None:
        if not await self._granted.wait_until(lambda: self._lasts_long_enough_to_start(id_), self._admit_timeout):
            raise NoLease(f"the managers have not confirmed that this node may {purpose}; check its connection to them")
        await self._update_and_start_guard()

    def _lasts_long_enough_to_start(self, id_: str) -> bool:
        return self._until.get(id_, 0.0) >= self._now() + MIN_REMAINING

    async def run(self) -> None:
        """Keeps the list of the guard process up to date, and restarts that process if it has died. Runs until
        cancelled."""
        async with first_failure() as group:
            group.create_task(self._kill_expired_if_guard_fails())
            while True:
                await self.refresh_guard()
                await self._listed.wait_until(lambda: guard.read_leases(self._run))
                await sleep_about(CLEANUP_INTERVAL)

    async def _kill_expired_if_guard_fails(self) -> None:
        """Kills the containers with expired leases from this process, whenever the guard process could not be started."""
        while True:
            await self._guard_failed.wait()
            await guard.kill_expired_containers(self._run)
            self._guard_failed.clear()

    async def refresh_guard(self) -> None:
        """Updates the guard's list of containers, and restarts the guard if it has died. Does nothing if that list is empty."""
        if guard.read_leases(self._run):
            await self._update_and_start_guard()

    async def _update_and_start_guard(self) -> None:
        async with self._writing:
            users = await asyncio.to_thread(self._users)
            before = guard.read_leases(self._run)
            entries = guard_entries(
                leases_by_container(self._volumes(), users, self._tasks()), users, self._until, before, self._parent_of
            )
            if entries != before:
                guard.write_leases(self._run, entries)
                self._listed.beat()
            if entries and not guard.is_running(self._run):
                words = python("-m", guard.MODULE, str(self._run.absolute()))
                try:
                    (await processes.start(words, self._log_path, timeout=GUARD_TIMEOUT)).close()
                except (SwarmError, OSError) as error:
                    self._guard_failed.set()
                    log.error(
                        "the lease guard did not start, so if swarmd dies, nothing stops this node's containers "
                        "before their replacements start on another node: %s",
                        error,
                    )


def leases_by_container(
    volumes: Iterable[types.Volume], users: Mapping[str, Sequence[str]], tasks: Mapping[str, bool]
) -> dict[str, set[str]]:
    """Maps each container's id to the ids of the leases that it needs. An empty set means that it needs no lease any more."""
    needs = {id_: {id_} if has_lease else set() for id_, has_lease in tasks.items()}
    for volume in volumes:
        for id_ in users.get(volume.spec.name, ()):
            needs.setdefault(id_, set()).update([volume.id] if needs_lease(volume) else [])
    return needs


def guard_entries(
    needs: Mapping[str, set[str]],
    users: Mapping[str, Sequence[str]],
    until: Mapping[str, float],
    before: Mapping[str, guard.GuardedLease],
    parent_of: Callable[[str], str],
) -> dict[str, guard.GuardedLease]:
    """Computes the new list for the guard process: when each container must be killed. `before` is the current list.

    `needs` has the ids of each container's leases, `users` the containers of each volume, and `until` the expiry of each lease.

    A container stays listed until it is gone, even if its volume has left this node or this process does not know its
    task. A container that no longer needs a lease is dropped. A lease from an earlier agent process keeps its expiry
    time."""
    existing = {id_ for ids in users.values() for id_ in ids}
    unknown = {id_: entry for id_, entry in before.items() if id_ not in needs}
    entries = {id_: entry for id_, entry in unknown.items() if id_ in existing or guard.has_processes(id_, entry)}
    for id_, leases in needs.items():
        earlier = before[id_].until if id_ in before else math.inf
        if (at := min((until.get(each, earlier) for each in leases), default=math.inf)) < math.inf:
            entries[id_] = guard.GuardedLease(parent_of(id_), at)
    return entries
