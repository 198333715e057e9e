"""Reports clusters with the label `swarm.quorum`, such as etcd, that are down because they lost their majority.

A *quorum* is such a cluster, and its *members* are the replicas of all services that have the same value for that label.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.names import some_of
from swarm.specs.scheduling.declarations import Quorum, quorum_of
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Service

from orchestrator.core.queries.quorums import QuorumMember, all_quorums, has_majority, majority_of, members_of_quorum
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_live
from orchestrator.core.volumes.members import volumes_written_by_quorum
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.causes import caused_by, causes_if_all_parts_explained, causes_if_down
from orchestrator.features.findings.finding import CRITICAL, WARNING, finding

_MISSING_TASK_KINDS = (
    "waits-for-data",
    "lacks-tasks",
    "down",
    "crashing",
    "stalled",
    "not-ready",
    "exited",
    "update-paused",
)
_LOST_DATA_KINDS = ("waits-for-data", "home-lost", "contents-conflict")


def lost_majority_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """One finding for each quorum that is down, under the name of its first service."""
    for quorum in all_quorums(snapshot):
        members = members_of_quorum(snapshot, quorum)
        if not _has_lost_majority(members):
            continue
        needed, missing = majority_of(len(members)), [each for each in members if not each.is_healthy]
        problem = (
            f"is down, because its quorum {quorum.name} has no majority: {_describe_healthy_count(members)}, "
            f"and it needs {needed}. These members are not healthy: {some_of([each.name for each in missing])}"
        )
        advice = _advice_to_regain_majority(snapshot, quorum, missing)
        found = finding("service", members[0].service.spec.name, "no-majority", problem, advice, severity=CRITICAL)
        yield caused_by(
            causes_if_all_parts_explained(causes_if_down(snapshot.nodes.get(each.node_id)) for each in missing), found
        )


def _has_lost_majority(members: Sequence[QuorumMember]) -> bool:
    """Whether the quorum had a majority, and has lost it. False during its first start, and if a user has stopped all of it."""
    if len(members) == 1 or has_majority(members) or all(each.service.stopped for each in members):
        return False
    return sum(any(map(has_run, each.tasks)) or _waits_for_data(each) for each in members) >= majority_of(len(members))


def _advice_to_regain_majority(snapshot: Snapshot, quorum: Quorum, missing: Sequence[QuorumMember]) -> str:
    if not any(_waits_for_data(each) or _is_on_down_node(snapshot, each) for each in missing):
        return swarmctl("service ps {}", sorted({each.service.spec.name for each in missing}))
    advice = "bring their nodes back, because an empty member cannot join without a majority. If their data is lost, "
    volumes = [stored_volume_or_placeholder(snapshot, name) for name in volumes_written_by_quorum(snapshot, quorum)]
    if quorum.is_in_stack and volumes and all(each.backup.HasField("contents_at") for each in volumes):
        restore = swarmctl("stack restore {}", quorum.owner)
        return f"{advice}return the whole stack to its last backups, and lose all later writes: {restore}"
    return f"{advice}rebuild the cluster from a remaining member, as the program's manual says"


def adjust_finding_to_quorum_state(snapshot: Snapshot, quorum: Quorum | None, found: Finding) -> Finding:
    """Adjusts a finding about a member of the quorum to the quorum's state, and returns that finding.

    If some members are unhealthy but a majority remains, the finding says so, and is at most a warning. If the majority is
    lost and the finding is about lost data, its advice is replaced by a warning not to start a member without its data."""
    members = members_of_quorum(snapshot, quorum) if quorum else []
    if quorum is None or all(each.is_healthy for each in members):
        return found
    if has_majority(members):
        state = f"; its quorum {quorum.name} still has its majority: {_describe_healthy_count(members)}"
        found.problem += state
        found.short_problem += state if found.short_problem else ""
        found.severity = WARNING if found.severity == CRITICAL else found.severity
    elif found.kind in _LOST_DATA_KINDS and _has_lost_majority(members):
        found.advice = (
            "bring its data back: start its host, and let it join again if it was removed. "
            f"Do not start any member without its data while its quorum {quorum.name} has no majority"
        )
    return found


def adjust_to_quorum_state_if_tasks_missing(snapshot: Snapshot, service: Service, found: Finding) -> Finding:
    """Adds the state of the service's quorum to the finding, if that is about missing tasks. Returns the finding."""
    return (
        adjust_finding_to_quorum_state(snapshot, quorum_of(service.spec), found)
        if found.kind in _MISSING_TASK_KINDS
        else found
    )


def _waits_for_data(member: QuorumMember) -> bool:
    return any(remedy_of(task) for task in filter(is_live, member.tasks))


def _is_on_down_node(snapshot: Snapshot, member: QuorumMember) -> bool:
    """Whether the member's node is down.

    `_waits_for_data` alone would miss such a member if several nodes fail together, because its task has no replacement yet
    that could wait for the data."""
    node = snapshot.nodes.get(member.node_id)
    return node is not None and node.status.state == NODE_STATE_DOWN


def _describe_healthy_count(members: Sequence[QuorumMember]) -> str:
    count = sum(each.is_healthy for each in members)
    return f"{count} of {len(members)} members {'is' if count == 1 else 'are'} healthy"
