"""Reports failed scheduled rehearsals (trial restores of a stack in a clone), and stacks whose removal hangs.

A *clone* is an isolated stack that began with a copy of another stack's data.
This module also keeps clones from causing alerts.
"""

import shlex
from collections.abc import Iterable, Iterator

from swarm.basics.clock import seconds_of
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.stacks_pb2 import Stack

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.findings.finding import NOTE, finding
from orchestrator.stacks.states import has_failed, has_outcome

SLOW_REMOVAL = 120.0  # seconds


def clone_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    for stack in sorted(snapshot.table(kinds.STACK), key=lambda each: each.spec.name):
        name, since = stack.spec.name, seconds_of(stack.meta.updated_at)
        if stack.removing and now > since + SLOW_REMOVAL:
            problem = (
                "is not removed yet: a node with its tasks, volumes or images is down, or its objects are still in use"
            )
            advice = "bring that node back or remove it, or remove the other services that use the stack's networks and volumes"
            yield finding("stack", name, "not-removed", problem, advice, severity=NOTE, since=since)
        tried = [
            each
            for each in snapshot.releases.rehearsals_of(name)
            if each.rehearsal.spec.from_backups and has_outcome(each)
            if each.rehearsal.is_scheduled or not has_failed(each)  # new files may fail for reasons of their own
        ]
        if stack.scheduled.cron and tried and has_failed(last := tried[-1]):
            advice = f"fix the cause, and try again: {_command_to_repeat_rehearsal(stack)}"
            if last.rehearsal.failed_task_id:
                logs = swarmctl("service logs --all {}", last.rehearsal.failed_task_id[:12])
                advice = f"read `{logs}`, {advice}"
            problem = f"failed its rehearsal from the newest backups: {last.error}"
            yield finding("stack", name, "rehearsal", problem, advice, since=seconds_of(last.meta.updated_at))


def _command_to_repeat_rehearsal(stack: Stack) -> str:
    """The command that repeats a scheduled rehearsal manually.

    The command repeats the schedule's egress rules, because the restore could fail without them. It also repeats the
    schedule's check command, because a broken backup could pass without it."""
    spec = stack.scheduled.spec
    check = f"{spec.check_service}={shlex.join(spec.check_command)}" if spec.check_service else None
    return swarmctl(
        "stack deploy --rehearse-only --from-backups --rehearse-check {} --allow-egress {} {}",
        check,
        spec.egress,
        stack.spec.name,
    )


def without_alerts_of_clones(snapshot: Snapshot, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yields the findings, changed so that clones of stacks trigger no alerts.

    Findings about the objects in a rehearsal's clone are dropped, because the rehearsal reports its own failure.
    Findings about other clones, such as previews, become notes."""
    for found in findings:
        clone = _clone_that_finding_is_about(snapshot, found)
        if clone is not None and clone.copy.rehearsal_id and found.type != "stack":
            continue
        if clone is not None:
            found.severity, found.note = NOTE, True
        yield found


def _clone_that_finding_is_about(snapshot: Snapshot, found: Finding) -> Stack | None:
    if found.type == "certificate":
        specs = [each.spec for each in snapshot.services.routed()]
        owners = [
            find_owning_clone(snapshot, spec.name)
            for spec in specs
            if found.name in (each.domain for each in spec.routes)
        ]
        return owners[0] if owners and None not in owners else None
    if found.type in ("stack", "source"):
        return find_owning_clone(snapshot, f"{found.name}_")
    return find_owning_clone(snapshot, found.name) if found.type in ("service", "volume", "network") else None
