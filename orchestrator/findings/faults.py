"""Bugs of our own: objects that the managers have set aside, and managers whose state differs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.findings.finding import finding
from orchestrator.store import Snapshot, kinds
from orchestrator.store.faults import Fault

REPORT = f"This is a bug: please report it with the file of `{swarmctl('doctor --report FILE')}`"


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
