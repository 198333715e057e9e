"""Derives what other nodes must know to reach a task, a service or a node.

For a task, they get an endpoint on each of its networks. For a service, they get its name and virtual IP. For a node, they
get a *peer*: the addresses with which to open a tunnel to it.
A task *serves* while it may get new connections.
An endpoint exists as long as its task has addresses and a node and has not ended. So other nodes can set it up before
the task starts, and keep it while the task drains. Routes and published ports lead to it only while `serving` is set. A
stopping task does not serve, unless it is the last one of its service and a successor is prepared (`EndpointPhase.leaving`).
If a node has a broken disk or tunnels, or sends no heartbeats, its tasks serve only while no other task of their service does.

While no task of a service serves, its names and virtual IP lead to the endpoints that are `starting`. Some programs must reach
themselves or each other to become healthy. Starting endpoints are also preferred to those on a node that sends no heartbeats,
which may be dead.

All functions are pure.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import task_name
from swarm.rules.routing import route_ports
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.containers.health import has_check
from swarm.specs.templates import expanded_host_name, values_of
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import states


def is_assigned(task: types.Task) -> bool:
    """Whether the scheduler has assigned the task to a node, so that the node's agent should know about it.

    A task of a global service names its node before the scheduler has assigned it and before it has addresses.
    """
    return bool(task.node_id) and task.status.state >= types.TASK_STATE_ASSIGNED


class EndpointPhase(NamedTuple):
    """What the state of an assigned task means for its endpoints, and so for DNS and load balancing."""

    placed: bool  # it has not ended, so it uses its networks
    starting: bool  # it should run, but does not serve yet
    probing: bool  # its container runs, and has not passed its health check yet
    stopping: bool  # it should stop, and its agent has not reported the end yet
    serving: bool  # names and virtual IPs lead to it
    coming: bool  # it is wanted, but does not serve
    leaving: bool  # it should stop or its node is suspect, but it could still take connections


def endpoint_phase_of(task: types.Task, *, node_is_live: bool, node_is_suspect: bool = False) -> EndpointPhase | None:
    """Derives the endpoint phase of a task that names a node. Returns None if the task is not assigned yet.

    A node is *suspect* if it is down only because it is unfit (a broken disk or tunnels), or because it sends no
    heartbeats.
    """
    status = task.status
    return _cached_endpoint_phase(status.state, status.health, task.desired_state, node_is_live, node_is_suspect)


@lru_cache(maxsize=1024)
def _cached_endpoint_phase(
    state: types.TaskState.ValueType,
    health: types.HealthState.ValueType,
    desired: types.TaskState.ValueType,
    node_is_live: bool,
    node_is_suspect: bool,
) -> EndpointPhase | None:
    if state < types.TASK_STATE_ASSIGNED:
        return None
    task = types.Task(desired_state=desired, status=types.TaskStatus(state=state, health=health))
    placed = not states.is_ended(task)
    stopping = placed and not states.is_wanted(task)
    serving = node_is_live and states.is_serving(task)
    is_withdrawn = health == types.HEALTH_STATE_UNHEALTHY
    return EndpointPhase(
        placed=placed,
        starting=placed and desired == types.TASK_STATE_RUNNING and not states.is_serving(task) and not is_withdrawn,
        probing=health == types.HEALTH_STATE_STARTING,
        stopping=stopping,
        serving=serving,
        coming=states.is_live(task) and not serving,
        leaving=states.is_serving(task) if node_is_suspect else node_is_live and stopping and states.is_healthy(task),
    )


def awaits_health(phase: EndpointPhase, revision: types.ServiceRevision | None) -> bool:
    """Whether the task should run and has yet to pass its health check.

    If the spec has a check, this is true even before the container starts. So the container's first call to its own
    service works. A check in the image is known only once the agent reports it.
    """
    is_checked = revision is not None and has_check(revision.spec.task.container.health)
    return phase.starting and (phase.probing or is_checked)


def endpoints_of(
    task: types.Task,
    node: types.Node | None,
    revision: types.ServiceRevision | None,
    ingress_id: str,
    *,
    serving: bool,
    starting: bool = False,
) -> Iterator[dispatcher.Endpoint]:
    """The task's endpoint on each of its networks."""
    hostname = _hostname_of_task(task, node, revision)
    for attachment in task.attachments:
        if attachment.network_id and attachment.address:
            yield dispatcher.Endpoint(
                network_id=attachment.network_id,
                task_id=task.id,
                service_id=task.service_id,
                node_id=task.node_id,
                address=attachment.address.partition("/")[0],
                mac=attachment.mac,
                serving=serving,
                starting=starting and attachment.network_id != ingress_id,
                hostname=hostname,
                slot=task.slot,
                revision_id=task.revision_id if attachment.network_id == ingress_id else "",
            )


