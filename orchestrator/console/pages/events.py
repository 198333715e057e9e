"""The page that follows the events of a service or of the swarm. The browser adds the lines that `live` sends."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from swarm.basics.clock import timestamp
from swarm.v1 import overview_pb2 as overview

from orchestrator.console.live import Line
from orchestrator.console.markup import Page, moment, tag
from orchestrator.console.pages.parts import above, heading
from orchestrator.console.paths import service_path
from orchestrator.wording.objects import event_text

if TYPE_CHECKING:
    from orchestrator.client.session import Session

EVENTS_SINCE = 86400.0  # seconds


def events_page(service: str) -> Page:
    title = f"Events of {service}" if service else "Events"
    back = above((service, service_path(service))) if service else None
    lines = tag("ol", id="log", class_="log", tabindex="0", aria_label=title)
    return Page(title, (heading((back, tag("h1", title))), lines))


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
