"""Asks all proxies what they have counted.

Each agent remembers its last minutes, so a manager keeps no counters, and a new leader knows as much as the old one.
"""

from collections.abc import Iterable

from swarm.basics.errors import SwarmError
from swarm.rules.traffic import WINDOW, add_service
from swarm.v1.traffic_pb2 import Traffic, TrafficRequest
from swarm.v1.traffic_pb2_grpc import NodeProxyStub
from swarm.v1.types_pb2 import Node

from orchestrator.api.nodes.agents import AgentChannel, Answer, call_agents
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

TIMEOUT = 2.0  # seconds for one proxy


async def call_proxies(
    nodes: Iterable[Node], agent_channel: AgentChannel, request: TrafficRequest
) -> tuple[list[Answer[Traffic]], list[str]]:
    """Returns what `call_agents` returns."""
    return await call_agents(
        nodes, lambda node: NodeProxyStub(agent_channel(node)).GetTraffic(request, timeout=TIMEOUT)
    )


async def read_traffic(
    snapshot: Snapshot, agent_channel: AgentChannel, seconds: float = WINDOW, service_ids: Iterable[str] = ()
) -> Traffic:
    """The responses of the last `seconds`, summed over the proxies that answer. The others are in `missing`."""
    request = TrafficRequest(seconds=seconds, service_ids=service_ids)
    responses, missing = await call_proxies(proxy_nodes(snapshot), agent_channel, request)
    found = Traffic(missing=missing)
    for node, response in responses:
        if isinstance(response, SwarmError):
            found.missing.append(f'node "{node_name(node)}" does not answer: {response}')
            continue
        found.seconds = max(found.seconds, response.seconds)
        for service_id, traffic in response.services.items():
            add_service(found.services[service_id], traffic)
    return found
