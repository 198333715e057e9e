"""Reports nodes that are down, and whose version is so old that the managers refuse their sessions."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import has_left
from swarm.rules.upgrade_routes import STOP_DAEMONS, is_too_old
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_STATE_READY, Node

from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.cluster.managers import has_expired_certificate
from orchestrator.features.findings.finding import finding


def is_refused_as_too_old(node: Node) -> bool:
    """Whether the node is not ready, and its version is too old for the managers to accept. Its host may also be
    off."""
    return is_too_old(node.description) and node.status.state != NODE_STATE_READY and not has_left(node)


def too_old_node_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    for node in sorted(filter(is_refused_as_too_old, snapshot.nodes), key=node_name):
        problem = (
            f"is down, and its version {node.description.engine_version} is too old for this swarm: "
            "it gets no tasks until it is upgraded"
        )
        if node.role == NODE_ROLE_MANAGER:
            advice = f"stop its daemons ({STOP_DAEMONS}), and install the swarm's version there"
        else:
            advice = f"run `{swarmctl('swarm upgrade')}`, or install the swarm's version on that host"
        advice += ". Its data stays"
        if has_expired_certificate(node, now):
            advice += f". If its certificate has expired, then run `{swarmctl('swarm rejoin')}` there"
        yield finding("node", node_name(node), "too-old", problem, advice, since=seconds_of(node.status.since))
