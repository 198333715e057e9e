"""The pages that follow the output of a service, or the events of the swarm. The browser adds the lines that `live` sends."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from swarm.clock import timestamp
from swarm.escaping import visible_output
from swarm.log_lines import Line as LogLine
from swarm.v1 import control_pb2 as control
from swarm.v1 import overview_pb2 as overview

from orchestrator.client.objects import resumed_logs
from orchestrator.console.live import Line
from orchestrator.console.markup import Markup, Page, moment, tag, titled
from orchestrator.wording.objects import event_text

if TYPE_CHECKING:
    from orchestrator.client.session import Session

TAIL = 200  # lines of each task that are shown at first
MAX_TAIL = 1000  # lines of each task that are sent after a lost connection
EVENTS_SINCE = 86400.0  # seconds


def line_page(title: str) -> Page:
    return titled(title, tag("ol", id="log", class_="log", tabindex="0", aria_label=title))


def log_lines(session: Session, reference: str, after: int, *, archived: bool) -> Iterator[Line]:
    """The output of a service or a task. `after` is the time of the last known line in nanoseconds, or 0."""
    request = control.ServiceLogsRequest(reference=reference, follow=True, tail=TAIL, ended=True, archived=archived)
    if after:
        request.since.FromNanoseconds(after + 1)
        request.tail = MAX_TAIL
    for line in resumed_logs(session.control(), request):
        yield Line(log_line(line), line.at)


def log_line(line: LogLine) -> Markup:
    at, source, text = line
    if source.notice:
        return tag("li", source.notice, class_="note")
    return tag(
        "li",
        moment(at // 10**9, "second"),
        tag("b", source.task_name),
        tag("span", visible_output(text.decode("utf-8", "replace"), colours=False)),
        class_="stderr" if source.stream == control.LOG_STREAM_STDERR else None,
    )


def event_lines(session: Session, service: str, after: int, now: float) -> Iterator[Line]:
    """The events of a service, or of the whole swarm if `service` is empty. `after` is the position of the last known one."""
    request = overview.ListEventsRequest(follow=True, since=timestamp(now - EVENTS_SINCE), after=after)
    if service:
        request.filters.add(key="service", value=service)
    responses: Any = session.overview().stream(lambda stub: stub.ListEvents, lambda: request)
    for response in responses:
        request.after = response.index  # after a lost connection, continue from here
        for left, event in zip(reversed(range(len(response.events))), response.events, strict=True):
            yield Line(tag("li", moment(event.at.seconds, "date"), event_text(event)), 0 if left else response.index)
