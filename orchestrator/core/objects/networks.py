"""Decides the changes for creating and removing a network."""

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InUse, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import DEFAULT_NETWORK, STACK_LABEL
from swarm.network.subnets import is_summary
from swarm.specs.containers.stopping import stop_timeout
from swarm.v1 import types_pb2

from orchestrator.core.allocator.hosts import host_networks_of, oldest_node_in_subnet
from orchestrator.core.allocator.networks import is_encrypted
from orchestrator.core.objects.encryption import check_network_can_be_encrypted
from orchestrator.core.objects.in_use import check_removable
from orchestrator.core.queries.task_networks import needs_ingress
from orchestrator.core.store import Change, Create, Remove, Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.validation.networks import overlapping, parse_subnet


def create_network(snapshot: Snapshot, spec: types_pb2.NetworkSpec, *, ids: IdSource) -> list[Change]:
    """The change that creates a network from a valid `spec`. Later, the allocator chooses the missing settings.

    Raises AlreadyExists if the name or part of the subnet is taken, or if `spec` asks for a second ingress network. Raises
    FailedPrecondition if the network cannot be encrypted, and InvalidArgument if the subnet overlaps a host's network."""
    if snapshot.networks.by_name(spec.name) is not None:
        raise AlreadyExists(f'network "{spec.name}" exists already; choose another name')
    ingress = snapshot.networks.ingress() if spec.ingress else None
    if ingress is not None:
        raise AlreadyExists(
            f'network "{ingress.spec.name}" is the ingress network already, and a swarm has only one; remove it first'
        )
    check_network_can_be_encrypted(snapshot, spec)
    if spec.subnet:
        subnet = parse_subnet("subnet", spec.subnet)
        if (within := oldest_node_in_subnet(subnet, snapshot.nodes)) is not None:
            node, address = within
            raise InvalidArgument(
                f'subnet: network "{spec.name}": {spec.subnet} contains the address {address} of node '
                f'"{node_name(node)}", which would become unreachable; choose another subnet, or let the swarm choose'
            )
        for hidden, nodes in host_networks_of(() if spec.internal else snapshot.nodes).items():
            if hidden.overlaps(subnet) and not is_summary(hidden):
                raise InvalidArgument(
                    f'subnet: network "{spec.name}": {spec.subnet} overlaps {hidden}, a network of node '
                    f'"{node_name(nodes[0])}", which containers on the new network could not reach; choose another subnet, '
                    "or let the swarm choose"
                )
        other = overlapping(subnet, snapshot.networks)
        if other is not None:
            raise AlreadyExists(
                f'network "{spec.name}": subnet {spec.subnet} overlaps with {other.subnet or other.spec.subnet} of network '
                f'"{other.spec.name}"; choose another subnet, or let the swarm choose'
            )
    return [Create(types_pb2.Network(id=ids(), spec=spec, encrypted=is_encrypted(snapshot.cluster, spec)))]


def remove_network(snapshot: Snapshot, network: types_pb2.Network, *, force: bool = False) -> list[Change]:
    """Removes a network.

    Raises FailedPrecondition if the network belongs to the swarm itself, and InUse if services or tasks use it.

    `force` allows removing the ingress network, so that another one can replace it."""
    name = network.spec.name
    if name == DEFAULT_NETWORK or (network.spec.ingress and not force):
        raise FailedPrecondition(f'network "{name}" belongs to the swarm itself and cannot be removed')
    if network.spec.ingress:
        for service in snapshot.services:
            if not service.removing and needs_ingress(service):
                carried = "routes" if service.spec.routes else "published ports"
                raise FailedPrecondition(
                    f'network "{name}" carries the {carried} of service "{service.spec.name}"; remove them first'
                )
    check_removable(
        snapshot,
        f'network "{name}"',
        lambda spec: any(used.network in (network.id, name) for used in spec.task.networks),
        network.spec.labels.get(STACK_LABEL, ""),
    )
    for node in snapshot.nodes.with_standalone_overlay_containers():
        for allocation in node.attachments:
            if allocation.attachment.network_id == network.id:
                container = next(iter(allocation.request.names), allocation.request.container_id[:12])
                raise InUse(
                    f'network "{name}": container "{container}" on node "{node_name(node)}" uses it; '
                    "remove that container first"
                )
    _check_no_tasks_attached(snapshot, network)
    return [Remove(kinds.NETWORK, network.id)]


class _TasksStillStopping(InUse):
    """The network cannot be removed yet, only because stopping tasks on live nodes are still attached to it."""


def _check_no_tasks_attached(snapshot: Snapshot, network: types_pb2.Network) -> None:
    tasks, name = list(snapshot.tasks.on_network(network.id)), network.spec.name
    for task in tasks:
        node = snapshot.nodes.get(task.node_id)
        if node is not None and node.status.state == types_pb2.NODE_STATE_DOWN:
            raise InUse(
                f'network "{name}": tasks of service "{task.service_name}" may still use it on node "{node_name(node)}", which '
                "is down; repeat when the node is back, or remove the node first"
            )
    if tasks:
        raise _TasksStillStopping(
            f'network "{name}": tasks of service "{tasks[0].service_name}" are still leaving it; repeat in a moment'
        )


def stop_timeout_of_blocking_tasks(snapshot: Snapshot, network: types_pb2.Network) -> float:
    """Seconds that the network's last tasks may take to stop. 0 if it has none, or if something else prevents its removal."""
    try:
        remove_network(snapshot, network)
    except _TasksStillStopping:
        revisions = (snapshot.revisions.get(task.revision_id) for task in snapshot.tasks.on_network(network.id))
        return stop_timeout(each.spec.task.container for each in revisions if each)
    except InUse, FailedPrecondition:
        pass
    return 0.0
