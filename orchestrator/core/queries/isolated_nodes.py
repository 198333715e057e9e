"""Keeps tasks from reaching the outside while an operator tests the restore of a swarm. Pure.

A swarm that was restored at a new address is *isolated* (`swarm.rules.restores`): its new nodes block their tasks'
outgoing connections. A task that could bypass this block does not start. A worker of the original swarm joins the restored
one only if the operator tells it to, so the tasks on such a worker are not blocked.
"""

from collections.abc import Iterator

from swarm.basics.names import HOST_NETWORK, capability_name
from swarm.rules.restores import first_isolated_node, is_isolated
from swarm.specs.containers.log_drivers import sends_to_server
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.networking.networks import partner_of
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, ContainerSpec, Meta, TaskSpec

from orchestrator.core.queries.standby import ON_STANDBY
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting

# The firewall knows a task by its address. With these capabilities, it can take another address, or change the host.
_BYPASSING_CAPABILITIES = {"CAP_ALL", "CAP_NET_ADMIN", "CAP_SYS_ADMIN", "CAP_SYS_MODULE"}


def is_isolated_node(snapshot: Snapshot, node_id: str) -> bool:
    first = first_isolated_node(snapshot.cluster)
    return first is not None and node_id in snapshot.nodes and snapshot.nodes[node_id].number >= first


def is_from_original_swarm(snapshot: Snapshot, meta: Meta) -> bool:
    """Whether the object with this `meta` was created by the original swarm. False unless this swarm is isolated.

    In an isolated swarm, tasks may fail merely because they cannot reach the outside. So their failure says nothing about
    an update that the original swarm began."""
    if not is_isolated(snapshot.cluster):
        return False
    new_nodes = (node for node in snapshot.nodes if is_isolated_node(snapshot, node.id))
    return all(meta.created_index < node.meta.created_index for node in new_nodes)


def isolated_nodes_refusing_task(snapshot: Snapshot, spec: TaskSpec) -> dict[str, Waiting]:
    """The isolated nodes that must not start a task with this spec, because it could bypass their isolation.

    The result maps each node's id to the reason that the task's status shows."""
    way = next(_isolation_bypasses(snapshot, spec), "") if is_isolated(snapshot.cluster) else ""
    if not way:
        return {}
    waiting = Waiting(f"it could reach hosts outside the swarm through {way}, and {ON_STANDBY}")
    return {node.id: waiting for node in snapshot.nodes if is_isolated_node(snapshot, node.id)}


def _isolation_bypasses(snapshot: Snapshot, spec: TaskSpec) -> Iterator[str]:
    """Yields each setting through which the task could reach the outside, in words for its status message."""
    if any(each.network == HOST_NETWORK for each in spec.networks):
        yield "the host's network"
    if (partner := partner_of(spec)) and snapshot.services.by_name(partner) is None:
        yield f"the network of the container {partner}"
    if sends_to_server(spec.log):
        yield f"the log driver {spec.log.name}"
    for container in containers_of(spec):
        yield from _settings_with_host_access(container)


def _settings_with_host_access(container: ContainerSpec) -> Iterator[str]:
    """Yields each setting that lets the container change its address or act on its host."""
    if container.privileged:
        yield "its privileged mode"
    if container.host_pid:
        yield "the host's PID namespace"
    for name in container.capabilities_add:
        if capability_name(name) in _BYPASSING_CAPABILITIES:
            yield f"the capability {name}"
    for mount in container.mounts:
        if mount.type == MOUNT_TYPE_BIND and mount.source.endswith(".sock"):
            yield f"the socket {mount.source}"
