"""Allocates addresses for standalone containers on attachable overlay networks.

A node lists its requests in its description, and the results are in `Node.attachments`. An address stays with its container as
long as the node repeats the request unchanged. A request for an encrypted network waits for the node's WireGuard key.
"""

from collections.abc import Callable, Iterable
from functools import cache, partial

from swarm.basics.errors import FailedPrecondition, NotFound, SwarmError
from swarm.v1.types_pb2 import NODE_STATE_DOWN, AttachmentRequest, ContainerAttachment, Network, Node

from orchestrator.core.allocator.networks import AddressPool
from orchestrator.core.queries.mesh_keys import mesh_key_for_network
from orchestrator.core.store import Change, Snapshot, Update, copy_of


def allocate_and_release_container_addresses(
    snapshot: Snapshot, pool_of: Callable[[str], AddressPool | None]
) -> Iterable[Change]:
    """Gives addresses to standalone containers that request one, and releases the addresses of withdrawn requests.

    `pool_of` returns the free addresses of a network.
    """
    nodes = sorted(snapshot.nodes.with_standalone_overlay_containers(), key=lambda node: node.id)
    owners = cache(partial(_node_ids_by_container, nodes))  # most rounds have no new request
    for node in nodes:
        wanted = list(node.description.attachments)
        if wanted == [result.request for result in node.attachments]:
            continue
        kept = [result for result in node.attachments if result.request in wanted]
        for result in node.attachments:
            pool = pool_of(result.attachment.network_id) if result not in kept else None
            if pool is not None:
                pool.release(result.attachment.address.partition("/")[0])
        changed = copy_of(node)
        del changed.attachments[:]
        for request in wanted:
            known = next((result for result in kept if result.request == request), None)
            if (answer := known or _answer_request(snapshot, node, request, pool_of, owners())) is not None:
                changed.attachments.append(answer)
        if changed != node:
            yield Update(changed)


def _node_ids_by_container(nodes: Iterable[Node]) -> dict[str, str]:
    """The id of the node of each container that has an address.

    Nodes that are down are left out, because their hosts may have joined again as other nodes.
    """
    alive = (node for node in nodes if node.status.state != NODE_STATE_DOWN)
    return {
        each.request.container_id: node.id for node in alive for each in node.attachments if each.attachment.address
    }


def _answer_request(
    snapshot: Snapshot,
    node: Node,
    request: AttachmentRequest,
    pool_of: Callable[[str], AddressPool | None],
    owners: dict[str, str],
) -> ContainerAttachment | None:
    """Answers a standalone container's request with an address or an error. None while the node has no encryption key.

    Adds the container to `owners`, which maps container ids to node ids. A container id that another node has is refused:
    network endpoints are identified by that id, so the second container would replace those of the first."""
    result = ContainerAttachment(request=request)
    network = snapshot.networks.get(request.network) or snapshot.networks.by_name(request.network)
    pool = pool_of(network.id) if network is not None else None
    kind: type[SwarmError] = FailedPrecondition
    if network is None or pool is None:
        kind, result.error = NotFound, f"network {request.network} not found"
    elif not network.spec.attachable:
        result.error = (
            f"Could not attach to network {network.spec.name}: it is not manually attachable; "
            "use a network that was created with --attachable"
        )
    elif owners.setdefault(request.container_id, node.id) != node.id:
        result.error = (
            f"node {owners[request.container_id]} has a container with this id; recreate yours to get a new id"
        )
    elif _lacks_encryption_key(snapshot, node, request, network):
        if not (why := node.description.mesh.error):
            return None
        result.error = f'network "{network.spec.name}" is encrypted, and this node cannot encrypt: {why}'
    elif request.address and not pool.take_requested_address(request.address):
        result.error = f"Address already in use, or not in network {network.spec.name}: {request.address}"
    else:
        address = request.address or pool.take_next_address()
        if address is None:
            result.error = f'network "{network.spec.name}" has no free address'
        else:
            result.attachment.CopyFrom(pool.build_attachment(address, request.names))
    if result.error:
        result.error_kind = kind.__name__
    return result


def _lacks_encryption_key(snapshot: Snapshot, node: Node, request: AttachmentRequest, network: Network) -> bool:
    """Whether the network is encrypted, and the node does not have the WireGuard key for it yet.

    False for a container that is attached already: a restarted agent may repeat its request before it reports its key.
    """
    key = mesh_key_for_network(snapshot, network)
    attached = {(result.request.container_id, result.attachment.network_id) for result in node.attachments}
    return key is not None and not key.is_met_by(node) and (request.container_id, network.id) not in attached
