"""The part of a stack's page about the repository and the images that it follows."""

from collections.abc import Iterator

from swarm.v1.sources_pb2 import Source, SourceDeployment

from orchestrator.console.health import BAD, GOOD, WAIT
from orchestrator.console.markup import Markup, breakable, prose, tag
from orchestrator.console.pages.parts import age, form, heading, pill
from orchestrator.wording.sources import has_problem, image_lines, newest_of, place_of, state_of


def source_parts(source: Source, now: float, *, may_change: bool) -> Iterator[Markup]:
    newest, paused = newest_of(source), source.spec.paused
    is_served = state_of(source) in ("served", "image current")
    state = pill(BAD if has_problem(source) else GOOD if is_served else WAIT, state_of(source))
    change, label = ("resume-source", "Resume following…") if paused else ("pause-source", "Pause following…")
    title = tag("h2", "Git" if source.spec.url else "Images")
    yield heading(title, form(change, source.spec.name, label) if may_change else None)
    yield tag("p", state, " ", breakable(place_of(source)))
    if newest.id:
        yield tag("p", tag("code", newest.commit[:7]), " ", newest.subject, " · ", age(newest.started_at, now))
    if error := source.status.error or ("" if newest.waiting_request else newest.error):
        yield tag("p", prose(error), class_="warning")
    yield from (tag("p", breakable(line)) for line in image_lines(source))


def source_log(source: Source) -> Markup | None:
    """The log of a source's last deployment, which the user can unfold.

    It needs a region of its own, or it would close whenever the commit's age changes."""
    if not source.status.log:
        return None
    lines = tag("ol", (tag("li", line) for line in source.status.log.splitlines()))
    matters = newest_of(source).state in (
        SourceDeployment.BUILDING,
        SourceDeployment.FAILED,
        SourceDeployment.ROLLED_BACK,
    )
    return tag("details", tag("summary", "Log of the last deployment"), tag("div", lines, class_="log"), open=matters)
