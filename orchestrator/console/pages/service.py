"""The page of one service: its health, its updates, and its tasks with the reasons of their failures. Pure."""

from collections.abc import Iterable, Iterator

from swarm.basics.names import STACK_LABEL
from swarm.specs.images.references import split_reference
from swarm.specs.networking import ports
from swarm.specs.scheduling.modes import MAX_REPLICAS, replicas_of
from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2 import UsageHistory
from swarm.v1.traffic_pb2 import Responses, Traffic

from orchestrator.console import curve
from orchestrator.console.health import BAD, UNKNOWN, Health, badge_of
from orchestrator.console.markup import Markup, Page, Region, breakable, join, prose, tag
from orchestrator.console.pages.charts import service_charts
from orchestrator.console.pages.differences import difference_list
from orchestrator.console.pages.overview import counted, short_name, sign_of, since_and_logs
from orchestrator.console.pages.parts import (
    READ_ONLY,
    Row,
    above,
    age,
    block,
    form,
    heading,
    link_button,
    service_links,
    table,
)
from orchestrator.console.paths import event_path, log_path, settings_path, stack_path, team_path, terminal_path
from orchestrator.console.reading import NamedTask, ServiceDetails, without_past_runs
from orchestrator.console.traffic import route_rows, routes_line, traffic_of
from orchestrator.wording import words
from orchestrator.wording.objects import problem_of, wait_of
from orchestrator.wording.routes import response_figures
from orchestrator.wording.spec_diff import differences, replaced_by, task_spec

MAX_ENDED = 20  # exited tasks that are listed, the newest first
MAX_UPDATES = 10
COMPARED = ("Last minute", "Image", "Requests", "5xx", "p50", "p95")


def service_page(
    details: ServiceDetails, traffic: Traffic | None = None, history: UsageHistory | None = None, span: str = ""
) -> Page:
    service = details.summary.service
    wanted = [each for each in details.tasks if each.task.desired_state <= types.TASK_STATE_RUNNING]
    current = without_past_runs(wanted)
    shown = {each.task.id for each in current}
    ended = [each for each in details.tasks if each.task.id not in shown]
    ended.sort(key=lambda each: each.task.status.at.ToNanoseconds(), reverse=True)
    parts = (
        block("title", title(details)),
        Region("state", {"now": state(details, traffic)}),
        block("canary", canary_card(details, traffic)),
        Region("actions", actions(details), attributes={"class": "actions"}),
        *service_charts(details, history, span),
        tag("h2", "Tasks"),
        Region("tasks", _rows(current, details, "The service has no tasks."), "ul", {"class": "tasks"}),
        tag("h2", "Exited tasks"),
        Region("ended", _rows(ended[:MAX_ENDED], details, "None."), "ul", {"class": "tasks"}),
        tag("h2", "Connections"),
        Region(
            "connections", dict((*route_rows(service, traffic), *_connections(details))), "ul", {"class": "updates"}
        ),
        tag("h2", "Revisions"),
        Region("updates", dict(_updates(details)), "ol", {"class": "updates"}),
    )
    return Page(service.spec.name, parts)


def state(details: ServiceDetails, traffic: Traffic | None) -> Markup:
    """The health, now and in the last hours."""
    summary, health = details.summary, Health(details.findings, has_leader=details.has_leader)
    seen, found = health.badge(summary), health.problem(summary)
    used, count = details.usage.of(details.tasks), counted(summary, has_leader=details.has_leader)
    span = curve.span_of([details.health], details.now)
    update, problem = summary.service.update_status, found.problem if found else ""
    return tag(
        "div",
        tag(
            "p",
            tag("span", seen.sign, class_=f"sign {seen.kind}", aria_hidden="true"),
            tag("strong", seen.word.capitalize()),
            f" · {count} tasks" if "/" in count else f" · {count}",
        ),
        routes_line(summary.service, traffic),
        tag("p", f"Uses {used} of memory", class_="note") if used else None,
        tag("p", f"It {problem}", class_="problem") if problem else None,
        tag("p", since_and_logs(found), class_="note") if found else None,
        tag("p", prose(found.advice), class_="note") if found and found.advice else None,
        tag("p", f"Last change: {update.message}", class_="note") if update.message not in problem else None,
        curve.draw(details.health, details.now, span),
        curve.axis(span),
        id="now",
        class_="card",
    )


def title(details: ServiceDetails) -> Markup:
    spec = details.summary.service.spec
    stack = spec.labels.get(STACK_LABEL)
    owners = above(
        (f"Team {details.team}", team_path(details.team)) if details.team else None,
        (f"Stack {stack}", stack_path(stack)) if stack else None,
    )
    task = next((task for task, _ in details.tasks if _has_terminal(task, details)), None)
    return heading(
        (owners, tag("h1", spec.name)),
        link_button("Settings", settings_path(spec.name)),
        link_button("Logs", log_path(spec.name)),
        link_button("Events", event_path(spec.name)),
        None if task is None else link_button("Terminal", terminal_path(task.id)),
    )


def _has_terminal(task: types.Task, details: ServiceDetails) -> bool:
    runs = task.status.state == task.desired_state == types.TASK_STATE_RUNNING
    return runs and details.rights.may_change(task.service_name)


