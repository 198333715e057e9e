"""The page of a dashboard: first what is wrong and why, then the figures, the charts and the tables. Pure."""

import math
from collections.abc import Iterator, Sequence
from itertools import groupby

from swarm.basics.names import and_more
from swarm.v1.dashboards_pb2 import Dashboard
from swarm.v1.overview_pb2 import Finding

from orchestrator.console.chart import DAY, Timeline, chart, unit_of
from orchestrator.console.dashboards import exported
from orchestrator.console.dashboards.reading import DashboardChoice, seconds_in
from orchestrator.console.health import BAD, WAIT
from orchestrator.console.markup import Content, Markup, Page, Region, breakable, moment, prose, tag
from orchestrator.console.pages.overview import first_findings
from orchestrator.console.pages.parts import Row, block, heading, link_button, pill, table
from orchestrator.console.paths import dashboard_path, log_path, node_path, service_path, stack_path
from orchestrator.console.rights import Rights

FILES = ("dashboards.css",)
SPANS = ("15m", "1h", "6h", "24h", "7d", "30d")
USUAL_RETENTION = 15 * DAY
NAMED_UPDATES = 4
_TONES = {"critical": BAD, "warning": WAIT}
_PAGES = {"service": service_path, "stack": stack_path, "node": node_path}


def dashboard_page(
    choice: DashboardChoice, found: Dashboard, findings: Sequence[Finding] | None, rights: Rights
) -> Page:
    """The page of a dashboard. `findings` are None if they are unknown."""
    whole = "Swarm" if rights.sees_all else "Your services"
    title = whole if choice.type == "swarm" else f"{choice.type.capitalize()} {found.name}"
    parts = (
        block("title", _title(title, whole, choice, found)),
        block("problems", _problems(choice, found, findings, rights)),
        block("notices", (tag("p", prose(text), class_="warning") for text in found.notices)),
        block("figures", tag("ul", map(_tile, found.figures), class_="tiles") if found.figures else None),
        block("troubles", _alerts(choice, found, findings or (), rights), _failures(found)),
        Region("charts", dict(_charts(choice, found, findings or ()))),
        block("tables", (_table(each, choice) for each in found.tables)),
    )
    return Page(f"Dashboards – {title}", parts, FILES)


def _title(title: str, whole: str, choice: DashboardChoice, found: Dashboard) -> Markup:
    stacks = [tag("a", f"Stack {name}", href=dashboard_path("stack", name, choice.span)) for name in found.stacks]
    above = None if choice.type == "swarm" else tag("a", whole, href=dashboard_path("swarm", "", choice.span))
    tables = [tag("a", each.title, href=f"#table-{each.type}") for each in found.tables]
    spans = (
        tag("a", span, href=choice._replace(span=span).path(), aria_current=span == choice.span and "true")
        for span in _spans(found.kept_seconds or USUAL_RETENTION)
    )
    return heading(
        (tag("nav", above, tables, stacks, class_="related", aria_label="Other dashboards"), tag("h1", title)),
        link_button("Details", _PAGES[choice.type](found.name)) if choice.type in _PAGES else None,
        link_button("Logs", log_path(found.name, archived=True)) if choice.type == "service" else None,
        tag("nav", spans, class_="choice", aria_label="Time range"),
    )


def _spans(kept: int) -> list[str]:
    """The time ranges that the page offers. The last one covers everything that Prometheus keeps."""
    longest = f"{math.ceil(kept / DAY)}d" if kept > DAY else f"{math.ceil(kept / 3600)}h"
    return [*(span for span in SPANS if seconds_in(span) < seconds_in(longest)), longest]


def _problems(choice: DashboardChoice, found: Dashboard, findings: Sequence[Finding] | None, rights: Rights) -> Content:
    """The problems of the dashboard's subject, as `status` reports them.

    They appear a minute before their alerts, and also without Prometheus."""
    if findings is None:
        return tag("p", "The leader does not report the swarm's health.", class_="warning")
    subjects = {(choice.type, found.name), *(("service", name) for name in found.services)}
    if choice.type == "node":
        subjects.add(("manager", found.name))
    own = [
        each for each in findings if not each.note and (choice.type == "swarm" or (each.type, each.name) in subjects)
    ]
    return first_findings(own, rights)


def _text(figure: Dashboard.Figure) -> str:
    unit = unit_of(figure.unit)
    return unit.estimate(figure.value, figure.bucket_width) if figure.is_estimate else unit.text(figure.value)


def _tile(figure: Dashboard.Figure) -> Markup:
    tone = _TONES.get(figure.severity)
    sign = tone and tag("span", "!", class_=f"sign {tone}", role="img", aria_label=figure.severity)
    return tag("li", tag("span", figure.title, class_="note"), tag("b", _text(figure), sign), class_=tone)


