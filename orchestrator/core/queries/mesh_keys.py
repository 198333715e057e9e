"""Decides whether a node can use an encrypted network: it needs a key of the mesh's current generation."""

from typing import NamedTuple

from swarm.network.mesh import sending_generation
from swarm.v1.types_pb2 import Network, Node, TaskSpec

from orchestrator.core.queries.task_networks import needs_ingress, networks_of
from orchestrator.core.store.snapshot import Snapshot


class KeyNeed(NamedTuple):
    """The key that a node needs, and the name of a network that needs it."""

    generation: int
    network: str

    def is_met_by(self, node: Node) -> bool:
        return any(key.generation == self.generation for key in node.description.mesh.peer.keys)


def key_for_network(snapshot: Snapshot, network: Network | None) -> KeyNeed | None:
    """The key of the mesh that a node needs for this network. None if the network is not encrypted."""
    if network is None or not network.encrypted or snapshot.cluster is None:
        return None
    return KeyNeed(sending_generation(snapshot.cluster.mesh.step), network.spec.name)


def key_for_tasks(snapshot: Snapshot, service_id: str, spec: TaskSpec) -> KeyNeed | None:
    """The key of the mesh that a node needs for the service's tasks with this spec.

    None if they join no encrypted network."""
    networks = [snapshot.networks.get(network_id) for network_id, _ in networks_of(snapshot, spec)]
    service = snapshot.services.get(service_id)
    if service is not None and needs_ingress(service):
        networks.append(snapshot.networks.ingress())
    return next(filter(None, (key_for_network(snapshot, network) for network in networks)), None)


def cannot_encrypt(node: Node) -> bool:
    """Whether the node has no key, and will not get one by itself."""
    status = node.description.mesh
    return not status.peer.keys and bool(status.error)
