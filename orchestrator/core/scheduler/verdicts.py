"""Explains for each node whether it can take another task of a service. Uses the filters of the scheduler itself."""

from collections.abc import Sequence
from dataclasses import dataclass

from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, Node, Service, ServiceRevision, Task

from orchestrator.core.queries.node_filters import Refusals, all_node_requirements, explain_unsuitable_node
from orchestrator.core.queries.tallies import NodeTally, tally_node
from orchestrator.core.scheduler.spread import PlacementRequest, SpreadTree, nodes_with_repeated_failures
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.companions import companions_by_revision


@dataclass(frozen=True)
class PlacementVerdict:
    """Whether one node can take another task of a service.

    `refusal` says why not, worded to follow the node's name. It is empty if the node can take another task."""

    node: Node
    tasks: int  # live tasks of the service
    all_tasks: int
    refusal: str
    next: bool = False  # whether the scheduler would choose this node


def placement_verdicts(
    snapshot: Snapshot, service: Service, revision: ServiceRevision, now: float
) -> Sequence[PlacementVerdict]:
    """Says for each node whether it can take another task of the service, and if not, why. Sorted by node id.

    `now` is the wall-clock time."""
    demand = all_node_requirements(snapshot, service.id, revision.spec.task)
    ports = [port for port in service.spec.ports if port.mode == PUBLISH_MODE_HOST and port.published_port]
    another = Task(service_id=service.id, service_name=service.spec.name, revision_id=revision.id, host_ports=ports)
    refused: dict[str, str] = {}
    tallies = [tally_node(snapshot, node) for node in sorted(snapshot.nodes, key=lambda node: node.id)]
    for found in tallies:
        refusals = Refusals()
        reason = demand.why_node_is_unsuitable(found.node, refusals) or demand.why_node_has_no_room(
            found, another, refusals
        )
        refused[found.node.id] = explain_unsuitable_node(reason, refusals, demand) if reason is not None else ""
    chosen = _best_node([found for found in tallies if not refused[found.node.id]], snapshot, revision, now)
    return [
        PlacementVerdict(
            found.node,
            found.by_service.get(service.id, 0),
            found.tasks,
            refused[found.node.id],
            next=found is chosen,
        )
        for found in tallies
    ]


def _best_node(
    suitable: Sequence[NodeTally], snapshot: Snapshot, revision: ServiceRevision, now: float
) -> NodeTally | None:
    tree = SpreadTree(
        PlacementRequest(
            revision,
            nodes_with_repeated_failures(snapshot, revision, now),
            companions_by_revision(snapshot, [revision])[revision.id],
        )
    )
    for found in suitable:
        tree.rank_node(found)
    return tree.best_node(lambda _: False)
