"""`swarmctl stack history | rollback`, and the drift that `diff` shows."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import NotFound
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.cli.commands.stack.files import StackName
from orchestrator.cli.commands.stack.following import DATA_STAYS, Follower
from orchestrator.cli.commands.stack.submitting import SUBMIT_TIMEOUT
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Managers, reading, session
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.stacks.states import OPEN_STAGES, has_failed, has_outcome, is_waiting
from orchestrator.wording import words
from orchestrator.wording.releases import CURRENT, changes_of, commit_of, images_of, outcome_of
from orchestrator.wording.requests import FAILED, request_lines, stage_of, trigger_of

COLUMNS = ("RELEASE", "CREATED", "USER", "OUTCOME", "COMMIT", "IMAGES", "CHANGES")
REQUEST_COLUMNS = ("REQUEST", "CREATED", "TRIGGER", "USER", "COMMIT", "STAGE", "RELEASE")
MAX_NAMED = 10  # objects with drift


@dataclass
class HistoryFlags(SwarmListOptions):
    requests: Annotated[bool, typer.Option("--requests", help="List the requests, also those without a release")] = (
        False
    )


@takes(HistoryFlags)
def history(context: typer.Context, name: StackName, *, options: HistoryFlags) -> None:
    """List the releases of a stack, newest first.

    IMAGES has those that are new in a release; --no-trunc shows all.
    """
    managers = reading(context, options.stale)
    response = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    if options.requests:
        _list_requests(name, response.requests, options)
        return
    releases = response.releases
    output.print_list(
        options,
        COLUMNS,
        releases,
        row=lambda release: _row(release, releases, whole=options.no_trunc),
        identity=lambda release: str(release.number),
        document=as_json,
    )
    if options.format == "table" and not options.quiet:
        for release in releases[:2]:
            if release.error and release.state != stacks.RELEASE_STATE_SUPERSEDED:
                output.long_note(f"Release {release.number}: {release.error}")
        if response.stack.removing:
            output.note(f"Stack {name} is being removed.")
        elif not releases:
            output.note(f"Stack {name} has no releases yet; the next `swarmctl stack deploy` makes the first.")
        _note_drift(response)
        _note_clones(response)
        for request in response.requests:
            if request.stage in OPEN_STAGES:
                output.long_note("\n".join(request_lines(name, request)))


def _list_requests(name: str, requests: Sequence[stacks.StackRequest], options: HistoryFlags) -> None:
    def row(request: stacks.StackRequest) -> list[str | Cell]:
        return [
            str(request.number),
            words.ago(output.since(request.created_at)),
            trigger_of(request),
            Cell(request.user, short=request.user.partition("@")[0]),
            commit_of(request, whole=options.no_trunc),
            Cell(stage_of(request), "red" if request.stage in FAILED else ""),
            str(request.release or ""),
        ]

    output.print_list(
        options, REQUEST_COLUMNS, requests, row=row, identity=lambda each: str(each.number), document=as_json
    )
    if options.format == "table" and not options.quiet:
        for request in requests:
            if request.stage in OPEN_STAGES or (request.detail and request in requests[:2]):
                output.long_note("\n".join(request_lines(name, request)))


def _note_clones(response: control.GetStackResponse) -> None:
    stack = response.stack
    if stack.HasField("copy"):
        output.long_note(
            f"It is a clone of {stack.copy.source}, and may connect to {', '.join(stack.copy.egress) or 'nothing'}."
        )
    if stack.HasField("expires_at") and not stack.removing:
        left = -output.since(stack.expires_at) * 1.01  # `about` rounds down, and 71.9 hours are not 2 days
        output.note(f"It is removed with its volumes in {words.about(left)}.")
    if stack.scheduled.cron:
        output.note(f"Its backups are rehearsed on the schedule {stack.scheduled.cron}.")
    for each in response.rehearsals[:2]:
        if each.rehearsal.is_skipped or is_waiting(each):
            continue
        outcome = each.error or ("passed" if has_outcome(each) else f"running in stack {each.rehearsal.copy}")
        if each.state == stacks.RELEASE_STATE_SUPERSEDED:
            outcome = f"not released, because {each.error}"
        if not each.error and each.rehearsal.way_back == stacks.Rehearsal.WAY_BACK_FAILS:
            outcome = "it showed no way back, and a user accepted that"
        output.long_note(f"Rehearsal {each.number}, {words.ago(output.since(each.meta.created_at))}: {outcome}")


def _row(release: stacks.Release, releases: Sequence[stacks.Release], *, whole: bool) -> list[str | Cell]:
    outcome = outcome_of(release, releases)
    return [
        str(release.number),
        words.ago(output.since(release.meta.created_at)),
        Cell(release.actor.user, short=release.actor.user.partition("@")[0]),
        Cell(outcome, "green" if outcome == CURRENT else "red" if has_failed(release) else ""),
        commit_of(release, whole=whole),
        images_of(release, releases, whole=whole),
        changes_of(release),
    ]


@dataclass
class RollbackFlags(WaitFlags):
    to: Annotated[
        int | None,
        typer.Option(
            "--to", metavar="RELEASE", min=1, max=10**9, help="A release that served, as `stack history` shows it"
        ),
    ] = None
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would change, and change nothing")] = False
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Also go back across a one-way release")] = False
    if_failed: Annotated[
        bool, typer.Option("--if-failed", help="Undo only a deployment that has failed, and never one that served")
    ] = False


@takes(RollbackFlags)
def rollback(context: typer.Context, name: StackName, *, options: RollbackFlags) -> None:
    """Return a stack to the last release that served, with its configs and secrets.

    No job runs again, and volumes stay as they are.
    """
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    request = control.RollBackStackRequest(
        name=name,
        number=options.to or 0,
        dry_run=options.dry_run,
        if_failed=options.if_failed,
        crosses_one_way=options.yes,
    )
    begun = managers.call(lambda stub: stub.RollBackStack, request, timeout=SUBMIT_TIMEOUT)
    if options.dry_run and begun.is_new:
        _show_dry_run(begun.release)
        return
    if begun.is_new:
        output.line(f"Rolling back stack {name} to release {begun.release.restores}")
    elif begun.release.restores == begun.release.number:
        output.line(_why_it_stays(begun.release, if_failed=options.if_failed))
        show_warnings(begun.release.warnings)
        output.note(f"To go further back: swarmctl stack rollback --to RELEASE {name}")
        return
    else:
        _show_earlier_rollback(begun.release)
        del begun.release.steps[:], begun.release.warnings[:]
        if options.dry_run:
            return
    follower = Follower(managers, begun, options)
    follower.until_written()
    follower.until_finished()
    if begun.is_new:
        output.note(DATA_STAYS)


def _why_it_stays(last: stacks.Release, *, if_failed: bool) -> str:
    if last.state == stacks.RELEASE_STATE_SUPERSEDED:
        return f"Release {last.number} was superseded, so stack {last.stack} stays as it is: {last.error}"
    reason = "There is no failed deployment to undo" if if_failed else "The last request was not released"
    return f"{reason}, so stack {last.stack} stays on release {last.number}"


def _show_earlier_rollback(last: stacks.Release) -> None:
    done = f"Stack {last.stack} went back to release {last.restores}"
    if not last.kept:
        output.line(f"{done} already; --to chooses another")
        return
    output.line(f"{done}, except for {some_of(list(last.kept))}")
    output.long_note("An earlier version may not work with today's data.")
    output.note(f"To return anyway: swarmctl stack rollback --to {last.restores} {last.stack}")


def _show_dry_run(release: stacks.Release) -> None:
    output.line(f"Stack {release.stack} would roll back to release {release.restores}:")
    for line in release.steps:
        output.line(f"  {line}")
    show_warnings(release.warnings)
    output.note("No job would run again, and no volume would be restored. Nothing was changed.")


def note_drift(managers: Managers, name: str) -> None:
    """Says what other commands changed since the stack's last release."""
    with suppress(NotFound):
        _note_drift(managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name)))


def _note_drift(stack: control.GetStackResponse) -> None:
    if stack.drift:
        changed = some_of(list(stack.drift), MAX_NAMED)
        output.long_note(f"Drift: since release {stack.releases[0].number}, other commands changed {changed}")
