"""Reports names that several nodes share, and constraints that use the former name of a renamed host."""

from collections import defaultdict
from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.scheduling.constraints import HOST_NAME, parse_constraint
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.renamed_hosts import matches_former_host_name
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import finding


def host_name_findings(snapshot: Snapshot) -> Iterator[Finding]:
    yield from _duplicate_name_findings(snapshot)
    if renamed := sorted((node for node in snapshot.nodes if node.former_names), key=node_name):
        yield from _outdated_constraint_findings(snapshot, renamed)


def _duplicate_name_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Reports each name that several nodes have.

    Nodes that are down are ignored. They have their own finding, and are often the same host before it joined again."""
    bearers = defaultdict(list)
    for node in sorted(snapshot.nodes, key=lambda each: each.number):
        if node.status.state != NODE_STATE_DOWN and node_name(node):
            bearers[node_name(node)].append(node.id)
    for name, ids in bearers.items():
        if len(ids) > 1:
            yield finding(
                "node",
                name,
                "shared-name",
                f"is the name of {len(ids)} nodes ({some_of(ids)}), so commands and constraints cannot tell them apart",
                "rename a host with hostnamectl. Or give its node another name for commands: "
                + swarmctl("node update --name NAME {}", ids[-1]),
            )


def _outdated_constraint_findings(snapshot: Snapshot, renamed: list[Node]) -> Iterator[Finding]:
    for service in sorted(snapshot.services, key=lambda each: each.spec.name):
        for text in () if service.removing else service.spec.task.placement.constraints:
            constraint = parse_constraint(text)
            node = next((each for each in renamed if matches_former_host_name(each, constraint)), None)
            if node is None or any(map(constraint.allows, snapshot.nodes)):
                continue
            current = f"{HOST_NAME}=={node.description.hostname}"
            update = swarmctl(
                "service update --constraint-rm {} --constraint-add {} {}", text, current, service.spec.name
            )
            yield finding(
                "service",
                service.spec.name,
                "renamed-host",
                f"has the constraint {text}, but that host is now called {node.description.hostname}, so no new task can start",
                origin_of_settings(snapshot, service.spec.labels).lasting(update),
            )
