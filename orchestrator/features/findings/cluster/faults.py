"""Reports bugs of swarmctl itself: objects on which the managers' code fails, and managers whose state differs.

A `Fault` records an unexpected exception in one step of a manager's loop. The managers skip the object that caused it, and
continue with the others.
"""

from collections import Counter
from collections.abc import Iterable, Iterator

from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Node, Service, Task, Volume

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot
from orchestrator.core.store.faults import Fault
from orchestrator.core.store.hashes import Difference
from orchestrator.features.findings.finding import NOTE, ManagerStateComparison, Observed, finding

REPORT_BUG_ADVICE = f"This is a bug: please report it with the file of `{swarmctl('doctor --report FILE')}`"
# Comparisons that have failed in a row. There is one each minute, and a restart of a manager may cost one.
MISSES_FOR_NOTE, MISSES_FOR_WARNING = 2, 10


def skipped_object_findings(snapshot: Snapshot, faults: Iterable[Fault]) -> Iterator[Finding]:
    """Returns one finding for each object that the managers skip, because their code raises an exception on it."""
    found: dict[tuple[str, str], Finding] = {}
    for fault in faults:
        each = _skipped_object_finding(snapshot, fault)
        found.setdefault((each.type, each.name), each)
    return iter(found.values())


def failed_check_findings(snapshot: Snapshot, faults: Iterable[Fault]) -> Iterator[Finding]:
    """Reports the checks that raised an exception, because the list of findings may then be incomplete."""
    for fault in faults:
        type_, name = _type_and_name_to_report_under(snapshot, fault)
        start = "may have further problems" if name else "This list may be incomplete"
        problem = f"{start}, because {fault.step} fails{' on it' if name else ''} ({fault.error})"
        yield finding(type_, name, "not-checked", problem, REPORT_BUG_ADVICE)


def _type_and_name_to_report_under(snapshot: Snapshot, fault: Fault) -> tuple[str, str]:
    """The type and the name of the object under which a fault is reported.

    A task's fault is reported under its service. A fault of anything but a node, service or volume is reported under the
    swarm."""
    found = snapshot.table(fault.kind).get(fault.id) if fault.kind else None
    if isinstance(found, Task):
        found = snapshot.services.get(found.service_id)
    if isinstance(found, Node):
        return "node", snapshot.nodes.name_of(found.id)
    if isinstance(found, Service | Volume):
        return "service" if isinstance(found, Service) else "volume", found.spec.name
    return "swarm", ""


def _skipped_object_finding(snapshot: Snapshot, fault: Fault) -> Finding:
    type_, name = _type_and_name_to_report_under(snapshot, fault)
    problem, advice = f"is skipped by the managers, because {fault.step} fails on it ({fault.error})", REPORT_BUG_ADVICE
    if type_ == "service":
        problem += ": its tasks keep running, but it may get no new ones"
        advice = f"changing the service's settings may avoid the error. {REPORT_BUG_ADVICE}"
        if (service := snapshot.services.by_name(name)) and service.previous_revision_id:
            rollback = swarmctl("service rollback {}", name)
            advice = (
                f"changing its settings may avoid the error; to undo the last change: `{rollback}`. {REPORT_BUG_ADVICE}"
            )
    elif type_ == "volume":
        problem += ": it might not move or fail over"
    elif fault.kind is None:
        problem = f"On the leader, {fault.step} fails ({fault.error})"
    elif type_ == "swarm":
        problem = f"The {fault.kind.name} {fault.id} {problem}"
    return finding(type_, name, "set-aside", problem, advice)


def diverged_manager_findings(snapshot: Snapshot, observed: Observed) -> Iterator[Finding]:
    """Reports the managers whose copy of the replicated state differs, or could not be compared.

    Each copy is compared with the state that a majority of the voting managers share. If no majority agrees, it is compared
    with the leader's state, because the swarm acts on that state."""
    voters = [each for each in observed.consensus.members if not each.learner]
    differences: dict[str, Difference] = {observed.consensus.leader_id: frozenset()}
    for each in voters:
        compared = observed.compared.get(each.member, ManagerStateComparison())
        if compared.difference is not None:
            differences[each.member.node_id] = compared.difference
        if compared.misses >= MISSES_FOR_NOTE and each.reachable:
            yield _not_compared_finding(snapshot.nodes.name_of(each.member.node_id), compared)
    ((common, count),) = Counter(differences.values()).most_common(1)
    has_majority = 2 * count > len(voters)
    right: Difference = common if has_majority else frozenset()
    for node_id, found in sorted(differences.items()):
        if found != right and (node := snapshot.nodes.get(node_id)) is not None:
            what = ", ".join(sorted({kind for kind, _ in found ^ right}))
            others = "most managers" if has_majority else "the leader, and no majority shows which is right"
            name = node_reference(snapshot, node)
            rejoin = f"{swarmctl('node demote {}', name)} && {swarmctl('node promote {}', name)}"
            advice = f"give it a fresh copy; on another manager, run `{rejoin}`"
            if not has_majority and len(differences) < len(voters):  # this one may have the last good copy
                advice = "demote no manager until the leader has compared all; they must be up and run the same version"
            problem = f"has a copy of the swarm's state that differs ({what}) from that of {others}"
            yield finding(
                "manager", snapshot.nodes.name_of(node_id), "state-differs", problem, f"{advice}. {REPORT_BUG_ADVICE}"
            )


def _not_compared_finding(name: str, compared: ManagerStateComparison) -> Finding:
    """The finding for a manager whose state was not compared with the leader's.

    If the two run different versions, the finding stays a note, because that is normal during an upgrade of any length."""
    what = "has a copy of the swarm's state that was not compared with the leader's"
    problem = f"{what}: {compared.why}"
    if compared.is_other_version:
        advice = "the leader compares it when both run the same version"
    elif compared.misses < MISSES_FOR_WARNING:
        advice = "the leader tries each minute"
    else:
        problem = f"{what} in {compared.misses} attempts: {compared.why}"
        advice = f"a difference would go unnoticed; check its host with `{swarmctl('doctor')}`, or restart swarmd there"
        return finding("manager", name, "not-compared", problem, advice)
    return finding("manager", name, "not-compared", problem, advice, severity=NOTE)
