"""Published ports that processes on the hosts use already.

A service is refused if a node cannot give it a port that it publishes. The nodes report later conflicts themselves, for example
after a join, or if a process took the port while the agent was down (`NodeDescription.port_conflicts`).
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from swarm.basics.errors import InUse, SwarmError
from swarm.specs.https.proxies import PROXY_PORTS, is_proxy_node
from swarm.specs.networking.ports import PortKey, port_key, port_keys
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2
from swarm.v1 import types_pb2 as types
from swarm.v1.system_pb2_grpc import NodeSystemStub

from orchestrator.api.nodes.agents import AgentChannel, call_agents
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

TIMEOUT = 2.0  # seconds; a node that does not answer reports its conflicts later
MAX_ASKED = 100  # nodes; connecting to all nodes of a larger swarm takes too long


class PortUser(NamedTuple):
    key: PortKey
    program: str
    node: str  # its name

    def __str__(self) -> str:
        return f'{self.program} on node "{self.node}"'


async def check_ports_free(
    snapshot: Snapshot, ports: Iterable[types_pb2.PortConfig], agent_channel: AgentChannel
) -> None:
    """Raises InUse if processes on the nodes use these ports.

    A port in ingress mode must be free on every node, and one in host mode on some node."""
    entries = [port for port in ports if port.published_port]
    wanted = {key: port for port in entries for key in port_keys([port])}
    if not wanted:
        return
    ready = [snapshot.nodes[id_] for id_ in snapshot.nodes.ids_in_state(types_pb2.NODE_STATE_READY)[:MAX_ASKED]]
    users: dict[PortKey, list[PortUser]] = {}
    for user in await port_users(ready, entries, agent_channel):
        users.setdefault(user.key, []).append(user)
    for key, programs in users.items():
        if wanted[key].mode != types_pb2.PUBLISH_MODE_HOST or len(programs) == len(ready):
            more = f" and on {len(programs) - 1} more" if len(programs) > 1 else ""
            raise InUse(
                f"port {key[1]}/{key[0]} is used by {programs[0]}{more}; publish another port, or stop that program"
            )


async def port_users(
    nodes: Sequence[types_pb2.Node], ports: Iterable[types_pb2.PortConfig], agent_channel: AgentChannel
) -> list[PortUser]:
    """The processes that use these ports. What a node says about other ports does not count."""
    request = system.PortConflictsRequest(ports=ports)
    asked = set(port_keys(request.ports))
    responses, _ = await call_agents(
        nodes[:MAX_ASKED], lambda node: NodeSystemStub(agent_channel(node)).FindPortConflicts(request, timeout=TIMEOUT)
    )
    return [
        PortUser(_key(conflict), conflict.program, node_name(node))
        for node, response in responses
        if not isinstance(response, SwarmError)
        for conflict in response.conflicts
        if _key(conflict) in asked
    ]


def notices(snapshot: Snapshot, service: types_pb2.Service) -> Iterator[str]:
    """A sentence for each node that does not forward a published port of the service."""
    ports = set(port_keys(service.published_ports or service.spec.ports))
    for node in sorted(snapshot.nodes.with_port_conflicts(), key=node_name):
        for conflict in node.description.port_conflicts:
            if _key(conflict) in ports:
                yield (
                    f'port {conflict.port}/{_key(conflict)[0]} of node "{node_name(node)}" does not lead to the service: '
                    f"{conflict.program} uses it"
                )


def _key(conflict: types_pb2.PortConflict) -> tuple[str, int]:
    return port_key(types_pb2.PortConfig(protocol=conflict.protocol, published_port=conflict.port))


async def check_proxy_ports(snapshot: Snapshot, agent_channel: AgentChannel) -> list[str]:
    """Warns, for the first route of the swarm, if processes use the proxy's ports on some proxy nodes.

    Raises InUse if they do on all. Once routes exist, the proxies report this themselves."""
    if services_with_routes(snapshot) or snapshot.cluster is None:
        return []
    ready = map(snapshot.nodes.__getitem__, snapshot.nodes.ids_in_state(types.NODE_STATE_READY))
    nodes = [node for node in ready if is_proxy_node(snapshot.cluster, node)]
    ports = [types.PortConfig(published_port=port) for port in PROXY_PORTS]
    found = await port_users(nodes, ports, agent_channel)
    if not found:
        return []
    problem = f"a domain needs port {found[0].key[1]}/tcp, which is used by {found[0]}"
    if len({user.node for user in found}) == len(nodes):
        raise InUse(
            f"{problem}; stop that program, or select other nodes with `swarmctl swarm update --proxy-constraint`"
        )
    return [f"{problem}; that node serves no domain until the port is free"]
