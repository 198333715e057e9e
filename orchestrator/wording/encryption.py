"""What is encrypted, and how a node is connected to the others. Pure."""

from collections.abc import Iterable, Iterator, Sequence

from swarm.basics.names import some_of
from swarm.v1 import types_pb2 as types

from orchestrator.wording.objects import name_of
from orchestrator.wording.words import plural


def coverage(summary: types.EncryptionSummary) -> str:
    """Says what is encrypted, for a list of the swarm's properties. Empty if nothing is."""
    if summary.enabled:
        return "encrypted"
    return plural(summary.networks, "encrypted network") if summary.networks else ""


def connection_fields(node: types.Node, nodes: Sequence[types.Node] = ()) -> Iterator[tuple[str, str]]:
    """The names and values of the fields about a node's connection.

    Only a node behind NAT needs `nodes`, the list of all nodes."""
    mesh = node.description.mesh
    if node.description.data_path_address:
        yield "Data path address", node.description.data_path_address
    if mesh.error:
        yield "Encryption", f"failed: {mesh.error}"
    elif mesh.peer.keys:
        yield "Encryption", "wireguard-go (slow)" if mesh.userspace else "kernel WireGuard"
    if mesh.path_mtu:
        yield "Path MTU", str(mesh.path_mtu)
    if node.behind_nat:
        yield "Behind NAT", "yes"
        yield from ((name, value) for name, value in _nat_fields(node, nodes) if value)


def _nat_fields(node: types.Node, nodes: Sequence[types.Node]) -> Iterator[tuple[str, str]]:
    mesh = node.description.mesh
    yield "Local address", mesh.peer.local_address
    if node.status.state != types.NODE_STATE_READY:
        return
    others = [one for one in nodes if one.id != node.id and one.status.state == types.NODE_STATE_READY]
    relay = next((one for one in others if one.description.mesh.peer.sightings), types.Node())
    seen = [one for one in relay.description.mesh.peer.sightings if one.node_id == node.id]
    yield "Outer address", min(seen, key=lambda one: one.generation).endpoint if seen else "unknown"
    yield "Relay", name_of(relay)
    yield "Direct to", _listed(one for one in others if one.behind_nat and one.id in mesh.direct)
    yield "Relayed to", _listed(one for one in others if one.behind_nat and one.id not in mesh.direct)


def _listed(nodes: Iterable[types.Node]) -> str:
    return some_of(sorted(map(name_of, nodes)))
