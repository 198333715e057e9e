"""Bugs of our own: objects that the managers have set aside, and managers whose state differs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from swarm.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.findings.finding import NOTE, Observed, finding
from orchestrator.queries.advice import reference
from orchestrator.store import Snapshot, kinds
from orchestrator.store.faults import Fault
from orchestrator.store.hashes import Difference

REPORT = f"This is a bug: please report it with the file of `{swarmctl('doctor --report FILE')}`"
MISSES = 2  # comparisons in a row; a restart of a manager may cost one


def fault_findings(snapshot: Snapshot, faults: Iterable[Fault]) -> Iterator[Finding]:
    """One for each object. A task's fault counts as that of its service."""
    found: dict[tuple[str, str], Finding] = {}
    for fault in faults:
        each = _set_aside(snapshot, fault)
        found.setdefault((each.type, each.name), each)
    return iter(found.values())


def _set_aside(snapshot: Snapshot, fault: Fault) -> Finding:
    task = snapshot.tasks.get(fault.id) if fault.kind is kinds.TASK else None
    service = snapshot.services.get(task.service_id if task else fault.id if fault.kind is kinds.SERVICE else "")
    problem = f"is set aside, because {fault.step} fails on it ({fault.error})"
    if service is not None:
        name = service.spec.name
        advice = f"an update may end it; to undo the last one: {swarmctl('service rollback {}', name)}"
        advice = advice if service.previous_revision_id else "an update of the service may end it"
        problem += ": its tasks keep running, but it may get no new ones"
        return finding("service", name, "set-aside", problem, f"{advice}. {REPORT}")
    if fault.kind is kinds.NODE and fault.id in snapshot.nodes:
        return finding("node", snapshot.nodes.name_of(fault.id), "set-aside", problem, REPORT)
    what = (
        f"The {fault.kind.name} {fault.id} {problem}"
        if fault.kind
        else f"On the leader, {fault.step} fails ({fault.error})"
    )
    return finding("swarm", "", "set-aside", what, REPORT)


def state_findings(snapshot: Snapshot, observed: Observed) -> Iterator[Finding]:
    """The state of a majority counts as right. Without one, that of the leader does, because it is in force."""
    members = observed.consensus.members
    differences: dict[str, Difference] = {observed.consensus.leader_id: frozenset()}
    for each in members:
        if (compared := observed.compared.get(each.member)) is None:
            continue
        if compared.difference is not None:
            differences[each.member.node_id] = compared.difference
        if compared.misses >= MISSES and each.reachable:
            name = snapshot.nodes.name_of(each.member.node_id)
            problem = f"has a state that was not compared with the leader's: {compared.why}"
            yield finding("manager", name, "not-compared", problem, "the leader tries each minute", severity=NOTE)
    ((common, count),) = Counter(differences.values()).most_common(1)
    has_majority = 2 * count > sum(not each.learner for each in members)
    right: Difference = common if has_majority else frozenset()
    for node_id, found in sorted(differences.items()):
        if found != right and (node := snapshot.nodes.get(node_id)) is not None:
            what = ", ".join(sorted({kind for kind, _ in found ^ right}))
            others = "most managers" if has_majority else "the leader, and no majority shows which is right"
            name = reference(snapshot, node)
            rejoin = f"{swarmctl('node demote {}', name)} && {swarmctl('node promote {}', name)}"
            yield finding(
                "manager",
                snapshot.nodes.name_of(node_id),
                "state-differs",
                f"has another state ({what}) than {others}",
                f"give it a fresh copy; on another manager, run: {rejoin}. {REPORT}",
            )
