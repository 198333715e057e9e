"""Adds up what the nodes remember of a service's usage, or of their own. As with `traffic`, a manager keeps nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from swarm.basics.errors import SwarmError
from swarm.monitoring.usage import PERIOD, WHOLE_HOST, summed
from swarm.rpc import reads
from swarm.v1.monitoring_pb2 import UsageHistory, UsageHistoryRequest
from swarm.v1.types_pb2 import Node, Service

from orchestrator.api.nodes.reads import AgentReader
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

TIMEOUT = 3.0  # seconds for one node
SAMPLING = 5.0  # seconds after the end of a period in which only some nodes may have its point


async def read_usage(
    snapshot: Snapshot, agents: AgentReader, service: Service, seconds: float, now: float
) -> UsageHistory:
    """Asks the proxies, and the nodes of the service's tasks, also of finished ones."""
    node_ids = {task.node_id for task in snapshot.tasks.of_service(service.id)}
    if service.spec.routes:
        node_ids.update(node.id for node in proxy_nodes(snapshot))
    asked = UsageHistoryRequest(service_id=service.id, seconds=seconds)
    return await _read(filter(None, map(snapshot.nodes.get, node_ids)), agents, asked, now)


async def read_node_usage(node: Node, agents: AgentReader, seconds: float, now: float) -> UsageHistory:
    return await _read([node], agents, UsageHistoryRequest(service_id=WHOLE_HOST, seconds=seconds), now)


async def _read(nodes: Iterable[Node], agents: AgentReader, asked: UsageHistoryRequest, now: float) -> UsageHistory:
    responses, missing = await agents.read(reads.USAGE_HISTORY, ((node, asked) for node in nodes), TIMEOUT)
    histories = []
    for node, response in responses:
        if isinstance(response, SwarmError):
            missing.append(f'node "{node_name(node)}" does not answer: {response}')
        else:
            histories.append(response)
    points = (point for history in histories for point in history.points if point.at + PERIOD + SAMPLING <= now)
    return UsageHistory(points=await asyncio.to_thread(summed, points), missing=missing)