def _sentence(alert: Dashboard.Alert, findings: Sequence[Finding]) -> str:
    """What an alert says. One about a problem has the words of `status`, because its own summary is only a code."""
    if not alert.finding:
        return alert.summary
    key = (alert.type, alert.name, alert.finding)
    problem = next((each.problem for each in findings if (each.type, each.name, each.kind) == key), "")
    subject = f"{alert.type.capitalize()} {alert.name}" if alert.name else ""
    if not problem:
        return f"{subject or 'The swarm'} had a problem when Prometheus last looked"
    return f"{subject} {problem}".lstrip()


def _alerts(choice: DashboardChoice, found: Dashboard, findings: Sequence[Finding], rights: Rights) -> Markup | None:
    def about(alert: Dashboard.Alert) -> Content:
        sentence = _sentence(alert, findings)
        if alert.type == "service" or (alert.type == "node" and rights.may_open("node")):
            return tag("a", sentence or alert.name, href=dashboard_path(alert.type, alert.name, choice.span))
        return prose(sentence)

    rows = [
        tag(
            "li",
            tag("p", pill(_TONES.get(each.severity, WAIT), each.severity or "firing"), " ", tag("strong", each.alert), " ",
                tag("span", "since ", moment(each.since.seconds, "date"), class_="note")),
            tag("p", about(each)),
        )
        for each in found.alerts
    ]  # fmt: skip
    return tag("section", tag("h2", "Firing alerts"), tag("ul", rows, class_="updates"), id="alerts") if rows else None


def _failures(found: Dashboard) -> Markup | None:
    rows = [
        tag(
            "li",
            tag("p", tag("strong", each.task_name), " ",
                tag("span", each.node_name and f"on {each.node_name}, ", moment(each.at.seconds, "date"), class_="note"), " ",
                tag("a", "logs", href=log_path(each.task_id, archived=True), aria_label=f"logs of {each.task_name}")),
            tag("p", each.error, class_="reason"),
        )
        for each in found.failures
    ]  # fmt: skip
    return (
        tag("section", tag("h2", "Last failures"), tag("ul", rows, class_="updates"), id="failures") if rows else None
    )


def _charts(choice: DashboardChoice, found: Dashboard, findings: Sequence[Finding]) -> Iterator[tuple[str, Markup]]:
    """The sections and charts of a dashboard, by the ids of their elements."""
    has_own = found.HasField("exported")
    if not found.charts and not has_own:
        if not found.notices:
            yield (
                "no-data",
                tag("p", "No data yet. Prometheus adds a point every 15 seconds.", id="no-data", class_="note"),
            )
        return
    timeline = Timeline(range(found.start, found.end + 1, found.step), [each.at for each in found.updates])
    if has_own:
        yield exported.ID, _section(exported.ID, exported.TITLE, _updates(found))
        unscraped = next((each for each in findings if (each.kind, each.name) == ("not-scraped", found.name)), None)
        yield from exported.exported_parts(choice, found.exported, timeline, unscraped)
    for number, (section, charts) in enumerate(groupby(found.charts, key=lambda each: each.section)):
        id_ = f"section-{number}"
        yield id_, _section(id_, section, None if number or has_own else _updates(found))
        for place, each in enumerate(charts):
            id_ = f"chart-{number}-{place}"
            yield id_, chart(id_, each, timeline)


def _section(id_: str, title: str, note: Markup | None) -> Markup:
    return tag("div", tag("h2", title), note, id=id_, class_="section")


def _updates(found: Dashboard) -> Markup | None:
    style = "day" if found.end - found.start >= DAY else "minute"
    named = [
        (", " if place else "", each.service, " ", moment(each.at, style)) for place, each in enumerate(found.updates)
    ]
    more = and_more([each.service for each in found.updates], NAMED_UPDATES)
    return tag("p", "Dashed lines are releases: ", named[:NAMED_UPDATES], more, class_="note") if named else None


def _table(found: Dashboard.Table, choice: DashboardChoice) -> Content:
    def cell(figure: Dashboard.Figure) -> Content:
        return pill(_TONES[figure.severity], _text(figure)) if figure.severity in _TONES else _text(figure)

    rows = {
        row.name: Row(
            (
                tag("a", breakable(row.name), href=dashboard_path(found.type, row.name, choice.span)),
                *map(cell, row.cells),
            )
        )
        for row in found.rows
    }
    columns = (found.type.capitalize(), *(each.title for each in found.rows[0].cells))
    more = tag("p", f"Only the first {len(rows)} are shown.", class_="note") if found.has_more else None
    return tag("h2", found.title), table(f"table-{found.type}", columns, rows, "").html(), more
