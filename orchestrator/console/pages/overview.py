"""The first page: the swarm at a glance. Nodes are columns, and their tasks are cells. Pure."""

from collections.abc import Callable, Iterator, Sequence

from swarm.basics.names import STACK_LABEL
from swarm.rules.traffic import count, errors, latency_text, percentile, total
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.client.teams import owner_of
from orchestrator.console.chart import PERCENT, RATE
from orchestrator.console.curve import Curves, axis
from orchestrator.console.health import BAD, DONE, GOOD, UNKNOWN, UPDATES, WAIT, Badge, Health, badge_of
from orchestrator.console.markup import Content, Markup, Page, Region, breakable, join, moment, prose, tag, titled
from orchestrator.console.pages.parts import block, heading, pill
from orchestrator.console.paths import FRONT, log_path, node_path, service_path, stack_log_path, stack_path, team_path
from orchestrator.console.reading import Cluster, NamedTask
from orchestrator.console.rights import ADMIN, Rights
from orchestrator.console.traffic import routes_line
from orchestrator.console.usage import TaskUsage, meters
from orchestrator.wording import words
from orchestrator.wording.encryption import coverage
from orchestrator.wording.findings import FindingGroup, count_problems, group_by_cause
from orchestrator.wording.health import expected_of
from orchestrator.wording.objects import name_of, problem_of

MAX_LABELLED = 16  # nodes with at most this many tasks show their names; the others only their signs
MAX_FINDINGS = 6
type Links = dict[str, Callable[[str], str]]  # by the type of a finding: the path for its name
_PAGES: Links = {"service": service_path, "stack": stack_path, "source": stack_path, "team": team_path}
_NODE_PAGES: Links = {"node": node_path, "manager": node_path}
_LOGS: Links = {"service": log_path, "stack": stack_log_path}


def overview(cluster: Cluster, wanted: str = "", traffic: Traffic | None = None) -> Page:
    """The front page. It shows only services whose names contain each word of `wanted`."""
    used, health = usage_of_services(cluster), Health(cluster.findings, has_leader=bool(cluster.info.leader_id))
    shown = health.unhealthy_first(
        each
        for each in cluster.services
        if all(word in each.service.spec.name.lower() for word in wanted.lower().split())
    )
    rows = {
        f"s-{each.service.id}": service_row(
            each,
            health,
            cluster.curves,
            used.get(each.service.id),
            traffic,
            team=owner_of(cluster.teams, each.service.spec.name),
        )
        for each in shown
    }
    if not rows:
        text = (
            f'No service has "{wanted.strip()}" in its name.'
            if wanted.strip()
            else "No services yet. `swarmctl stack deploy` creates them."
        )
        rows["s-none"] = tag("li", prose(text), id="s-none", class_="empty")
    return Page(
        "Overview",
        (
            Region(
                "verdict",
                {"verdict-text": _title(verdict(cluster), id="verdict-text")},
                attributes={"aria-live": "polite", "class": "if-live"},
            ),
            _title(Badge(WAIT, "?", "The current health is unknown"), class_="if-stale"),
            Region("headline", {"summary": headline(cluster)}),
            block("figures", tag("ul", tiles(cluster, traffic), class_="tiles")),
            *(node_section(cluster) if cluster.rights.sees_all else ()),
            heading(tag("h2", "Services", id="services-title"), search(wanted)),
            Region("span", {"span-text": span_text(cluster.curves.span)}),
            Region("services", rows, "ul", {"class": "services"}),
        ),
    )


def _title(badge: Badge, **attributes: str) -> Markup:
    return tag("h1", tag("span", badge.sign, class_=f"sign {badge.kind}", aria_hidden="true"), badge.word, **attributes)


def verdict(cluster: Cluster) -> Badge:
    """The most important message. Screen readers say it when it changes."""
    if not cluster.info.leader_id:
        return Badge(BAD, "!", "The managers have no leader: nothing can change until most of them run")
    if cluster.findings is None:
        return Badge(WAIT, "?", "The leader does not report the swarm's health")
    if problems := count_problems(cluster.findings):
        return Badge(BAD, "!", words.plural(problems, "problem"))
    return Badge(GOOD, "✓", "The swarm is healthy" if cluster.rights.sees_all else "Your services are healthy")


