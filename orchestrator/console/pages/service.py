"""The page of one service: its health, its updates, and its tasks with the reasons of their failures. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.clock import seconds_of
from swarm.names import and_more
from swarm.specs import ports
from swarm.specs.modes import MAX_REPLICAS, replicas_of
from swarm.v1 import types_pb2 as types
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.console import curve
from orchestrator.console.health import DONE, GOOD, badge_of, service_badge, service_problem
from orchestrator.console.markup import Markup, Page, Region, breakable, join, tag, titled
from orchestrator.console.pages.overview import counted, short_name, sign_of
from orchestrator.console.paths import event_path, log_path, service_path
from orchestrator.console.reading import NamedTask, ServiceDetails, without_past_runs
from orchestrator.console.traffic import route_rows, routes_line
from orchestrator.wording import words
from orchestrator.wording.objects import problem_of

MAX_ENDED = 20  # exited tasks that are listed, the newest first
MAX_UPDATES = 10
MAX_NEIGHBOURS = 20

READ_ONLY = tag("p", "Read-only: this dashboard uses a viewer's certificate.", class_="note")


def service_page(details: ServiceDetails, traffic: Traffic | None = None) -> Page:
    service = details.summary.service
    wanted = [each for each in details.tasks if each.task.desired_state <= types.TASK_STATE_RUNNING]
    current = without_past_runs(wanted)
    shown = {each.task.id for each in current}
    ended = [each for each in details.tasks if each.task.id not in shown]
    ended.sort(key=lambda each: each.task.status.at.ToNanoseconds(), reverse=True)
    return titled(
        service.spec.name,
        Region("state", {"now": state(details, traffic)}),
        actions(service, may_change=details.may_change),
        tag("h2", "Tasks"),
        Region("tasks", _rows(current, details, "The service has no tasks."), "ul", {"class": "tasks"}),
        tag("h2", "Exited tasks"),
        Region("ended", _rows(ended[:MAX_ENDED], details, "None."), "ul", {"class": "tasks"}),
        tag("h2", "Connections"),
        Region(
            "connections", dict((*route_rows(service, traffic), *_connections(details))), "ul", {"class": "updates"}
        ),
        tag("h2", "Updates"),
        Region("updates", dict(_updates(details)), "ol", {"class": "updates"}),
    )


def state(details: ServiceDetails, traffic: Traffic | None) -> Markup:
    """The health, now and in the last hours."""
    summary = details.summary
    seen = service_badge(summary, traffic)
    used = details.usage.of(each.task.id for each in details.tasks)
    span = curve.span_of([details.health], details.now)
    update, problem = summary.service.update_status, service_problem(summary)
    return tag(
        "div",
        tag(
            "p",
            tag("span", seen.sign, class_=f"sign {seen.kind}", aria_hidden="true"),
            tag("strong", seen.word.capitalize()),
            f" · {counted(summary)} tasks" if "/" in counted(summary) else f" · {counted(summary)}",
        ),
        routes_line(summary.service, traffic),
        tag("p", f"Uses {used} of memory", class_="note") if used else None,
        tag("p", problem, class_="problem") if problem else None,
        tag("p", f"Last change: {update.message}", class_="note") if update.message not in ("", problem) else None,
        curve.draw(details.health, details.now, span),
        tag("p", tag("span", words.ago(span)), tag("span", "now"), class_="axis", aria_hidden="true"),
        id="now",
        class_="card",
    )


def actions(service: types.Service, *, may_change: bool) -> Markup:
    """What can be changed. Each button leads to a confirmation first."""
    name = service.spec.name
    replicas = replicas_of(service.spec)
    number = tag("input", type="number", name="replicas", value=replicas, min=0, max=MAX_REPLICAS, required=True)
    image = tag(
        "input", name="image", value=service.spec.task.container.image, required=True, size=32, spellcheck="false"
    )
    forms = (
        form("scale", name, "Scale…", tag("label", "Replicas ", number)) if replicas is not None else None,
        form("image", name, "Update…", tag("label", "Image ", image)),
        form("rollback", name, "Roll back…"),
    )
    return tag(
        "div",
        forms if may_change else READ_ONLY,
        tag("a", "Logs", class_="button", href=log_path(name)),
        tag("a", "All logs", class_="button", href=log_path(name, archived=True)),
        tag("a", "Events", class_="button", href=event_path(name)),
        class_="actions",
    )


def form(change: str, subject: str, button: str, *fields: Markup) -> Markup:
    """A form that asks before it changes something."""
    return tag(
        "form",
        tag("input", type="hidden", name="change", value=change),
        tag("input", type="hidden", name="of", value=subject),
        *fields,
        tag("button", button),
        action="change",
    )


def _rows(tasks: Iterable[NamedTask], details: ServiceDetails, nothing: str) -> dict[str, Markup]:
    rows = {f"t-{each.task.id}": task_row(each, details) for each in tasks}
    return rows or {f"none-{len(nothing)}": tag("li", nothing, class_="note", id=f"none-{len(nothing)}")}


def task_row(each: NamedTask, details: ServiceDetails) -> Markup:
    """A task, with the reason if something is wrong with it."""
    task, names = each
    used = details.usage.of([task.id])
    seen = badge_of(task, names.node_problem)
    problem = problem_of(task) or names.node_problem or names.held_up
    since = f", {words.ago(_rounded(details.now - seconds_of(task.status.at)))}" if task.status.HasField("at") else ""
    return tag(
        "li",
        tag("span", sign_of(seen), class_=seen.kind),
        tag("strong", breakable(short_name(each))),
        tag("span", f"{seen.word}{since}", class_="state"),
        tag("span", f"on {names.node}" if names.node else "no node yet", class_="note"),
        tag("span", str(used), class_="note") if used else None,
        tag("a", "logs", href=log_path(task.id), aria_label=f"logs of {names.task}"),
        tag("p", problem, class_="note" if seen.kind in (DONE, GOOD) else "problem") if problem else None,
        id=f"t-{task.id}",
        tabindex="-1",
    )


def _connections(details: ServiceDetails) -> Iterator[tuple[str, Markup]]:
    """Who can reach the service."""
    published = ports.describe(details.summary.service.published_ports)
    if published:
        yield "published", tag("li", tag("strong", "Published"), f" {published}", id="published")
    for network, services in sorted(details.neighbours.items()):
        links = [tag("a", name, href=service_path(name)) for name in services[:MAX_NEIGHBOURS]]
        more = and_more(services, MAX_NEIGHBOURS)
        shown = [part for link in links for part in (", ", link)][1:] or ["no other service"]
        yield f"w-{network}", tag("li", tag("strong", f"Network {network}"), " with ", *shown, more, id=f"w-{network}")


def _rounded(seconds: float) -> float:
    """So that a page does not change each second because of its ages."""
    return seconds if seconds >= 60 else seconds // 10 * 10


def _updates(details: ServiceDetails) -> Iterator[tuple[str, Markup]]:
    for revision in details.revisions[:MAX_UPDATES]:
        current = revision.id == details.summary.service.revision_id
        age = words.ago(_rounded(details.now - seconds_of(revision.meta.created_at)))
        yield (
            f"r-{revision.id}",
            tag(
                "li",
                tag("strong", f"Revision {revision.number}"),
                join(" ", revision.spec.task.container.image.partition("@")[0]),
                tag("span", f" {age}{' · current' if current else ''}", class_="note"),
                id=f"r-{revision.id}",
            ),
        )
