"""A `LeasingWorld` whose agents copy a volume.

Each container that uses the volume writes one record a second. Two rules hold at any time: containers of two nodes never use
the volume at once, and a primary node begins with exactly what the managers say. One exception: a host that slept as a whole
needs `STOPPING` seconds after it wakes.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import duration, seconds_of, timestamp
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    NODE_STATE_READY,
    HeldVolume,
    ServiceSpec,
    Task,
    Volume,
    VolumeSpec,
)

from agent.volumes.leases import needs_lease
from orchestrator.core.store import Create, Update, copy_of, kinds
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.world import service_spec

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

    disk: Disk | None = None


class CopyingWorld(LeasingWorld):
    """One volume, which a service `db` uses."""

    def __init__(self, seed: int, *, copies: int = 1, failover: float | None = None, **options) -> None:
        self.truth: list[str] = []  # the records of the current primary node
        self.compares = True  # whether the comparison of a move finishes
        super().__init__(seed, **options)
        self.hosts = {node_id: Host() for node_id in self.agents}
        spec = VolumeSpec(name=NAME)
        spec.copies.count = copies
        if failover is not None:
            spec.copies.failover.CopyFrom(duration(failover))
        self.volume_id = self.new_id()
        self._api([Create(Volume(id=self.volume_id, spec=spec))])
        self.after(1.0, self.write)
        self.after(MOVE_ROUND, self.copy_for_move)
        self.after(EVERY, self.copy_for_safety)
        db: ServiceSpec = service_spec(1)
        db.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=NAME, target="/data")
        self.db = self.create_service("db", db)

    # --------------------------------------------------------------------------------------------------------- views

    @property
    def volume(self) -> Volume:
        return self.snapshot.table(kinds.VOLUME)[self.volume_id]

    def users(self) -> Sequence[str]:
        """The nodes whose containers use the volume."""
        return sorted(agent.node_id for agent in self.agents.values() if agent.running)

    def _check_alone(self, *starting: str) -> None:
        users = {*starting, *(id_ for id_ in self.users() if self.is_awake(id_))}
        assert len(users) < 2 or not self._may_fail_over(), f"{sorted(users)} use the volume at once"

    def records(self, node_id: str) -> Sequence[str]:
        disk = self.hosts[node_id].disk
        return disk.records if disk is not None else ()

    def _may_fail_over(self) -> bool:
        return self.volume.spec.copies.HasField("failover")

    # ---------------------------------------------------------------------------------------------------- containers

    def needs(self, task: Task) -> list[str]:
        return [*super().needs(task), *([self.volume_id] if needs_lease(self.volume) else [])]

    def starts(self, task: Task) -> None:
        super().starts(task)
        self._adopt(task.node_id)
        assert self.volume.home.node_id == task.node_id, f"{task.node_id} does not have the volume"
        self._check_alone(task.node_id)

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
            if self.now < self.guards[node_id].asleep_until:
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
        held = HeldVolume(name=NAME, generation=disk.generation, leased=is_primary and needs_lease(self.volume))
        if disk.contents_at is not None:
            held.contents_at.CopyFrom(timestamp(disk.contents_at))
        held.compared_with = disk.compared_with
        if disk.settled is not None:
            held.settled.CopyFrom(disk.settled)
        changed = copy_of(node)
        del changed.description.volumes[:]
        changed.description.volumes.append(held)
        self.commit("dispatcher", [Update(changed)])

    def beat(self, node_id: str) -> None:
        if node_id in self.agents:
            self._adopt(node_id)
        super().beat(node_id)

    def is_up(self, node_id: str) -> bool:
        node = self.snapshot.nodes.get(node_id)
        return node is not None and node.status.state == NODE_STATE_READY
