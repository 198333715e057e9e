"""Reports clusters with the label `swarm.quorum`, such as etcd, that would lose their majority if one host failed.

A *quorum* is such a cluster, and its *members* are the replicas of the services that share the label's value.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import Quorum
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.separation import plan_quorum_member_moves
from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.node_filters import requirements_of_spec
from orchestrator.core.queries.quorums import QuorumMember, all_quorums, majority_of, members_of_quorum
from orchestrator.core.scheduler.members import destination_node_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.copies import can_receive_volume
from orchestrator.core.volumes.primary_nodes import command_to_allow_node
from orchestrator.features.findings.finding import NOTE, WARNING, finding


def quorum_on_one_host_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Warns of each quorum that has a majority on one host. `now` is the wall-clock time."""
    for quorum in all_quorums(snapshot):
        yield from _majority_on_one_host_findings(snapshot, quorum, now)


def _majority_on_one_host_findings(snapshot: Snapshot, quorum: Quorum, now: float) -> Iterator[Finding]:
    members = members_of_quorum(snapshot, quorum)
    places = [destination_node_of(snapshot, member) for member in members]
    for node_id, count in Counter(filter(None, places)).most_common(1):
        there = [member for member, place in zip(members, places, strict=True) if place == node_id]
        name = there[0].service.spec.name
        if count < max(2, majority_of(len(members))) or find_owning_clone(snapshot, name) or there[0].service.stopped:
            return
        advice = swarmctl("service rebalance {}", sorted({member.service.spec.name for member in there}))
        if not all(member.is_healthy for member in members):
            advice = f"when all members are healthy: {advice}"
        elif not any(plan_quorum_member_moves(snapshot, members, there, now)):
            advice = f"{_advice_to_allow_other_nodes(snapshot, there, places)}; then: {advice}"
        yield finding(
            "service",
            name,
            "majority-on-one-host",
            f"has {count} of the {len(members)} members of its quorum on {snapshot.nodes.name_of(node_id)} "
            f"({some_of([member.name for member in there])}), so the quorum loses its majority if that host fails",
            advice,
            severity=WARNING if len(snapshot.nodes) > 1 else NOTE,
        )


def _advice_to_allow_other_nodes(snapshot: Snapshot, members: Sequence[QuorumMember], places: Sequence[str]) -> str:
    """The advice for members that cannot move to any other node. `places` has the ids of the nodes of all quorum members."""
    free = sorted(
        (node for node in snapshot.nodes if node.id not in places and can_receive_volume(node)), key=node_name
    )
    for node in free:
        for service in (member.service for member in members):
            by_name = (
                each
                for each in requirements_of_spec(service.spec.task).constraints
                if each.key in ("node.id", "node.hostname")
            )
            if not all(each.allows(node) for each in by_name):
                allow = origin_of_settings(snapshot, service.spec.labels).lasting(command_to_allow_node(service, node))
                return f"a constraint keeps these members off {node_name(node)}. To remove the constraint: {allow}"
    return "add or activate another node that meets their constraints, and give each member its own volume"
