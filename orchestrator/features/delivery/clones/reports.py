"""Writes the lines of a rehearsal's report: what the rehearsal has tried, and what it has not. Pure.

A *rehearsal* tries a release and its rollback on a clone of the stack, in stages.
"""

from collections.abc import Iterable, Iterator

from swarm.basics.clock import seconds_of
from swarm.v1.stacks_pb2 import Rehearsal, Release
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Snapshot
from orchestrator.features.delivery.clones import answers, proofs, stages
from orchestrator.stacks.isolation import own_name


def failure_reason(snapshot: Snapshot, rehearsal: Release) -> str:
    """Returns why the current stage has failed.

    For a failed check, the text names the checked service, and not the internal job that ran the check command."""
    if rehearsal.rehearsal.stage in stages.CHECKS:
        for name, task in stages.failed_checks(snapshot, rehearsal).items():
            if task.status.error:
                return f"the check of {name} failed: {task.status.error}"
    return stages.current_stage_release(snapshot, rehearsal).error


def passed_stage_lines(snapshot: Snapshot, rehearsal: Release) -> Iterator[str]:
    """Yields the report's lines for a stage that has passed."""
    state = rehearsal.rehearsal
    if state.stage not in stages.START_STAGES:
        names = stages.stage_commands(snapshot, rehearsal, state.stage)
        if state.stage == Rehearsal.STAGE_RESTORE:
            yield from (f"{name} has restored its data" for name in names)
        elif state.stage != Rehearsal.STAGE_PREVIOUS_CHECK:
            yield f"the checks of {', '.join(names)} have passed" if len(names) > 1 else "the check has passed"
        return
    own = {own_name(state.copy, rehearsal.stack, spec.name) for spec in stages.new_specs(snapshot, rehearsal)}
    changed = own & {
        entry.name for entry in stages.current_stage_release(snapshot, rehearsal).services if entry.decides
    }
    for job in services_of(snapshot, state.copy):
        if state.stage == Rehearsal.STAGE_ROLLBACK or job.spec.name not in changed:
            continue
        if job.runs and not (run := job.runs[-1]).skipped:
            took = seconds_of(run.ended_at) - seconds_of(run.started_at)
            yield f"job {job.spec.name.removeprefix(f'{state.copy}_')} took {took:.1f} s"
    yield "all services are ready"


def not_tried_lines(snapshot: Snapshot, rehearsal: Release) -> list[str]:
    """The report's lines about what a rehearsal has not tried, after its last stage."""
    lines = [f"  {line}" for line in _untried_parts(snapshot, rehearsal)]
    return lines and ["Not tried:", *lines]


def _untried_parts(snapshot: Snapshot, rehearsal: Release) -> Iterator[str]:
    """Yields each part of the release that the rehearsal has not tried, in the form "what: why"."""
    state, specs = rehearsal.rehearsal, stages.new_specs(snapshot, rehearsal)
    if not stages.commands_of_checks_by_service(state.spec):
        yield "your application's data and its other pages: to test them, add a command to x-release.checks"
    yield from _untried_services(rehearsal.stack, specs)
    if (clone := stored_stack_or_empty(snapshot, state.copy).copy).from_backups:
        for source in sorted({each for spec in specs for each in proofs.data_without_backups(clone, spec)}):
            yield f"a restore of {source}: it has no backups"
    for route, (spec, _) in answers.checkable_routes(specs).items():
        if spec.no_route_check:
            yield f"requests to {route}: its service has `x-route-check: false`"
    yield from _untried_parts_of_rollback(state)


def _untried_services(stack: str, specs: Iterable[ServiceSpec]) -> Iterator[str]:
    for spec in specs:
        name = spec.name.removeprefix(f"{stack}_")
        if spec.schedule.cron:
            yield f"scheduled job {name}: scheduled jobs do not run in a clone"
        elif spec.clone.HasField("replicas"):
            yield f"{name} with all replicas: x-clone limits its replicas in the clone to {spec.clone.replicas}"
        elif spec.ports and not spec.routes:
            yield f"requests to {name}: it has no domain"


def _untried_parts_of_rollback(state: Rehearsal) -> Iterator[str]:
    if state.stage in stages.ROLLBACK_STAGES:
        for each in (
            *answers.routes_broken_before_update(state),
            *(f"the check of {name}" for name in state.failed_checks),
        ):
            yield f"{each} after a rollback: it failed before the update"
    elif not stages.only_tests_backups(state):
        yield f"a rollback: release {state.previous} failed before the update"
