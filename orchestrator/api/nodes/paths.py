"""Finds the TCP ports that nodes cannot reach at other nodes, by asking agents to connect."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence

from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.basics.names import AGENT_PORT, ENROLMENT_PORT
from swarm.network.addresses import split_address
from swarm.specs.https.proxies import PROXY_PORTS, is_proxy_node
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.api.nodes.agents import call_agents
from orchestrator.core.queries.addresses import find_lost_address_problem
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.network.paths import PROXY, PUBLISHED, Path

MAX_PUBLISHED = 5  # ports that are tried on each node
ATTEMPTS = 3  # connections that confirm a closed published port; each may go to another task

type Connect = Callable[[types.Node, system.ConnectionsRequest], Awaitable[system.ConnectionsResponse]]


async def closed_paths(
    snapshot: Snapshot, chosen: Collection[str], partners: Mapping[str, Sequence[str]], connect: Connect
) -> dict[Path, str]:
    """The closed paths from and to the chosen nodes, with their errors.

    A published port counts only if it answers its own host every time, and the other node never. Otherwise the cause may be
    a task that does not listen. The same holds for the ports of a proxy."""
    errors, silent = await _try(snapshot, _paths(snapshot, chosen, partners), connect)
    # A node whose agent does not answer has a finding of its own.
    closed = {
        path: error
        for path, (error,) in errors.items()
        if error and not (path.target in silent and path.port == _agent_port(snapshot.nodes[path.target]))
    }
    suspects = {path: path._replace(sender=path.target) for path in closed if path.use in (PUBLISHED, PROXY)}
    errors, _ = await _try(snapshot, [*suspects, *suspects.values()] * ATTEMPTS, connect)
    for path, own in suspects.items():
        if not all(errors.get(path, [""])) or any(errors.get(own, ["no result"])):
            del closed[path]
    return closed


def _paths(snapshot: Snapshot, chosen: Collection[str], partners: Mapping[str, Sequence[str]]) -> Iterator[Path]:
    nodes = snapshot.nodes
    ready = (node for node in nodes if node.status.state == types.NODE_STATE_READY)
    managers = [node for node in ready if node.manager.address and not find_lost_address_problem(node)]
    serving = (service for service in snapshot.services if snapshot.tasks.count_serving(service.id))
    ingress = [port for one in serving for port in one.published_ports if port.mode != types.PUBLISH_MODE_HOST]
    cluster = snapshot.cluster or types.Cluster()
    # Behind outer load balancers, the ports may be open to these alone.
    has_public_proxies = bool(services_with_routes(snapshot)) and not cluster.spec.proxy.trusted
    for sender, others in partners.items():
        if not nodes[sender].behind_nat:  # calls from and to such nodes use the mesh, which has its own probes
            direct = (other for other in others if not nodes[other].behind_nat)
            yield from (Path(sender, other, _agent_port(nodes[other])) for other in direct)
        enrolment = () if nodes[sender].behind_nat else (ENROLMENT_PORT,)  # firewalls do not know its outer address
        for manager in managers:
            if manager.id != sender and (sender in chosen or manager.id in chosen):
                ports = *enrolment, split_address(manager.manager.address)[1]
                yield from (Path(sender, manager.id, port) for port in ports)
    for target in sorted(partners.keys() & chosen):
        if nodes[target].behind_nat:
            continue
        sender = min(partners[target], key=lambda other: (other < target, other))  # the next one, so each sends few
        yield from (Path(sender, target, port, PUBLISHED) for port in _published(snapshot, nodes[target], ingress))
        if has_public_proxies and is_proxy_node(cluster, nodes[target]):
            yield from (Path(sender, target, port, PROXY) for port in PROXY_PORTS)


def _published(snapshot: Snapshot, node: types.Node, ingress: Iterable[types.PortConfig]) -> list[int]:
    """A few TCP ports of the node that lead to a running task from everywhere."""
    tasks = snapshot.tasks.on_node(node.id)
    own = [port for task in tasks if task.status.state == types.TASK_STATE_RUNNING for port in task.host_ports]
    numbers = {
        port.published_port
        for port in (*ingress, *own)
        if port.published_port and port.protocol != types.PORT_PROTOCOL_UDP and not port.host_ip
    }
    return sorted(numbers - {conflict.port for conflict in node.description.port_conflicts})[:MAX_PUBLISHED]


def _agent_port(node: types.Node) -> int:
    return node.description.agent_port or AGENT_PORT


async def _try(snapshot: Snapshot, paths: Iterable[Path], connect: Connect) -> tuple[dict[Path, list[str]], set[str]]:
    """Returns the result of each attempt ("" if it connected), and the nodes whose agent did not answer.

    The paths of these nodes have no results."""
    by_sender: dict[str, list[Path]] = defaultdict(list)
    for path in paths:
        by_sender[path.sender].append(path)

    def ask(node: types.Node) -> Awaitable[system.ConnectionsResponse]:
        return connect(node, system.ConnectionsRequest(addresses=[one.address(snapshot) for one in by_sender[node.id]]))

    responses, _ = await call_agents((snapshot.nodes[id_] for id_ in by_sender), ask)
    errors: dict[Path, list[str]] = {}
    for node, response in responses:
        if not isinstance(response, SwarmError):
            for path, error in zip(by_sender[node.id], response.errors, strict=False):
                errors.setdefault(path, []).append(error)
    return errors, by_sender.keys() - {node.id for node, one in responses if not isinstance(one, DeadlineExceeded)}