def headline(cluster: Cluster) -> Markup:
    """The most urgent findings, and the forecast."""
    return tag(
        "div",
        first_findings(cluster.findings or (), cluster.rights),
        tag("p", f"Forecast: {cluster.forecast}.") if cluster.forecast else None,
        id="summary",
    )


def tiles(cluster: Cluster, traffic: Traffic | None) -> Iterator[Markup]:
    if cluster.rights.sees_all:
        ready = sum(node.status.state == types.NODE_STATE_READY for node in cluster.nodes)
        known = tag("span", str(ready), class_="if-live"), tag("span", "?", class_="if-stale")
        value = (known if cluster.info.leader_id else "?", f" of {len(cluster.nodes)}")  # only a leader notices losses
        yield _tile("Nodes ready", value, coverage(cluster.info.encryption) or "not encrypted")
    yield _tile(
        tag("a", "Services", href="#services-title"),
        str(len(cluster.services)),
        words.plural(len(cluster.tasks), "task"),
    )
    if traffic is None or not traffic.seconds:
        return
    responses = total(each for service in traffic.services.values() for each in service.routes.values())
    requests, latency = count(responses), percentile(responses, 0.95)
    failed = f"{PERCENT.text(errors(responses) / requests)} errors" if requests else "in the last minute"
    yield _tile("Requests", RATE.text(requests / traffic.seconds), failed)
    yield _tile("Latency", "–" if latency is None else latency_text(latency), "95th percentile")


def _tile(name: Content, value: Content, detail: str) -> Markup:
    return tag("li", tag("span", name, class_="note"), tag("b", value), tag("span", detail, class_="note"))


def findings_page(findings: Sequence[Finding] | None, rights: Rights = ADMIN) -> Page:
    nothing = "The leader does not respond." if findings is None else "No problems."
    rows = [_group_row(each, rights) for each in group_by_cause(findings or ())]
    listed = tag("ul", *rows, id="all", class_="findings") if rows else tag("p", nothing, id="all")
    return titled("Findings", Region("findings", {"all": listed}))


def first_findings(findings: Sequence[Finding], rights: Rights) -> Content:
    """The most urgent findings with their first effects, and a link to the page with all if some are left out."""
    groups = group_by_cause(findings)
    shown = [FindingGroup(cause, effects[:MAX_FINDINGS]) for cause, effects in groups[:MAX_FINDINGS]]
    return (
        tag("ul", (_group_row(each, rights) for each in shown), class_="findings") if shown else None,
        tag("p", tag("a", f"Show all {len(findings)}", href="findings")) if shown != groups else None,
    )


def _group_row(group: FindingGroup, rights: Rights) -> Markup:
    effects = (tag("li", _statement(each, rights), _advice(each) if each.advice else None) for each in group.effects)
    return tag(
        "li",
        _statement(group.cause, rights),
        tag("p", since_and_logs(group.cause), class_="note"),
        _advice(group.cause),
        tag("ul", effects, class_="caused", aria_label="Effects") if group.effects else None,
        class_="wait" if group.cause.note else "bad",
    )


def _advice(finding: Finding) -> Markup:
    return tag("p", prose(finding.advice), class_="note")


def _statement(finding: Finding, rights: Rights) -> Markup:
    paths = _PAGES | (_NODE_PAGES if rights.may_open("node") else {})
    name: Markup | str = finding.name
    if finding.name and finding.type in paths:
        name = tag("a", finding.name, href=paths[finding.type](finding.name))
    subject = (finding.type, " ", name, " ") if finding.name else ()
    return tag("p", *subject, finding.problem)


