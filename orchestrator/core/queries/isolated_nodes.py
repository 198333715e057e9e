"""Keeps the tasks of a practised recovery from the outside. Pure.

The new nodes of an isolated swarm (`swarm.rules.restores`) give their tasks the closed egress of a clone. A task that could
get past those rules waits. A worker of the original connects only if the operator tells it to, so its tasks are not limited.
"""

from collections.abc import Iterator

from swarm.basics.names import HOST_NETWORK, capability_name
from swarm.rules.restores import first_isolated_node, is_isolated
from swarm.specs.containers.log_drivers import sends_to_server
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.networking.networks import partner_of
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, Meta, TaskSpec

from orchestrator.core.queries.standby import ON_STANDBY
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting

# The rules know a task by its address. With these, it can take another one, or change the host.
_OPENING_CAPABILITIES = {"CAP_ALL", "CAP_NET_ADMIN", "CAP_SYS_ADMIN", "CAP_SYS_MODULE"}


def is_isolated_node(snapshot: Snapshot, node_id: str) -> bool:
    first = first_isolated_node(snapshot.cluster)
    return first is not None and node_id in snapshot.nodes and snapshot.nodes[node_id].number >= first


def is_from_original(snapshot: Snapshot, meta: Meta) -> bool:
    """Whether the swarm is isolated, and an object came with its snapshot.

    Tasks may fail here only because they are closed, so that says nothing about a change that the original began."""
    if not is_isolated(snapshot.cluster):
        return False
    new_nodes = (node for node in snapshot.nodes if is_isolated_node(snapshot, node.id))
    return all(meta.created_index < node.meta.created_index for node in new_nodes)


def nodes_closed_to(snapshot: Snapshot, spec: TaskSpec) -> dict[str, Waiting]:
    """The ids of the nodes on which such a task must not start, each with the status that it gets instead."""
    way = next(_ways_out(snapshot, spec), "") if is_isolated(snapshot.cluster) else ""
    if not way:
        return {}
    waiting = Waiting(f"it could reach the outside through {way}, and {ON_STANDBY}")
    return {node.id: waiting for node in snapshot.nodes if is_isolated_node(snapshot, node.id)}


def _ways_out(snapshot: Snapshot, spec: TaskSpec) -> Iterator[str]:  # noqa: C901
    if any(each.network == HOST_NETWORK for each in spec.networks):
        yield "the host's network"
    if (partner := partner_of(spec)) and snapshot.services.by_name(partner) is None:
        yield f"the network of the container {partner}"
    if sends_to_server(spec.log):
        yield f"the log driver {spec.log.name}"
    for container in containers_of(spec):
        if container.privileged:
            yield "its privileges"
        if container.host_pid:
            yield "the host's processes"
        for name in container.capabilities_add:
            if capability_name(name) in _OPENING_CAPABILITIES:
                yield f"the capability {name}"
        for mount in container.mounts:
            if mount.type == MOUNT_TYPE_BIND and mount.source.endswith(".sock"):
                yield f"the socket {mount.source}"
