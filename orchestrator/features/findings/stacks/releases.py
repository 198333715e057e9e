"""Reports releases that wait for a job or keep crashing, and advises a rollback if one would work.

A *release* is one numbered deployment of a stack.
"""

from collections.abc import Iterator
from contextlib import suppress

from swarm.basics.clock import seconds_of
from swarm.basics.errors import SwarmError
from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Service, Task

from orchestrator.core.controllers.runs import active_task_of_unscheduled_job
from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.services.crashes import crash_loop_began_at
from orchestrator.core.services.databases import rollback_endangers_data
from orchestrator.core.services.requested_rollbacks import roll_back_service
from orchestrator.core.services.undoing import default_rollback_revision
from orchestrator.core.services.verdicts import has_crashed
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import NOTE, WARNING, finding
from orchestrator.features.findings.storage.data import advice_to_restore_data

LONG_WAIT = 600.0  # seconds after which a job that holds up a release is a problem


def jobs_blocking_release_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    for release in sorted(snapshot.releases, key=lambda release: (release.stack, release.number)):
        if release.state != stacks.RELEASE_STATE_PENDING and not release.pruning:
            continue
        for job in filter(None, map(snapshot.services.by_name, release.awaited)):
            if active_task_of_unscheduled_job(snapshot, job) is not None and _was_started_before_release(job, release):
                name, since = job.spec.name, seconds_of(release.meta.updated_at)
                yield finding(
                    "service",
                    name,
                    "holds-release",
                    f"still runs, so release {release.number} of stack {release.stack} waits for it",
                    "wait, or interrupt it: " + swarmctl("service stop {}", name),
                    severity=WARNING if now - since > LONG_WAIT else NOTE,
                    since=since,
                )


def _was_started_before_release(job: Service, release: stacks.Release) -> bool:
    """Whether the job was already running when the release began, as opposed to being started by the release."""
    return all(entry.id != job.id for entry in release.services)


def crashing_release_finding(
    snapshot: Snapshot, service: Service, release: stacks.Release, now: float, *, running: str, severity: str
) -> Finding:
    """The finding for a service whose crashes made `release` fail.

    `running` is a phrase for the message that says how many of the service's tasks are running."""
    name = service.spec.name
    advice = swarmctl("service logs --all {}", name) + _rollback_advice(snapshot, service, now)
    problem = f"keeps failing ({running}), so release {release.number} has not succeeded"
    errors = (
        each.status.error
        for each in sorted(snapshot.tasks.of_service(service.id), key=_newest_first_key)
        if has_crashed(each)
    )
    since = crash_loop_began_at(service, list(snapshot.tasks.of_service(service.id)), now)
    return finding(
        "service", name, "crashing", f"{problem}: {next(errors, 'it exits')}", advice, severity=severity, since=since
    )


def _newest_first_key(task: Task) -> int:
    return -task.meta.created_index


def advice_for_paused_update(snapshot: Snapshot, service: Service, now: float) -> str:
    update = swarmctl("service update [OPTIONS] {}", service.spec.name)
    correct = origin_of_settings(snapshot, service.spec.labels).correct("it", update)
    return correct + (_rollback_advice(snapshot, service, now) or advice_to_restore_data(snapshot, service))


def _rollback_advice(snapshot: Snapshot, service: Service, now: float) -> str:
    """A clause that offers `service rollback`, to append to other advice. Empty if the managers would refuse the rollback, or
    if it risks data.

    The clause never offers a rollback of the whole stack, which might harm the data of other services."""
    previous = default_rollback_revision(snapshot, service)
    if previous is None or rollback_endangers_data(snapshot, service, previous.spec):
        return ""
    with suppress(SwarmError):
        if roll_back_service(snapshot, service, service.meta.version, now, ids=str).changes:  # nothing is stored
            return ", or roll back: " + swarmctl("service rollback {}", service.spec.name)
    return ""
