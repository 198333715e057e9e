"""Which endpoints each of the two APIs has."""

from __future__ import annotations

from swarm.host.http_messages import Limits

from orchestrator.docker_api import (
    attaching,
    building,
    containers,
    copying,
    events,
    files,
    images,
    logs,
    networks,
    node_events,
    nodes,
    overlays,
    service_logs,
    services,
    swarm,
    system,
    usage,
    volumes,
)
from orchestrator.docker_api.buildkit import endpoints as buildkit
from orchestrator.docker_api.remote import Managers, Node
from orchestrator.docker_api.router import DockerApi

# Clients keep connections, and may repeat the body of a request in its query. An image can take long to arrive.
LIMITS = Limits(connections=1000, head_bytes=1 << 20, patience=60.0, answer=None, idle=600.0)

_OF_BOTH = (system.routes, services.routes, service_logs.routes, nodes.routes, swarm.routes, files.routes)
_OF_NODES = (
    *(
        swarm.membership,
        containers.routes,
        containers.commands,
        attaching.routes,
        logs.routes,
        usage.routes,
        copying.routes,
    ),
    *(images.routes, building.routes, buildkit.routes, networks.routes, volumes.routes, node_events.routes),
)


def api_of_node(managers: Managers, node: Node) -> DockerApi:
    """The containers, images, volumes and networks of one node, and the swarm's objects if it is a manager."""
    return DockerApi((*_OF_BOTH, *_OF_NODES), managers, node)


def api_of_swarm(managers: Managers) -> DockerApi:
    """The swarm's objects, and the tasks of all nodes as containers."""
    from orchestrator.docker_api import task_containers  # nodes do not need it

    own = (task_containers.routes, task_containers.commands, task_containers.elsewhere)
    return DockerApi((*_OF_BOTH, overlays.routes, events.routes, *own), managers)
