"""Which endpoints each of the two APIs has."""

from swarm.http.messages import Limits

from orchestrator.docker_api import system
from orchestrator.docker_api.buildkit import endpoints as buildkit
from orchestrator.docker_api.node import archives, attach, build, containers, images, logs, networks, usage, volumes
from orchestrator.docker_api.node import events as node_events
from orchestrator.docker_api.remote import LocalDaemon, RemoteManagers
from orchestrator.docker_api.router import DockerApi
from orchestrator.docker_api.swarm import cluster, events, files, nodes, plugins, services
from orchestrator.docker_api.swarm import logs as service_logs
from orchestrator.docker_api.swarm import networks as overlays

# Clients keep connections, and may repeat the body of a request in its query. An image can take long to arrive.
LIMITS = Limits(connections=1000, head_bytes=1 << 20, client_timeout=60.0, response=None, idle=600.0)

_COMMON_ROUTES = (
    system.routes, services.routes, service_logs.routes, nodes.routes, cluster.routes, files.routes,
    plugins.routes,
)  # fmt: skip
_NODE_ROUTES = (
    cluster.membership, containers.routes, containers.commands, attach.routes, logs.routes, usage.routes, archives.routes,
    images.routes, build.routes, buildkit.routes, networks.routes, volumes.routes, node_events.routes,
)  # fmt: skip


def api_of_node(managers: RemoteManagers, node: LocalDaemon) -> DockerApi:
    """The containers, images, volumes and networks of one node, and the swarm's objects if it is a manager."""
    return DockerApi((*_COMMON_ROUTES, *_NODE_ROUTES), managers, node)


def api_of_swarm(managers: RemoteManagers) -> DockerApi:
    """The swarm's objects, and the tasks of all nodes as containers."""
    from orchestrator.docker_api.swarm import task_containers  # nodes do not need it

    own = (task_containers.routes, task_containers.commands, task_containers.elsewhere)
    return DockerApi((*_COMMON_ROUTES, overlays.routes, events.routes, *own), managers)
