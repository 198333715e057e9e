"""Decides whether a node can use an encrypted network, which runs over the *mesh* of WireGuard tunnels.

The mesh's keys are replaced from time to time. A node needs a key of the current *generation*.
"""

from typing import NamedTuple

from swarm.network.mesh import sending_generation
from swarm.v1.types_pb2 import Network, Node, TaskSpec

from orchestrator.core.queries.task_networks import needs_ingress, networks_of
from orchestrator.core.store.snapshot import Snapshot


class RequiredMeshKey(NamedTuple):
    """The generation of WireGuard key that a node must have, and the name of the encrypted network that requires it."""

    generation: int
    network: str

    def is_met_by(self, node: Node) -> bool:
        return any(key.generation == self.generation for key in node.description.mesh.peer.keys)


def mesh_key_for_network(snapshot: Snapshot, network: Network | None) -> RequiredMeshKey | None:
    """The WireGuard key that a node needs for this network. None if the network is not encrypted."""
    if network is None or not network.encrypted or snapshot.cluster is None:
        return None
    return RequiredMeshKey(sending_generation(snapshot.cluster.mesh.step), network.spec.name)


def mesh_key_for_tasks(snapshot: Snapshot, service_id: str, spec: TaskSpec) -> RequiredMeshKey | None:
    """The WireGuard key that a node needs for the service's tasks with this spec.

    None if they join no encrypted network."""
    networks = [snapshot.networks.get(network_id) for network_id, _ in networks_of(snapshot, spec)]
    service = snapshot.services.get(service_id)
    if service is not None and needs_ingress(service):
        networks.append(snapshot.networks.ingress())
    return next(filter(None, (mesh_key_for_network(snapshot, network) for network in networks)), None)


def cannot_encrypt(node: Node) -> bool:
    """Whether the node has no WireGuard key, and reports an error that keeps it from getting one."""
    status = node.description.mesh
    return not status.peer.keys and bool(status.error)
