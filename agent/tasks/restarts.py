"""Restarts a crashed task in place while no leader is reachable. Normally the managers replace it with a new task.

A reported failure cannot be taken back, because it frees the task's addresses. So the node first sends the running status
once more. If the managers confirm that, they have a leader, and the failure is reported. Otherwise the same task gets a new
process and root filesystem. It keeps its addresses and volumes, so the other nodes reach it without learning anything.

A node cannot tell a lost quorum from a partition. In a partition, the managers may have replaced the task. So a task that
could share data with its replacement never restarts. A task that did restart stops as soon as the node learns that the
managers have replaced it.
"""

import logging
from copy import deepcopy

from swarm.basics.clock import seconds_of, timestamp
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers.container import Container
from agent.tasks.host import TaskHost
from agent.tasks.launch import TaskLaunch
from agent.volumes.leases import needs_lease
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

LEADER_TIMEOUT = 5.0  # seconds; an election takes less. It is also the first delay, which then doubles
MAXIMUM_DELAY = 60.0  # seconds; a run of this length resets the delay


def spec_allows_restart_in_place(task: types.Task, spec: types.ServiceSpec, *, has_failed: bool) -> bool:
    """Whether the task's restart policy and spec allow a restart in place.

    Only the managers can count restart attempts and a job's completions, restart a task together with its sidecars, and
    permit a task that must never run twice. So a task that needs one of these is not restartable. Nor is a task with a
    writable bind mount, which may be on a file server that its replacement uses too."""
    policy = spec.task.restart
    is_wanted = policy.condition != types.RESTART_CONDITION_NONE and (
        has_failed or policy.condition != types.RESTART_CONDITION_ON_FAILURE
    )
    is_of_pod = bool(task.partner_id or task.sidecars or partner_of(spec.task))
    binds = (types.MOUNT_TYPE_BIND, types.MOUNT_TYPE_UNSPECIFIED)  # a host's directory may be on a file server
    writes_to_host = any(each.type in binds and not each.read_only for each in spec.task.container.mounts)
    return is_wanted and not (
        policy.max_attempts or task.run or task.lease or is_job(spec) or is_of_pod or writes_to_host
    )


def _has_only_local_volumes_without_lease(volumes: VolumeStore, task_id: str) -> bool:
    """Whether no other node can use the task's volumes.

    That is so if all are local directories, and none needs a lease: the managers' expiring permission to write to it."""
    names = volumes.used_by(task_id)
    return all(map(volumes.is_directory, names)) and not any(
        map(needs_lease, filter(None, map(volumes.swarm.declared, names)))
    )


class InPlaceRestarts:
    """Restarts one task in place while no leader is reachable."""

    def __init__(self, host: TaskHost, container: Container) -> None:
        self._host, self._backends, self._container = host, host.backends, container
        self._backoff = 0.0
        self.memory_kills = 0  # in earlier runs, because each has a new cgroup

    def may_restart(self, task: types.Task, spec: types.ServiceSpec | None, *, has_failed: bool) -> bool:
        """Whether the task may restart in place: its spec allows that, and no other node can reach its volumes."""
        return (
            spec is not None
            and spec_allows_restart_in_place(task, spec, has_failed=has_failed)
            and _has_only_local_volumes_without_lease(self._backends.volumes, task.id)
        )

    async def restart_unless_leader_responds(
        self,
        task: types.Task,
        spec: types.ServiceSpec,
        status: types.TaskStatus,
        exited: LocalContainer,
        started_at: float,
    ) -> int:
        """Starts the exited container again, unless a leader confirms the task's status first.

        Returns the new pid, or 0 if a leader is reachable. Raises SwarmError if the container cannot be created or started.

        `exited` is the container's description that clients see until the restart. `started_at` is the monotonic time of the
        container's last start."""
        ran = self._backends.clock.monotonic() - started_at
        sink, again = self._host.sink, deepcopy(status)
        again.at.CopyFrom(
            timestamp(self._backends.clock.wall())
        )  # the leader would confirm an equal one without a quorum
        sink.status(task.id, again, urgent=True)
        if await sink.confirmed(task.id, LEADER_TIMEOUT):
            return 0
        self._container.publish(exited)
        self._backoff = min(MAXIMUM_DELAY, max(LEADER_TIMEOUT, 2 * self._backoff if ran < MAXIMUM_DELAY else 0.0))
        delay = max(self._backoff, seconds_of(spec.task.restart.delay))
        log.warning(
            "task %s has exited, and no leading manager is reachable; "
            "this node restarts it %g s after its exit, unless a leader responds first",
            task.id,
            delay,
        )
        if await sink.confirmed(task.id, delay - LEADER_TIMEOUT):
            return 0
        await self._container.reset()
        self.memory_kills = status.memory_kills.count
        await self._container.create(TaskLaunch(task, spec, self._host, lambda *_: None, lambda _: None))
        async with self._host.starts:
            return await self._container.start()
