"""Asks the agents what they run, for `status` on a manager that has no leader."""

from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.v1 import types_pb2 as types
from swarm.v1.system_pb2 import Running, RunningRequest
from swarm.v1.system_pb2_grpc import NodeSystemStub

from orchestrator.api.nodes.agents import AgentChannel, call_agents
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import Answers

TIMEOUT = 3.0  # seconds for one agent
MAX_NODES = 100  # proxy nodes and managers come first


async def ask_what_runs(snapshot: Snapshot, agent_channel: AgentChannel) -> Answers:
    """Asks the nodes what they run.

    It leaves out those that the store knows to be down or idle, and those that answer with an error."""
    proxies = {node.id for node in proxy_nodes(snapshot)}
    busy = (node for node in snapshot.nodes if node.id in proxies or any(snapshot.tasks.on_node(node.id)))
    nodes = sorted(
        (node for node in busy if node.status.state != types.NODE_STATE_DOWN),
        key=lambda node: (node.id not in proxies, node.role != types.NODE_ROLE_MANAGER, node.id),
    )[:MAX_NODES]
    responses, _ = await call_agents(
        nodes, lambda node: NodeSystemStub(agent_channel(node)).GetRunning(RunningRequest(), timeout=TIMEOUT)
    )
    answers: dict[str, Running | None] = dict.fromkeys(node.id for node in nodes)
    for node, response in responses:
        if not isinstance(response, SwarmError):
            answers[node.id] = response
        elif not isinstance(response, DeadlineExceeded):
            del answers[node.id]
    return answers
