"""The page of one stack: its services, its requests, and its releases with their rollback."""

from collections.abc import Sequence

from swarm.basics.names import some_of
from swarm.v1.stacks_pb2 import RELEASE_STATE_SUPERSEDED, Release
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.console.health import BAD, DONE, GOOD, WAIT, Health
from orchestrator.console.markup import Markup, Page, Region, breakable, prose, tag
from orchestrator.console.pages.overview import service_row
from orchestrator.console.pages.parts import READ_ONLY, Row, above, age, block, form, heading, link_button, pill, table
from orchestrator.console.pages.requests import rehearsal_reports, request_table
from orchestrator.console.pages.source import source_log, source_parts
from orchestrator.console.paths import dashboard_path, release_path, stack_log_path, team_path
from orchestrator.console.reading import StackDetails
from orchestrator.stacks.states import has_failed, has_outcome, has_served
from orchestrator.wording.releases import CURRENT, changes_of, commit_of, images_of, outcome_of

COLUMNS = ("Release", "Created", "User", "Commit", "New images", "Changes", "")
_NO_RELEASES = "No releases yet. `swarmctl stack deploy` records them."


def stack_page(details: StackDetails, traffic: Traffic | None) -> Page:
    health = Health(details.findings, has_leader=details.has_leader)
    services = {
        f"s-{each.service.id}": service_row(each, health, details.curves, None, traffic)
        for each in health.unhealthy_first(details.services)
    }
    releases = {str(release.number): _row(release, details) for release in details.history.releases}
    warnings: list[str] = []
    if details.history.releases:
        last = details.history.releases[0]
        warnings += (f"Release #{last.number} warned: {text}" for text in last.warnings)
    if drift := list(details.history.drift):
        outlook = (
            ". The next deployment from Git restores the settings in its files"
            if details.history.source.spec.url
            else ""
        )
        warnings.append(f"Changed since the last release: {some_of(drift)}{outlook}")
    team = (f"Team {details.team}", team_path(details.team)) if details.team else None
    title = (above(("Stacks", "stacks"), team), tag("h1", details.name))
    may_change, source = details.rights.may_change(details.name), details.history.source
    remove = form("remove-stack", details.name, "Remove…") if may_change else READ_ONLY
    return Page(
        details.name,
        (
            heading(
                title,
                link_button("Dashboard", dashboard_path("stack", details.name)) if details.services else None,
                link_button("Logs", stack_log_path(details.name)),
                remove,
            ),
            Region("services", services, "ul", {"class": "services"}),
            block("source", source_parts(source, details.now, may_change=may_change) if source.id else ()),
            block("source-log", source_log(source)),
            tag("h2", "Requests for releases"),
            request_table(details),
            rehearsal_reports(details),
            tag("h2", "Releases"),
            block("warnings", (tag("p", prose(text), class_="warning") for text in warnings)),
            table("releases", COLUMNS, releases, _NO_RELEASES),
        ),
    )


def outcome_pill(release: Release, releases: Sequence[Release]) -> Markup:
    outcome = outcome_of(release, releases)
    failed = has_failed(release) and release.state != RELEASE_STATE_SUPERSEDED
    return pill(GOOD if outcome == CURRENT else BAD if failed else DONE if has_outcome(release) else WAIT, outcome)


def _row(release: Release, details: StackDetails) -> Row:
    history, path = details.history, release_path(details.name, release.number)
    differs = outcome_of(release, history.releases) != CURRENT or bool(history.drift)
    can_return = has_served(release) and differs and details.rights.may_change(details.name)
    cells = (
        (tag("a", tag("strong", f"#{release.number}"), href=path), " ", outcome_pill(release, history.releases)),
        age(release.meta.created_at, details.now),
        release.actor.user,
        release.commit and tag("code", commit_of(release)),
        breakable(images_of(release, history.releases)),
        changes_of(release) and tag("a", changes_of(release), href=path),
        form("release", details.name, f"Roll back to #{release.number}…", number=release.number)
        if can_return
        else None,
    )
    return Row(cells, "" if release.state == RELEASE_STATE_SUPERSEDED else release.error)
