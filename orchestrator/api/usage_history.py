"""Adds up what the nodes remember of a service's usage, or of their own. As with `traffic`, a manager keeps nothing.

A sum without the part of a lost node would look like less traffic. So the response names the minutes that lack a part.
"""

import asyncio
import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.errors import SwarmError
from swarm.monitoring.usage import PERIOD, WHOLE_HOST, kept_minutes, summed
from swarm.rpc import reads
from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2 import UsageHistory, UsageHistoryRequest

from orchestrator.api.nodes.reads import AgentReader
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name

TIMEOUT = 3.0  # seconds for one node
SAMPLING = 5.0  # seconds after the end of a period in which only some nodes may have its point
REMOVED = ""  # stands for the id of a node that was removed, and whose history is gone

type Histories = Mapping[str, UsageHistory]  # by the ids of the nodes that answered


class _Part(NamedTuple):
    """A time in which a task on a node may have added to a sum."""

    node_id: str
    begin: float
    end: float


async def read_usage(
    snapshot: Snapshot, agents: AgentReader, service: types.Service, seconds: float, now: float
) -> UsageHistory:
    """Asks the proxies, and the nodes of the service's tasks, also of finished ones."""
    parts = list(_parts_of_tasks(snapshot, service))
    proxies = {node.id for node in proxy_nodes(snapshot) if service.spec.routes}
    nodes = filter(None, map(snapshot.nodes.get, proxies.union(part.node_id for part in parts)))
    history, histories = await _read(nodes, agents, UsageHistoryRequest(service_id=service.id, seconds=seconds), now)
    history.partial_usage.extend(await asyncio.to_thread(_lacking_a_task, parts, histories, now))
    if proxies:
        history.partial_responses.extend(await asyncio.to_thread(_lacking_a_proxy, proxies, histories, now))
    return history


async def read_node_usage(node: types.Node, agents: AgentReader, seconds: float, now: float) -> UsageHistory:
    history, _ = await _read([node], agents, UsageHistoryRequest(service_id=WHOLE_HOST, seconds=seconds), now)
    return history


async def _read(
    nodes: Iterable[types.Node], agents: AgentReader, asked: UsageHistoryRequest, now: float
) -> tuple[UsageHistory, Histories]:
    responses, missing = await agents.read(reads.USAGE_HISTORY, ((node, asked) for node in nodes), TIMEOUT)
    histories = {}
    for node, response in responses:
        if isinstance(response, SwarmError):
            missing.append(f'node "{node_name(node)}" does not answer: {response}')
        else:
            histories[node.id] = response
    points = (point for each in histories.values() for point in each.points if point.at + PERIOD + SAMPLING <= now)
    return UsageHistory(points=await asyncio.to_thread(summed, points), missing=missing), histories


def _lacking_a_proxy(proxies: Collection[str], histories: Histories, now: float) -> list[int]:
    """The minutes that fewer proxies have reported than there were. Those that were lost, removed or demoted since do not.

    Each proxy has recorded how many there were. For a minute without that number, today's `proxies` stand in."""
    counts: dict[int, list[int]] = {at: [] for at in kept_minutes(now)}
    for node_id, history in histories.items():
        for at in counts.keys() - history.unrecorded:
            if count := history.proxies.get(at, len(proxies) if node_id in proxies else 0):
                counts[at].append(count)
    return [at for at, reported in counts.items() if len(reported) < max(reported, default=1)]


def _lacking_a_task(parts: Iterable[_Part], histories: Histories, now: float) -> list[int]:
    minutes, unrecorded = kept_minutes(now), {node_id: each.unrecorded for node_id, each in histories.items()}
    return sorted(
        {at for node_id, begin, end in parts for at in unrecorded.get(node_id, minutes) if begin - PERIOD < at < end}
    )


def _parts_of_tasks(snapshot: Snapshot, service: types.Service) -> Iterator[_Part]:
    starts = []
    for task in snapshot.tasks.of_service(service.id):
        if task.status.HasField("running_since"):
            starts.append(seconds_of(task.status.running_since))
            end = seconds_of(task.status.recorded_at) if task.status.state > types.TASK_STATE_RUNNING else math.inf
            yield _Part(task.node_id, starts[-1], min(end, _lost_at(snapshot, task.node_id)))
    # The tasks of a removed node are gone with it. Those of a replicated service ran until others replaced them.
    replaced_by = max(starts, default=math.inf) if service.spec.mode.HasField("replicated") else math.inf
    created, removed = seconds_of(service.meta.created_at), _lost_at(snapshot, REMOVED)
    if created < removed:
        yield _Part(REMOVED, created, min(removed, replaced_by))


def _lost_at(snapshot: Snapshot, node_id: str) -> float:
    """When the node went down, or infinity if it is up.

    From then on, the other nodes have the whole sum. For an unknown node, it is the time of the last removal."""
    if (node := snapshot.nodes.get(node_id)) is None:
        removed = snapshot.cluster.revoked_nodes if snapshot.cluster else ()
        return max((seconds_of(each.at) for each in removed), default=0)
    return seconds_of(node.status.since) if node.status.state == types.NODE_STATE_DOWN else math.inf
