"""The part of a stack's page about its requests and rehearsals."""

from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.console.health import BAD, DONE, WAIT
from orchestrator.console.markup import Markup, Region, tag
from orchestrator.console.pages.parts import Row, age, form, pill, table
from orchestrator.console.paths import release_path
from orchestrator.console.reading import StackDetails
from orchestrator.stacks.states import OPEN_STAGES, has_outcome, has_served
from orchestrator.wording.releases import commit_of, outcome_of
from orchestrator.wording.requests import FAILED, stage_of, trigger_of

COLUMNS = ("Request", "Created", "Trigger", "User", "Commit", "")
SHOWN = 5  # requests, besides the open ones


def request_table(details: StackDetails) -> Region:
    requests = details.history.requests
    shown = [each for each in requests if each.stage in OPEN_STAGES or each in requests[:SHOWN]]
    return table("requests", COLUMNS, {str(each.number): _row(each, details) for each in shown}, "No requests yet.")


def rehearsal_reports(details: StackDetails) -> Region:
    tried = [each for each in details.history.rehearsals if each.rehearsal.stage or each.rehearsal.is_scheduled]
    reports = {each.id: _report(each) for each in tried}
    return Region("rehearsals", reports)


def _row(request: StackRequest, details: StackDetails) -> Row:
    action = None
    if any(each.number == request.release for each in details.history.releases):
        action = tag("a", f"Release #{request.release}", href=release_path(details.name, request.release))
    elif request.stage == StackRequest.STAGE_WAITING and details.rights.may_change(details.name):
        action = form("approve", details.name, "Approve…", number=request.number)
    colour = WAIT if request.stage in OPEN_STAGES else BAD if request.stage in FAILED else DONE
    cells = (
        (tag("strong", str(request.number)), " ", pill(colour, stage_of(request))),
        age(request.created_at, details.now),
        trigger_of(request),
        request.user,
        request.commit and tag("code", commit_of(request)),
        action,
    )
    is_news = request.stage in OPEN_STAGES or (
        request.stage in FAILED and not request.release
    )  # a release shows its own error
    return Row(cells, request.detail if is_news else "")


def _report(rehearsal: Release) -> Markup:
    title = "Proof of the backups" if rehearsal.rehearsal.is_scheduled else f"Rehearsal {rehearsal.number}"
    if rehearsal.request:
        title = f"Rehearsal of request {rehearsal.request}"
    outcome = "passed" if has_served(rehearsal) else outcome_of(rehearsal, ()) if has_outcome(rehearsal) else "running"
    lines = [*rehearsal.steps, *(f"Warning: {each}" for each in rehearsal.warnings), rehearsal.error]
    log = tag("div", tag("ol", (tag("li", line) for line in lines if line)), class_="log")
    return tag("details", tag("summary", f"{title}: {outcome}"), log, id=rehearsal.id, open=not has_outcome(rehearsal))