def _hostname_of_task(task: types.Task, node: types.Node | None, revision: types.ServiceRevision | None) -> str:
    """The task's name on its networks: the container's configured hostname, or else the task's name."""
    template = revision.spec.task.container.hostname if revision is not None else ""
    if revision is not None and "{{" in template:
        values = values_of(task, revision.spec, node.description if node is not None else types.NodeDescription())
        try:
            template = expanded_host_name(template, values)
        except InvalidArgument:  # its node rejects the task, and says why
            template = ""
    return template or task_name(task.service_name, task.slot, task.node_id)


def service_endpoints_of(
    service: types.Service, ingress_id: str, default_network_id: str
) -> Iterator[dispatcher.ServiceEndpoint]:
    """Yields the service's name and virtual IP on each of its networks. On the ingress network, it adds the ports."""
    virtual_ips = {vip.network_id: vip.address for vip in service.virtual_ips}
    configs = {config.network: config for config in service.spec.task.networks}
    networks = set(virtual_ips) | (set(configs) or {default_network_id})
    published = [port for port in service.published_ports if port.mode != types.PUBLISH_MODE_HOST]
    routed = route_ports(service.spec)
    if published or routed:
        networks.add(ingress_id)
    for network_id in sorted(networks - {""}):
        config = configs.get(network_id) or types.NetworkAttachmentConfig()
        yield dispatcher.ServiceEndpoint(
            network_id=network_id,
            service_id=service.id,
            name=service.spec.name,
            aliases=config.aliases,
            task_aliases=config.task_aliases,
            host_aliases=config.host_aliases,
            port_mappings=config.port_mappings,
            virtual_ip=virtual_ips.get(network_id, ""),
            ports=published if network_id == ingress_id else (),
            route_ports=routed if network_id == ingress_id else (),
        )


def endpoints_of_standalone_containers(
    node: types.Node,
) -> Iterator[tuple[dispatcher.Endpoint, dispatcher.ServiceEndpoint]]:
    """Yields the node's standalone containers on networks of the swarm. Other nodes see each as a service with one task."""
    for allocation in node.attachments:
        attachment, container_id = allocation.attachment, allocation.request.container_id
        if attachment.address:
            name = next(iter(attachment.aliases), container_id[:12])
            endpoint = dispatcher.Endpoint(
                network_id=attachment.network_id,
                task_id=container_id,
                service_id=container_id,
                node_id=node.id,
                address=attachment.address.partition("/")[0],
                mac=attachment.mac,
                serving=node.status.state != types.NODE_STATE_DOWN or is_out_of_service(node),
                hostname=name,
            )
            yield (
                endpoint,
                dispatcher.ServiceEndpoint(
                    network_id=attachment.network_id, service_id=container_id, name=name, aliases=attachment.aliases[1:]
                ),
            )


def tunnel_peer_of(node: types.Node) -> dispatcher.NodePeer | None:
    """What other nodes must know to open a tunnel to `node`. None if the node's address is not known."""
    if not node.description.address:
        return None
    return dispatcher.NodePeer(
        node_id=node.id,
        name=node.spec.name or node.description.hostname,
        address=node.description.address,
        number=node.number,
        agent_port=node.description.agent_port,
        data_path_address=node.description.data_path_address,
        behind_nat=node.behind_nat,
        mesh=node.description.mesh.peer if node.description.mesh.peer.ByteSize() else None,
    )
