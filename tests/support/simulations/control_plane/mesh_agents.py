"""Agents that take part in the mesh. They get the dispatcher's real messages after random delays, and report their keys.

The rule, checked after every change: any two connected nodes hold each other's key of the generation that each sends with.
A node counts as connected from the moment that all have its keys, until the managers mark it as down.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any, cast

from swarm.network.mesh import MESH_KEY, held_generations, sending_generation
from swarm.v1.dispatcher_pb2 import ManagerMessage
from swarm.v1.store_pb2 import CommandResult
from swarm.v1.types_pb2 import NODE_STATE_READY, EncryptionSpec, Mesh, MeshStatus

from agent.session.mirror import Mirror
from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from tests.support.simulations.control_plane.deliveries import NoLoop
from tests.support.simulations.control_plane.world import World

DELAYS = (0.001, 0.01, 0.1, 1.0)  # seconds, for one message
RECOVERY = 20.0


@dataclass
class MeshAgent:
    mirror: Mirror = field(default_factory=Mirror)
    keys: dict[int, bytes] = field(default_factory=dict)  # by generation
    step: int = 0
    error: str = ""
    stuck: bool = False  # it sends heartbeats, but applies nothing
    session: int = 0  # messages of an earlier session are lost
    needs_all: bool = True
    arrivals: dict[str, float] = field(default_factory=dict)  # of the last message in each direction

    def status(self) -> MeshStatus:
        status = MeshStatus(step=self.step, error=self.error)
        for generation, key in sorted(self.keys.items()):
            status.peer.keys.add(generation=generation, public_key=key)
        return status

    def key_of(self, node_id: str, generation: int) -> bytes | None:
        keys = self.mirror.peers[node_id].mesh.keys if node_id in self.mirror.peers else ()
        return next((key.public_key for key in keys if key.generation == generation), None)


class MeshWorld(World):
    def __init__(self, seed: int, *, nodes: int = 4) -> None:
        self.meshed: dict[str, MeshAgent] = {}
        self.connected: set[str] = set()
        self._reported_at: dict[str, int] = {}  # node that is not connected yet → the index that has its keys
        self._checked_from = 0.0
        self._mirrors: AssignmentTracker | None = None
        super().__init__(seed, nodes=0)
        _, self._mesh_watch = self.store.watch(loop=cast("Any", NoLoop()))
        self._mirrors = AssignmentTracker(self.snapshot)
        for number in range(1, nodes + 1):
            self.join(number)

    @property
    def mesh(self) -> Mesh:
        assert self.snapshot.cluster is not None and self.snapshot.cluster.HasField("mesh")
        return self.snapshot.cluster.mesh

    def join(self, number: int, error: str = "") -> None:
        self.meshed[f"n{number}"] = MeshAgent(error=error)
        self._describe(self.add_node(number), MeshStatus())

    def set_encryption(self, edit: Callable[[EncryptionSpec], None]) -> None:
        assert self.snapshot.cluster is not None
        cluster = copy_of(self.snapshot.cluster)
        edit(cluster.spec.encryption)
        self.commit("api", [Update(cluster)])

    def encrypt(self, enabled: bool = True) -> None:
        self.connected, self._reported_at = set(), {}
        self.set_encryption(lambda spec: setattr(spec, "enabled", enabled))

    def rotate_keys(self) -> None:
        self.set_encryption(lambda spec: setattr(spec, "rotations", spec.rotations + 1))

    def cut(self, node_id: str) -> None:
        self.meshed[node_id].session += 1
        super().cut(node_id)

    def heal(self, node_id: str) -> None:
        self.meshed[node_id].needs_all = True
        super().heal(node_id)
        self._describe(node_id, self.meshed[node_id].status())

    def restore(self, old: Snapshot) -> None:
        """Puts the mesh and the nodes' reports back to `old`. The agents keep what they have, and connect again.

        Nodes get old steps and keys at first, so the rule holds only after `RECOVERY` seconds."""
        self._checked_from = self.now + RECOVERY
        assert self.snapshot.cluster is not None and old.cluster is not None
        self.connected, self._reported_at = set(), {}
        for node_id in self.meshed:
            self.cut(node_id)
            self.after(self.rng.choice(DELAYS), lambda node_id=node_id: self.heal(node_id))  # type: ignore[misc]
        cluster, nodes = copy_of(self.snapshot.cluster), [copy_of(node) for node in self.snapshot.nodes]
        cluster.mesh.CopyFrom(old.cluster.mesh)
        cluster.spec.CopyFrom(old.cluster.spec)
        for node in nodes:
            node.description.mesh.CopyFrom(old.nodes[node.id].description.mesh)
        self.commit("api", [Update(cluster), *map(Update, nodes)])
        self.new_leader()

    def commit(self, author: str, changes: Sequence[Change]) -> CommandResult:
        result = super().commit(author, changes)
        if self._mirrors is not None:
            self._send(self._mirrors)
            self._check()
        return result

    def _send(self, mirrors: AssignmentTracker) -> None:
        diff = None
        if (events := self._mesh_watch.take()) is not None:
            diff = mirrors.apply(events.snapshot, [(change.kind, change.id) for change in events.changes or ()])
        for node_id, agent in self.meshed.items():
            if not self.agents[node_id].reachable:
                continue
            if diff is None or agent.needs_all:
                self._post(node_id, mirrors.all_assignments_of(node_id), complete=True)
            elif fragments := diff.changes_for_node(node_id):
                self._post(node_id, list(fragments.values()), complete=False)

    def _post(self, node_id: str, fragments: list[bytes], *, complete: bool) -> None:
        self.meshed[node_id].needs_all = False
        (message,) = wire.serialize_manager_messages(fragments, epoch=1, index=self.index, complete=complete)
        self._in_order(node_id, "down", lambda: self._receive(node_id, message))

    def _in_order(self, node_id: str, direction: str, action: Callable[[], None]) -> None:
        agent, session = self.meshed[node_id], self.meshed[node_id].session
        at = agent.arrivals[direction] = max(
            agent.arrivals.get(direction, 0.0) + 1e-4, self.now + self.rng.choice(DELAYS)
        )
        self.after(at - self.now, lambda: action() if agent.session == session and not agent.stuck else None)

    def _receive(self, node_id: str, message: bytes) -> None:
        agent = self.meshed[node_id]
        before = agent.status()
        agent.mirror.receive(ManagerMessage.FromString(message).assignments)
        mesh = agent.mirror.meshes.get(MESH_KEY)
        agent.step = mesh.step if mesh is not None else 0
        held = held_generations(agent.step) if mesh is not None and not agent.error else ()
        agent.keys = {generation: agent.keys.get(generation) or self.rng.randbytes(32) for generation in held}
        self._check()
        if (status := agent.status()) != before:
            self._in_order(node_id, "up", lambda: self._describe(node_id, status))

    def _describe(self, node_id: str, status: MeshStatus) -> None:
        node = copy_of(self.snapshot.nodes[node_id])
        node.description.mesh.CopyFrom(status)
        node.description.mesh.SetInParent()
        self.commit("dispatcher", [Update(node)])

    def _check(self) -> None:
        if self.now < self._checked_from:
            return
        self._follow_connected()
        for sender_id, receiver_id in permutations(sorted(self.connected), 2):
            sender, receiver = self.meshed[sender_id], self.meshed[receiver_id]
            generation = sending_generation(sender.step)
            where = f"{sender_id} at step {sender.step} to {receiver_id} at step {receiver.step}"
            assert generation in receiver.keys, where
            assert sender.key_of(receiver_id, generation) == receiver.keys[generation], where
            assert receiver.key_of(sender_id, generation) == sender.keys[generation], where

    def _follow_connected(self) -> None:
        assert self.snapshot.cluster is not None
        for node in self.snapshot.nodes:
            status = node.description.mesh
            if node.status.state != NODE_STATE_READY or not self.snapshot.cluster.spec.encryption.enabled:
                self.connected.discard(node.id)
                self._reported_at.pop(node.id, None)
            elif status.peer.keys and status.step == self.snapshot.cluster.mesh.step:
                self._reported_at.setdefault(node.id, self.index)
        for node_id in sorted(self._reported_at.keys() - self.connected):
            if all(self._know_each_other(node_id, other) for other in self.connected):
                self.connected.add(node_id)

    def _know_each_other(self, first: str, second: str) -> bool:
        pairs = permutations((first, second))
        return all(self.meshed[one].mirror.index >= self._reported_at[other] for one, other in pairs)