def since_and_logs(finding: Finding) -> Markup:
    since = ("since ", moment(finding.since.seconds, "date")) if finding.HasField("since") else None
    path = _LOGS.get(finding.type) if finding.name else None
    logs = tag("a", "logs", href=path(finding.name), aria_label=f"logs of {finding.name}") if path else None
    return join(since, " · " if since and logs else None, logs)


def legend(*, has_leader: bool) -> Markup:
    """What the signs mean."""
    live = ((GOOD, "✓", "healthy"), (WAIT, "…", "starting")) if has_leader else (UNKNOWN,)
    meanings = (*live, (BAD, "✕", "failing"), (DONE, "■", "completed"))
    return tag(
        "p",
        *(tag("span", tag("i", sign, class_=f"sign {kind}"), f" {word}") for kind, sign, word in meanings),
        class_="legend",
    )


def span_text(span: int) -> Markup:
    text = (
        f"Health in the last {words.about(span).removeprefix('about an ')}. Red: failing tasks. Dashed lines: updates."
    )
    return tag("p", text, id="span-text", class_="note")


def search(wanted: str) -> Markup:
    return tag(
        "form",
        tag("input", type="search", name="q", value=wanted, placeholder="Name", aria_label="Show only names with"),
        tag("button", "Filter"),
        role="search",
        action=f"{FRONT}#services-title",
    )


# ---------------------------------------------------------------------------------------------------------------- nodes


def node_section(cluster: Cluster) -> tuple[Markup, Region]:
    placed: dict[str, list[NamedTask]] = {}  # by node id, which is empty for tasks that have no node yet
    for each in sorted(cluster.tasks, key=lambda each: (each.task.service_name, each.task.slot)):
        placed.setdefault(each.task.node_id, []).append(each)
    nodes = sorted(cluster.nodes, key=lambda node: (node.role != types.NODE_ROLE_MANAGER, name_of(node), node.id))
    labelled = max(map(len, placed.values()), default=0) <= MAX_LABELLED
    columns = {f"n-{node.id}": node_column(node, cluster, placed.pop(node.id, []), labelled) for node in nodes}
    has_leader = bool(cluster.info.leader_id)
    waiting = [each for tasks in placed.values() for each in tasks]
    if waiting:
        columns["n-none"] = tag(
            "li",
            tag("h3", "No node yet"),
            tag("p", "These tasks wait", class_="note"),
            cells(waiting, labelled, has_leader=has_leader),
            id="n-none",
            class_="node",
        )
    return heading(tag("h2", "Nodes"), legend(has_leader=has_leader)), Region(
        "nodes", columns, "ul", {"class": "nodes"}
    )


def node_column(node: types.Node, cluster: Cluster, tasks: Sequence[NamedTask], labelled: bool) -> Markup:
    status, has_leader = cluster.manager_statuses.get(node.id, ""), bool(cluster.info.leader_id)
    return tag(
        "li",
        tag("h3", tag("a", breakable(name_of(node)), href=node_path(node.id))),
        tag("p", *node_words(node, status, has_leader=has_leader), class_="note"),
        meters(cluster.usage.of_host(node)),
        cells(tasks, labelled, has_leader=has_leader),
        id=f"n-{node.id}",
        class_="node down" if node.status.state == types.NODE_STATE_DOWN else "node",
    )


def node_words(node: types.Node, manager_status: str, *, has_leader: bool) -> list[Markup | str]:
    """The role and state of a node. Only a leader knows whether it is still ready."""
    role = {"Leader": "leader", "Reachable": "manager"}.get(
        manager_status, enum_word(types.NodeRole.DESCRIPTOR, node.role)
    )
    found: list[Markup | str] = [role or "worker"]
    if node.behind_nat:
        found.append(" · behind NAT")
    if node.status.state != types.NODE_STATE_READY:
        found += [" · ", tag("strong", enum_word(types.NodeState.DESCRIPTOR, node.status.state) or "unknown")]
    elif not has_leader:
        found += [" · ", tag("strong", "unreachable" if manager_status == "Unreachable" else "unknown")]
    if node.spec.availability in (types.AVAILABILITY_PAUSE, types.AVAILABILITY_DRAIN):
        drained = node.spec.availability == types.AVAILABILITY_DRAIN
        found += [" · ", tag("strong", "drained" if drained else "paused")]
    return found


