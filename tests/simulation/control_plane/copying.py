"""A world whose agents copy volumes and need leases, with late messages, pauses, and clocks that run too fast or too slowly.

Each container that uses the volume writes one record a second. Two rules hold at any time: containers of two nodes never use
the volume at once, and a primary node begins with exactly what the managers say. One exception: a host that slept as a whole
needs `STOPPING` seconds after it wakes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.clock import duration, seconds_of, timestamp
from swarm.leases import LEASE, STOPPING
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    NODE_STATE_READY,
    TASK_STATE_FAILED,
    TASK_STATE_STARTING,
    HeldVolume,
    ServiceSpec,
    Task,
    TaskState,
    Volume,
    VolumeSpec,
)

from orchestrator.dispatcher.leader.leases import leased_volumes
from orchestrator.store import Create, Update, copy_of, kinds
from tests.simulation.control_plane.world import Agent, World, service_spec

NAME = "data"
EVERY = 60.0  # seconds between two copies
MOVE_ROUND = 5.0  # seconds between two copies to the node that the volume moves to


@dataclass
class Disk:
    """What a node has of the volume."""

    records: list[str] = field(default_factory=list)
    generation: int = 0
    contents_at: float | None = None  # None: in use, or last used here
    settled: Timestamp | None = None
    compared_with: str = ""


@dataclass
class Host:
    """The agent's part of the volume."""

    rate: float = 1.0  # how fast its clock runs
    lease_until: float = 0.0  # by its own clock
    disk: Disk | None = None
    paused_until: float = 0.0  # its agent does nothing
    asleep_until: float = -STOPPING  # nor do its guard and its containers


