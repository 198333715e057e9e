"""Releases that wait for a job or keep crashing, and the ways back that work."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from swarm.clock import seconds_of
from swarm.errors import SwarmError
from swarm.names import STACK_LABEL
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Service, Task

from orchestrator.controllers.runs import running_task
from orchestrator.findings.finding import NOTE, WARNING, finding
from orchestrator.services.changes import roll_back_service
from orchestrator.services.verdicts import has_crashed
from orchestrator.store import Snapshot

LONG_WAIT = 600.0  # seconds after which a job that holds up a release is a problem


def release_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    for release in sorted(snapshot.releases, key=lambda release: (release.stack, release.number)):
        if release.state != stacks.RELEASE_STATE_PENDING and not release.pruning:
            continue
        for job in filter(None, map(snapshot.services.by_name, release.awaited)):
            if running_task(snapshot, job) is not None and _began_before(job, release):
                name, since = job.spec.name, seconds_of(release.meta.updated_at)
                yield finding(
                    "service",
                    name,
                    "holds-release",
                    f"still runs, so release {release.number} of stack {release.stack} waits for it",
                    f"wait, or interrupt it: swarmctl service stop {name}",
                    severity=WARNING if now - since > LONG_WAIT else NOTE,
                    since=since,
                )


def _began_before(job: Service, release: stacks.Release) -> bool:
    """False for the job's run that the release itself has started."""
    return all(entry.id != job.id for entry in release.services)


def crashing_finding(
    snapshot: Snapshot, service: Service, release: stacks.Release, running: str, severity: str
) -> Finding:
    """For the service because of which `release` has lost `served`. `running` says how many of its tasks run."""
    name, releases = service.spec.name, snapshot.releases.of_stack(release.stack)
    advice = f"swarmctl service logs --all {name}"
    earlier = [each for each in releases if each.state == stacks.RELEASE_STATE_SERVED and each.contents.services]
    if earlier and earlier[-1].number < release.number:
        advice += f", or return: swarmctl stack rollback --to {earlier[-1].number} {release.stack}"
    problem = f"keeps failing ({running}), so release {release.number} does not count as served"
    errors = (
        each.status.error for each in sorted(snapshot.tasks.of_service(service.id), key=_age) if has_crashed(each)
    )
    return finding("service", name, "crashing", f"{problem}: {next(errors, 'it exits')}", advice, severity=severity)


def _age(task: Task) -> int:
    return -task.meta.created_index


def paused_advice(snapshot: Snapshot, service: Service, now: float) -> str:
    """Names a rollback only if the managers would make it."""
    is_in_stack = STACK_LABEL in service.spec.labels
    advice = "correct it with `swarmctl stack deploy`" if is_in_stack else "correct it with `swarmctl service update`"
    with suppress(SwarmError):
        if roll_back_service(snapshot, service, service.meta.version, now).changes:
            advice += f", or return: swarmctl service rollback {service.spec.name}"
    return advice