def actions(details: ServiceDetails) -> dict[str, Markup]:
    """What can be changed now, by the ids of the elements. Each button leads to a confirmation first."""
    service = details.summary.service
    name, image = service.spec.name, service.spec.task.container.image
    if not details.rights.may_change(name):
        return {"read-only": READ_ONLY}
    if service.removing:
        return {}
    forms = {}
    if (replicas := replicas_of(service.spec)) is not None:
        number = tag("input", type="number", name="replicas", value=replicas, min=0, max=MAX_REPLICAS, required=True)
        forms["scale"] = form("scale", name, "Scale…", tag("label", "Replicas ", number))
    if not service.HasField("canary"):
        text = tag("input", name="image", value=image, required=True, size=32, spellcheck="false")
        forms["image"] = form("image", name, "Update…", tag("label", "Image ", text))
        forms["restart"] = form("restart", name, "Restart…")
        if details.can_roll_back:
            forms["rollback"] = form("rollback", name, "Roll back…")
    forms["run"] = form("start", name, "Start…") if service.stopped else form("stop", name, "Stop…")
    forms["remove"] = form("remove", service.id, "Remove…")
    return {id_: tag("div", each, id=id_) for id_, each in forms.items()}


def canary_card(details: ServiceDetails, traffic: Traffic | None) -> Markup | None:
    """The canary beside the current revision, and the decision about it."""
    service = details.summary.service
    if not service.HasField("canary"):
        return None
    name, canary = service.spec.name, service.canary
    share = f" · {canary.percent} % of the requests" if canary.HasField("percent") else ""
    counted = traffic_of(service.id, traffic).revisions
    sides = (
        ("Current", service.spec.task.container.image, service.revision_id),
        ("Canary", canary.image, canary.revision_id),
    )
    rows = {
        side: Row((tag("strong", side), words.short_image(image), *response_figures(counted.get(id_) or Responses())))
        for side, image, id_ in sides
    }
    forms = (
        form("promote", name, "Promote…"),
        form("end-canary", name, "End canary…"),
    )
    facts = f"{words.short_image(canary.image)} · {details.summary.canary_running}/{canary.tasks} tasks{share}"
    return tag(
        "section",
        heading(
            (tag("h2", f"Canary of revision {canary.revision}"), tag("p", facts, class_="note")),
            forms if details.rights.may_change(name) else None,
        ),
        tag("p", f"Paused: {canary.failure}", class_="problem") if canary.failure else None,
        table("compared", COMPARED, rows, "").html() if service.spec.routes else None,
        class_="card canary",
    )


def _rows(tasks: Iterable[NamedTask], details: ServiceDetails, nothing: str) -> dict[str, Markup]:
    rows = {f"t-{each.task.id}": task_row(each, details) for each in tasks}
    return rows or {f"none-{len(nothing)}": tag("li", nothing, class_="note", id=f"none-{len(nothing)}")}


def task_row(each: NamedTask, details: ServiceDetails) -> Markup:
    """A task, with the reason if something is wrong with it."""
    task, names = each
    used = details.usage.of([each])
    seen = badge_of(task, names.node_problem, has_leader=details.has_leader)
    problem = problem_of(task) or names.node_problem or wait_of(task, names)
    terminal = tag("a", "terminal", href=terminal_path(task.id), aria_label=f"terminal of {names.task}")
    since = f", {age(task.status.at, details.now)}" if task.status.HasField("at") and seen != UNKNOWN else ""
    return tag(
        "li",
        tag("span", sign_of(seen), class_=seen.kind),
        tag("strong", breakable(short_name(each))),
        tag("span", f"{seen.word}{since}", class_="state"),
        tag("span", f"on {names.node}" if names.node else "no node yet", class_="note"),
        tag("span", str(used), class_="note") if used else None,
        tag("a", "logs", href=log_path(task.id), aria_label=f"logs of {names.task}"),
        terminal if _has_terminal(task, details) else None,
        tag("p", problem, class_="problem" if seen.kind == BAD else "note") if problem else None,
        id=f"t-{task.id}",
        tabindex="-1",
    )


def _connections(details: ServiceDetails) -> Iterator[tuple[str, Markup]]:
    """Who can reach the service."""
    published = ports.describe(details.summary.service.published_ports)
    if published:
        yield "published", tag("li", tag("strong", "Published"), f" {published}", id="published")
    for network, services in sorted(details.neighbours.items()):
        shown = service_links(services) if services else "no other service"
        yield f"w-{network}", tag("li", tag("strong", f"Network {network}"), " with ", shown, id=f"w-{network}")


def _updates(details: ServiceDetails) -> Iterator[tuple[str, Markup]]:
    for revision in details.revisions[:MAX_UPDATES]:
        older = replaced_by(revision, details.revisions)
        base = f" · compared with revision {older.number}" if older and older.number != revision.number - 1 else ""
        current = revision.id == details.summary.service.revision_id
        created = age(revision.meta.created_at, details.now)
        yield (
            f"r-{revision.id}",
            tag(
                "li",
                tag("strong", f"Revision {revision.number}"),
                join(" ", split_reference(revision.spec.task.container.image).without_digest),
                tag("span", f" {created}{' · current' if current else ''}{base}", class_="note"),
                older and difference_list(differences(task_spec(older), task_spec(revision), details.network_names)),
                id=f"r-{revision.id}",
            ),
        )