class CopyingWorld(World):
    """One volume, which a service `db` uses. `counts_from_answer` and `clock_sleeps` plant defects in all agents."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 4,
        copies: int = 1,
        failover: float | None = None,
        counts_from_answer: bool = False,
        clock_sleeps: bool = False,
        clock_error: float = 0.0,
    ) -> None:
        self.hosts: dict[str, Host] = {}
        self.leader_rate = 1.0
        self.clock_error = clock_error
        self.counts_from_answer = counts_from_answer
        self.clock_sleeps = clock_sleeps
        self.truth: list[str] = []  # the records of the current primary node
        self.compares = True  # whether the comparison of a move finishes
        self.slow_answers = 0.0  # the longest time that answers of managers may take
        super().__init__(seed, nodes=nodes)
        spec = VolumeSpec(name=NAME)
        spec.copies.count = copies
        if failover is not None:
            spec.copies.failover.CopyFrom(duration(failover))
        self.volume_id = self.new_id()
        self._api([Create(Volume(id=self.volume_id, spec=spec))])
        for node_id in self.agents:
            self.hosts[node_id] = Host(rate=self._rate())
            self.after(self.rng.random(), lambda node_id=node_id: self.beat(node_id))  # type: ignore[misc]
        self.after(1.0, self.write)
        self.after(MOVE_ROUND, self.copy_for_move)
        self.after(EVERY, self.copy_for_safety)
        db: ServiceSpec = service_spec(1)
        db.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=NAME, target="/data")
        self.db = self.create_service("db", db)

    def _rate(self) -> float:
        """Two clocks differ by at most `CLOCK_ERROR`."""
        return 1 + self.rng.uniform(0, self.clock_error)

    def leader_clock(self) -> float:
        return self.now * self.leader_rate

    def elect(self) -> None:
        """Another manager leads, with another clock."""
        self.leader_rate = self._rate()
        self.new_leader()

    def pause(self, node_id: str, seconds: float, *, whole_host: bool) -> None:
        """The agent stands still, or its whole host. Afterwards it finds the answers that arrived, but no manager yet."""
        host = self.hosts[node_id]
        self.cut(node_id)
        host.paused_until = self.now + seconds
        if whole_host:
            host.asleep_until = host.paused_until
            host.lease_until += seconds * host.rate * self.clock_sleeps

    def heal(self, node_id: str) -> None:
        if self.now < self.hosts[node_id].paused_until:
            self.after(1.0, lambda: self.heal(node_id))
        elif not self.agents[node_id].reachable:
            super().heal(node_id)

    # --------------------------------------------------------------------------------------------------------- views

    @property
    def volume(self) -> Volume:
        return self.snapshot.table(kinds.VOLUME)[self.volume_id]

    def users(self) -> Sequence[str]:
        """The nodes whose containers use the volume."""
        return sorted(agent.node_id for agent in self.agents.values() if agent.running)

    def _check_alone(self, *starting: str) -> None:
        users = {*starting, *(id_ for id_ in self.users() if self.now > self.hosts[id_].asleep_until + STOPPING)}
        assert len(users) < 2 or not self._is_leased(), f"{sorted(users)} use the volume at once"

    def records(self, node_id: str) -> Sequence[str]:
        disk = self.hosts[node_id].disk
        return disk.records if disk is not None else ()

    def _is_leased(self) -> bool:
        return self.volume.spec.copies.HasField("failover")

    # ---------------------------------------------------------------------------------------------------- containers

    def _advance(self, agent: Agent, task: Task, following: TaskState.ValueType) -> None:
        host = self.hosts[agent.node_id]
        if following == TASK_STATE_STARTING:
            if self.now < host.paused_until or (self._is_leased() and host.lease_until <= self.now * host.rate):
                self._schedule_step(agent, task.id)
                return
            self._adopt(agent.node_id)
            assert self.volume.home.node_id == agent.node_id, f"{agent.node_id} does not have the volume"
            self._check_alone(agent.node_id)
        super()._advance(agent, task, following)

    def _adopt(self, node_id: str) -> None:
        """The agent learns that its node is the primary node. What does it have there?"""
        primary, host = self.volume.home, self.hosts[node_id]
        if primary.node_id != node_id or not self.agents[node_id].reachable:
            return
        if host.disk is not None and host.disk.generation == primary.generation and host.disk.contents_at is None:
            return
        found = list(host.disk.records) if host.disk is not None else []
        if not primary.HasField("contents_at"):
            lost = len(self.truth) - len(found)
            assert found == self.truth, f"{node_id} lacks {lost} records after a move"
        elif primary.contents_at.seconds:
            assert host.disk is not None and host.disk.contents_at is not None
            assert host.disk.contents_at >= seconds_of(primary.contents_at) - 1e-3, "older contents than announced"
        host.disk = Disk(found, primary.generation)
        self.truth = found
        self._report(node_id)

    def write(self) -> None:
        self.after(1.0, self.write)
        self._check_alone()
        for node_id in self.users():
            if self.now < self.hosts[node_id].asleep_until:
                continue
            disk = self.hosts[node_id].disk
            assert disk is not None
            disk.records.append(f"{node_id} {self.now:.0f}")

    # -------------------------------------------------------------------------------------------------------- copies

    def copy_for_safety(self) -> None:
        self.after(EVERY, self.copy_for_safety)
        self._copy([copy.node_id for copy in self.volume.copies])

    def copy_for_move(self) -> None:
        self.after(MOVE_ROUND, self.copy_for_move)
        self._copy([self.volume.home.next_node_id] if self.volume.home.next_node_id else [])

    def _copy(self, node_ids: Sequence[str]) -> None:
        primary = self.volume.home
        source = self.hosts.get(primary.node_id)
        if source is None or source.disk is None or not self.agents[primary.node_id].reachable:
            return
        if source.disk.generation != primary.generation:
            return
        for node_id in node_ids:
            if node_id in self.agents and self.agents[node_id].reachable:
                made = Disk(list(source.disk.records), primary.generation, self.now)
                if primary.HasField("leaving_since") and primary.node_id not in self.users():
                    made.settled = primary.leaving_since
                self.hosts[node_id].disk = made
                self._report(node_id)
        target = primary.next_node_id
        is_compared = self.compares and target in node_ids and target in self.agents and self.agents[target].reachable
        if source.disk.compared_with != target and (is_compared or source.disk.compared_with):
            source.disk.compared_with = target if is_compared else ""
            self._report(primary.node_id)

    def _report(self, node_id: str) -> None:
        disk, node = self.hosts[node_id].disk, self.snapshot.nodes.get(node_id)
        if disk is None or node is None or not self.agents[node_id].reachable:
            return
        is_primary = disk.contents_at is None
        held = HeldVolume(name=NAME, generation=disk.generation, leased=is_primary and self._is_leased())
        if disk.contents_at is not None:
            held.contents_at.CopyFrom(timestamp(disk.contents_at))
        held.compared_with = disk.compared_with
        if disk.settled is not None:
            held.settled.CopyFrom(disk.settled)
        changed = copy_of(node)
        del changed.description.volumes[:]
        changed.description.volumes.append(held)
        self.commit("dispatcher", [Update(changed)])

    # -------------------------------------------------------------------------------------------------------- leases

    def beat(self, node_id: str) -> None:
        """The agent's heartbeat, and what it does when its lease has ended."""
        agent, host = self.agents.get(node_id), self.hosts[node_id]
        if agent is None:
            return
        self.after(1.0, lambda: self.beat(node_id))
        self._adopt(node_id)
        if not self._is_leased():
            return
        sent = self.now * host.rate
        if agent.reachable:
            self.after(self.rng.uniform(0.0, 0.5), lambda: self._answer(node_id, sent))
        if host.lease_until <= sent and agent.running:
            self.after(self.rng.uniform(0.0, (STOPPING - 1) / host.rate), lambda: self._stop_all(agent))

    def _answer(self, node_id: str, sent: float) -> None:
        """The leader reads the newest state and answers. The answer may take long."""
        if self.volume_id in leased_volumes(self.snapshot, node_id):
            self.after(self.rng.uniform(0.0, 0.5 + self.slow_answers), lambda: self._granted(node_id, sent))

    def _granted(self, node_id: str, sent: float) -> None:
        host = self.hosts[node_id]
        if self.now < host.paused_until:
            self.after(1.0, lambda: self._granted(node_id, sent))
            return
        since = self.now * host.rate if self.counts_from_answer else sent
        host.lease_until = max(host.lease_until, since + LEASE)

    def _stop_all(self, agent: Agent) -> None:
        host = self.hosts[agent.node_id]
        if self.now >= host.asleep_until and host.lease_until <= self.now * host.rate:
            for task_id in sorted(agent.running):
                self._end(agent, task_id, TASK_STATE_FAILED, "the lease of its volume ended")

    def is_up(self, node_id: str) -> bool:
        node = self.snapshot.nodes.get(node_id)
        return node is not None and node.status.state == NODE_STATE_READY
