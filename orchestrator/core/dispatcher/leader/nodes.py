"""Collects the changes of nodes that the leader has yet to write to the store. Pure.

Such a pending change is an *intent*. It says that a node is ready, down or *unfit* (its disk or tunnels are broken), that its
agent is too old, or that two hosts use its state directory. A newer intent replaces the node's older one of the same kind.
A node is written only if its intents change it.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, partial

from swarm.basics.clock import timestamp
from swarm.basics.names import HOST_SHUT_DOWN
from swarm.rules.task_causes import is_out_of_service, why_unfit
from swarm.v1 import types_pb2 as types

from orchestrator.core.identity.membership import use_mesh_address_if_behind_nat
from orchestrator.core.queries.renamed_hosts import record_former_host_name
from orchestrator.core.store import Snapshot, Update, copy_of
from orchestrator.core.volumes.given_volumes import given_volumes_after_report


@dataclass(frozen=True)
class NodeReady:
    """The pending change for a node whose agent has a session: it is ready, and has this description."""

    boot_id: str
    description: types.NodeDescription


@dataclass(frozen=True)
class NodeDown:
    """The pending change for a node that was silent for too long, or has left the swarm: it is down."""

    message: str
    cause: types.NodeCause.ValueType = types.NODE_CAUSE_UNSPECIFIED
    used_volumes: Sequence[types.UsedVolume] | None = None  # of a node that leaves, once its tasks have stopped


@dataclass(frozen=True)
class NodeCloned:
    """The pending change for a node whose state directory two hosts use: its status gets this message."""

    message: str
    cause: types.NodeCause.ValueType = types.NODE_CAUSE_UNSPECIFIED


@dataclass(frozen=True)
class FitnessVerdict:
    """The leader has decided that the node is unfit (a broken disk or tunnels), or that it is fit again (None)."""

    unfit: types.Unfitness | None


@dataclass(frozen=True)
class AgentTooOld:
    """The pending change for a node whose agent is too old for a session: only its version is stored."""

    version: str
    feature_level: int


NodeIntent = NodeReady | NodeDown | NodeCloned | FitnessVerdict | AgentTooOld


class PendingNodeChanges:
    """The changes of nodes that wait to be written to the store.

    Each change is an *intent*. A node has at most one of each kind, and only the newer one of `NodeReady` and `NodeDown`.
    """

    def __init__(self) -> None:
        self._states: dict[str, NodeReady | NodeDown] = {}
        self._clones: dict[str, NodeCloned] = {}
        self._verdicts: dict[str, FitnessVerdict] = {}
        self._refusals: dict[str, AgentTooOld] = {}

    def put(self, node_id: str, intent: NodeIntent) -> None:
        if isinstance(intent, NodeCloned):
            self._clones[node_id] = intent
        elif isinstance(intent, FitnessVerdict):
            self._verdicts[node_id] = intent
        elif isinstance(intent, AgentTooOld):
            self._refusals[node_id] = intent
        else:
            self._states[node_id] = intent

    def take_all(self) -> PendingNodeChanges:
        """Removes all intents and returns them."""
        taken = PendingNodeChanges()
        taken._states, self._states = self._states, {}
        taken._clones, self._clones = self._clones, {}
        taken._verdicts, self._verdicts = self._verdicts, {}
        taken._refusals, self._refusals = self._refusals, {}
        return taken

    def requeue(self, other: PendingNodeChanges) -> None:
        """Puts back intents that could not be written, unless a node has newer ones.

        `FitnessVerdict` and `AgentTooOld` are dropped, because the next check or connection attempt creates them again.
        """
        self._states = {**other._states, **self._states}
        self._clones = {**other._clones, **self._clones}

    def changes(self, snapshot: Snapshot, now: float) -> list[Update]:
        """The updates that write the pending changes of nodes to the store. `now` is in seconds since the epoch."""
        changes = []
        owners = cache(partial(_node_ids_by_mesh_key, snapshot))  # most reports have no new key
        for node_id in sorted({*self._states, *self._clones, *self._verdicts, *self._refusals}):
            node = snapshot.nodes.get(node_id)
            if node is not None:
                wanted = self._node_with_changes(node, now, snapshot.cluster or types.Cluster())
                if _mesh_keys(wanted) - _mesh_keys(node):
                    _drop_mesh_keys_used_by_other_nodes(wanted, owners())
                if (given := given_volumes_after_report(snapshot, node, wanted)) is not None:
                    wanted.given.CopyFrom(given)
                if wanted != node:
                    changes.append(Update(wanted))
        return changes

    def _node_with_changes(self, node: types.Node, now: float, cluster: types.Cluster) -> types.Node:
        wanted = copy_of(node)
        if (refused := self._refusals.get(node.id)) is not None:
            wanted.description.engine_version, wanted.description.feature_level = refused.version, refused.feature_level
        match self._states.get(node.id):
            case NodeReady() as ready:
                _mark_ready(wanted, ready, now, cluster.restored_epoch)
            case NodeDown() as down:
                _mark_down(wanted, down)
        if (judged := self._verdicts.get(node.id)) is not None:
            wanted.status.ClearField("unfit")
            if judged.unfit is not None:
                wanted.status.unfit.CopyFrom(judged.unfit)
        _set_state_from_fitness(wanted)
        if node.id in self._clones:
            wanted.status.message = self._clones[node.id].message
        if wanted.status.state != node.status.state:
            wanted.status.since.CopyFrom(timestamp(now))
        return wanted


def _mark_ready(node: types.Node, ready: NodeReady, now: float, epoch: int) -> None:
    """Marks the node as ready, and stores its new description. It also records a change of its host name or address."""
    status, old_name, old_address = node.status, node.description.hostname, node.description.address
    if status.state != types.NODE_STATE_READY or status.boot_id != ready.boot_id:
        status.message, status.cause = "", types.NODE_CAUSE_UNSPECIFIED
    status.state, status.boot_id, status.epoch = types.NODE_STATE_READY, ready.boot_id, epoch
    node.description.CopyFrom(ready.description)
    if not node.description.address:
        node.description.address = old_address
    record_former_host_name(node, old_name, now)
    use_mesh_address_if_behind_nat(node)
    if old_address not in ("", node.description.address):
        status.moved_at.CopyFrom(timestamp(now))


def _mark_down(node: types.Node, down: NodeDown) -> None:
    """Marks the node as down. If its host had announced a shutdown, that becomes the cause."""
    if down.used_volumes is not None:
        node.description.ClearField("used_volumes")
        node.description.used_volumes.extend(down.used_volumes)
    if down.cause == types.NODE_CAUSE_LEFT:  # its standalone containers are detached from the swarm's networks
        node.description.ClearField("attachments")
    node.status.state = types.NODE_STATE_DOWN
    if node.description.shutting_down:
        node.status.message, node.status.cause = HOST_SHUT_DOWN, types.NODE_CAUSE_SHUT_DOWN
    else:
        node.status.message, node.status.cause = down.message, down.cause


def _mesh_keys(node: types.Node) -> set[bytes]:
    return {key.public_key for key in node.description.mesh.peer.keys}


def _node_ids_by_mesh_key(snapshot: Snapshot) -> dict[bytes, str]:
    return {key: node.id for node in snapshot.nodes for key in _mesh_keys(node)}


def _drop_mesh_keys_used_by_other_nodes(node: types.Node, owners: dict[bytes, str]) -> None:
    """Removes the node's WireGuard keys that another node already uses, and adds its new keys to `owners`.

    WireGuard has one peer for each key, so a second node with that key would cut the first one off."""
    keys = node.description.mesh.peer.keys
    for index in reversed(range(len(keys))):
        if owners.setdefault(keys[index].public_key, node.id) != node.id:
            del keys[index]


def _set_state_from_fitness(node: types.Node) -> None:
    """Marks a node as down if it is unfit (a broken disk or tunnels), and as ready once it is fit again.

    An unfit node stays ready if the leader has decided to keep it in service. A node that is down for lack of heartbeats
    keeps its `unfit` field, so it is still treated as unfit when its heartbeats resume.
    """
    status = node.status
    if is_out_of_service(node):
        status.state, status.cause, status.message = types.NODE_STATE_READY, types.NODE_CAUSE_UNSPECIFIED, ""
    if status.state == types.NODE_STATE_READY and status.HasField("unfit") and not status.unfit.spared:
        status.state, status.cause, status.message = types.NODE_STATE_DOWN, types.NODE_CAUSE_UNFIT, why_unfit(node)