def cells(tasks: Sequence[NamedTask], labelled: bool, *, has_leader: bool) -> Markup:
    if not tasks:
        return tag("p", "no tasks", class_="note")
    return tag(
        "ul",
        *(tag("li", cell(each, labelled, has_leader=has_leader)) for each in tasks),
        class_="cells named" if labelled else "cells",
    )


def cell(each: NamedTask, labelled: bool, *, has_leader: bool) -> Markup:
    """A task, as a link to the reason why it looks like this."""
    task, names = each
    seen = badge_of(task, names.node_problem, has_leader=has_leader)
    problem = words.shorten(problem_of(task) or names.node_problem, 200)
    title = f"{short_name(each)}: {seen.word}{f' – {problem}' if problem else ''}"
    return tag(
        "a",
        sign_of(seen),
        tag("span", breakable(short_name(each))) if labelled else None,
        id=f"c-{task.id}",
        class_=seen.kind,
        href=f"{service_path(task.service_name)}#t-{task.id}",
        title=title,
        aria_label=title,
    )


def short_name(each: NamedTask) -> str:
    """The name of a task beside that of its node. Tasks of global services have the node's id in their names."""
    task, names = each
    return names.task if task.slot else task.service_name


def sign_of(seen: Badge) -> Markup:
    return tag("i", seen.sign, class_="sign", aria_hidden="true")


# ------------------------------------------------------------------------------------------------------------- services


def usage_of_services(cluster: Cluster) -> dict[str, TaskUsage]:
    """What the tasks of each service use together, by its id."""
    tasks: dict[str, list[NamedTask]] = {}
    for each in cluster.tasks:
        tasks.setdefault(each.task.service_id, []).append(each)
    return {service: use for service, own in tasks.items() if (use := cluster.usage.of(own)) is not None}


def service_row(
    summary: control.ServiceSummary,
    health: Health,
    curves: Curves,
    use: TaskUsage | None,
    traffic: Traffic | None,
    *,
    team: str = "",
) -> Markup:
    service = summary.service
    seen = health.badge(summary)
    stack = service.spec.labels.get(STACK_LABEL, "")
    found = health.problem(summary)
    under_way = UPDATES.get(service.update_status.state, "canary" if service.canary.tasks else "")
    return tag(
        "li",
        tag(
            "a",
            tag("i", seen.sign, class_=f"sign {seen.kind}", aria_hidden="true"),
            tag("strong", breakable(service.spec.name)),
            href=service_path(service.spec.name),
            id=f"l-{service.id}",
        ),
        tag(
            "span",
            counted(summary, has_leader=health.has_leader),
            tag("span", f" {seen.word}", class_="hidden"),
            class_="count",
        ),
        tag("div", curves.of(service.id), axis(curves.span) if found else None, class_="history"),
        tag("span", breakable(words.short_image(service.spec.task.container.image)), class_="image"),
        tag("span", str(use or ""), class_="use"),
        tag(
            "span",
            team and tag("a", f"team {team}", href=team_path(team)),
            stack and tag("a", f"stack {stack}", href=stack_path(stack)),
            under_way and pill(WAIT, under_way),
            class_="note",
        ),
        routes_line(service, traffic),
        tag("p", words.shorten(found.problem, 200), " · ", since_and_logs(found), class_="problem") if found else None,
        id=f"s-{service.id}",
    )


def counted(summary: control.ServiceSummary, *, has_leader: bool) -> str:
    """Healthy and wanted tasks. Only a leader knows how many are healthy."""
    if is_job(summary.service.spec) or (summary.completed and summary.desired and not expected_of(summary)):
        return f"{summary.completed} completed"
    return f"{summary.healthy if has_leader else '?'}/{max(summary.desired, summary.expected)}"
