"""The page that follows and searches the output of a stack, a service or a task. `live` sends its lines."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from swarm.rules.log_lines import Line as LogLine
from swarm.text.escaping import visible_output
from swarm.v1 import control_pb2 as control

from orchestrator.client.objects import resumed_logs
from orchestrator.console.live import Line
from orchestrator.console.log_search import FIELDS, MAX_TAIL, RANGES, log_request, tail_of
from orchestrator.console.markup import Markup, Page, moment, tag
from orchestrator.console.pages.parts import above, heading, link_button

if TYPE_CHECKING:
    from orchestrator.client.session import Session


def logs_page(query: Mapping[str, str], subject: str, back: tuple[str, str] | None, now: float) -> Page:
    """`back`: the text and the path of a link. Raises InvalidArgument."""
    title, tail = f"Logs of {subject}", tail_of(log_request(query, now))
    wanted = {name: query[name] for name in FIELDS if query.get(name)}
    counted = "matches" if "q" in wanted else "lines"
    note = f"The newest {tail} {counted} of each task; the download has all. A bar marks stderr."
    return Page(
        title,
        (
            heading((above(back), tag("h1", title)), link_button("Download", f"download?{urlencode(wanted)}")),
            _form(wanted),
            tag("p", note, class_="note"),
            tag("ol", id="log", class_="log", tabindex="0", aria_label=title),
        ),
    )


def _form(wanted: Mapping[str, str]) -> Markup:
    ranges = (
        tag("option", label, value=name, selected=name == wanted.get("last")) for name, (label, _) in RANGES.items()
    )
    times = (
        tag(
            "label",
            name.capitalize(),
            tag("span", "UTC", class_="zone"),
            tag("input", type="datetime-local", name=name, value=wanted.get(name)),
        )
        for name in ("from", "to")
    )
    return tag(
        "form",
        (tag("input", type="hidden", name=name, value=wanted[name]) for name in ("of", "stack") if name in wanted),
        tag("input", type="search", name="q", value=wanted.get("q"), placeholder="Search", aria_label="Search"),
        tag("label", tag("input", type="checkbox", name="regex", checked="regex" in wanted), "Regex"),
        tag("select", ranges, name="last", aria_label="Time range"),
        times,
        tag("button", "Show"),
        role="search",
        class_="actions",
        id="log-search",
    )


def log_lines(session: Session, query: Mapping[str, str], after: int, now: float) -> Iterator[Line]:
    """`after` is the time of the last known line in nanoseconds, or 0."""
    request = log_request(query, now)
    request.follow, request.tail = not request.HasField("until"), tail_of(request)
    if after:
        request.since.FromNanoseconds(after + 1)
        request.tail = MAX_TAIL
    for line in resumed_logs(session.control(), request):
        yield Line(log_line(line), line.at)


def log_line(line: LogLine) -> Markup:
    """Many healthy servers write their request log to stderr, so it gets no alarming colour."""
    at, source, text = line
    if source.notice:
        return tag("li", source.notice, class_="note")
    return tag(
        "li",
        moment(at // 10**9, "date"),
        tag("b", source.task_name),
        tag("span", visible_output(text.decode("utf-8", "replace"), colours=False)),
        class_="stderr" if source.stream == control.LOG_STREAM_STDERR else None,
    )
