"""The page that follows and searches the output of a stack, a service or a task. `live` sends its lines.

Nodes send their lines independently, so the time of one line does not say which others the browser has. After a lost connection
the page therefore asks again from an earlier time, and `static/log.js` skips the lines that it has already.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from swarm.rules.log_lines import Line as LogLine
from swarm.rules.log_lines import LineReader
from swarm.rules.long_lines import whole_lines
from swarm.text.escaping import plain_line
from swarm.v1 import control_pb2 as control

from orchestrator.console.live import LiveItem
from orchestrator.console.log_search import FIELDS, RANGES, log_request, range_of, tail_of, time_in
from orchestrator.console.markup import Markup, Page, moment, tag
from orchestrator.console.pages.parts import above, heading

if TYPE_CHECKING:
    from orchestrator.client.session import Session

FILES = ("log.js",)
SHOWN_LINES = 5000  # the browser drops older ones, and says so
OVERLAP = 60 * 10**9  # nanoseconds; more than it takes to notice that a node is cut off


def logs_page(query: Mapping[str, str], subject: str, back: tuple[str, str] | None, now: float) -> Page:
    """The page that shows logs. `back`: the text and the path of a link. Raises InvalidArgument."""
    title, tail = f"Logs of {subject}", tail_of(log_request(query, now))
    wanted = {name: query[name] for name in FIELDS if query.get(name)}
    counted = "matches" if "q" in wanted else "lines"
    note = f"Begins with the newest {tail} {counted} of each task; the download has all. A bar marks stderr."
    parts = (heading((above(back), tag("h1", title))), _form(wanted), tag("p", note, class_="note"), *line_list(title))
    return Page(title, parts, FILES)


def line_list(title: str) -> tuple[Markup, Markup]:
    """The list that `log.js` fills, below its notice of dropped lines."""
    return (
        tag("p", id="dropped", class_="warning", hidden=True),
        tag("ol", id="log", class_="log", tabindex="0", aria_label=title, data_limit=SHOWN_LINES),
    )


def _form(wanted: Mapping[str, str]) -> Markup:
    ranges = (
        tag("option", label, value=name, selected=name == range_of(wanted)) for name, (label, _) in RANGES.items()
    )
    return tag(
        "form",
        (tag("input", type="hidden", name=name, value=wanted[name]) for name in ("of", "stack") if name in wanted),
        tag("input", type="search", name="q", value=wanted.get("q"), placeholder="Search", aria_label="Search"),
        tag("label", tag("input", type="checkbox", name="regex", checked="regex" in wanted), "Regex"),
        tag("select", ranges, name="last", aria_label="Time range"),
        (_time_field(name, time_in(wanted, name)) for name in ("from", "to")),
        tag("button", "Show"),
        tag("button", "Download", formaction="download"),
        role="search",
        class_="actions",
        id="log-search",
    )


def _time_field(name: str, at: float) -> Markup:
    value = f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%S}" if at else None
    field = tag("input", type="datetime-local", step=1, name=name, value=value)
    return tag("label", name.capitalize(), tag("span", "UTC", class_="zone"), field)


def log_lines(session: Session, query: Mapping[str, str], after: int, now: float) -> Iterator[LiveItem]:
    """Streams the lines of a log page.

    `after` is the position of the browser's last line, or 0. Raises the errors of a lost connection, too."""
    request, reader = _live_request(query, after, now), LineReader()
    records: Iterator[control.LogRecord] = session.control().stream(
        lambda stub: stub.ServiceLogs, lambda: request, resume=False
    )
    lines = whole_lines(line for record in records for line in reader.lines(record))
    yield from with_positions(lines, after, now)


def _live_request(query: Mapping[str, str], after: int, now: float) -> control.ServiceLogsRequest:
    request = log_request(query, after / 1e9 or now)  # "Last hour" must not move on while the page is away
    request.follow, request.tail, request.in_columns = not request.HasField("until"), tail_of(request), True
    if after:
        request.since.FromNanoseconds(max(after, request.since.ToNanoseconds()))
        request.archived = True  # tasks may have been removed meanwhile
        request.tail = SHOWN_LINES + 1  # a task that wrote more pushes all earlier lines off the page, so no hole shows
    return request


def with_positions(lines: Iterable[LogLine], after: int, now: float) -> Iterator[LiveItem]:
    """Yields each line with the position at which the browser can resume.

    A position is a time before which the browser lacks no line. It stops advancing when a node is missing."""
    position, limit = after or int(now * 1e9) - OVERLAP, sys.maxsize
    for line in lines:
        if line.source.missing:
            limit = position
        elif line.at:
            position = min(max(after, line.at - OVERLAP, 1), limit)
        yield LiveItem(log_line(line), position if line.at else 0)


def log_line(line: LogLine) -> Markup:
    """The markup of a log line. Many healthy servers write their request log to stderr, so that gets no alarming colour."""
    at, source, text = line
    if source.notice:
        return tag("li", source.notice, class_="warning" if source.missing else "note")
    return tag(
        "li",
        moment(at // 10**9, "date"),
        tag("b", source.task_name),
        tag("span", plain_line(text)),
        class_="stderr" if source.stream == control.LOG_STREAM_STDERR else None,
        data_stream=f"{source.task_id}.{source.stream}",
        data_at=at,
    )
