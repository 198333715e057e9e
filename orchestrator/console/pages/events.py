"""The page that follows the events of a service or of the swarm. The browser adds the lines that `live` sends."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from swarm.basics.clock import timestamp
from swarm.basics.errors import NotFound
from swarm.v1 import overview_pb2 as overview

from orchestrator.console.live import LiveItem
from orchestrator.console.markup import Page, moment, tag
from orchestrator.console.pages.logs import FILES, line_list
from orchestrator.console.pages.parts import above, heading
from orchestrator.console.paths import service_path
from orchestrator.console.reading import Managers, read_summary
from orchestrator.wording.objects import event_text

if TYPE_CHECKING:
    from orchestrator.client.session import Session

EVENTS_SINCE = 86400.0  # seconds


def events_page(service: str, *, is_removed: bool = False) -> Page:
    title = f"Events of {service}" if service else "Events"
    back = above((service, service_path(service))) if service and not is_removed else None
    note = [tag("p", "This service no longer exists.", class_="note")] if is_removed else []
    return Page(title, (heading((back, tag("h1", title))), *note, *line_list(title)), FILES)


def was_removed(managers: Managers, service: str, now: float) -> bool:
    """Whether only events are left of the service. Raises NotFound if there are none either."""
    try:
        read_summary(managers.control, service)
    except NotFound:
        responses: Any = managers.overview.stream(lambda stub: stub.ListEvents, lambda: _request(service, now))
        if not any(response.events for response in responses):
            raise
        return True
    return False


def _request(service: str, now: float) -> overview.ListEventsRequest:
    request = overview.ListEventsRequest(since=timestamp(now - EVENTS_SINCE))
    if service:
        request.filters.add(key="service", value=service)
    return request


def event_lines(session: Session, service: str, after: int, now: float) -> Iterator[LiveItem]:
    """The events of a service, or of the whole swarm if `service` is empty. `after` is the position of the last known one."""
    request = _request(service, now)
    request.follow, request.after = True, after
    responses: Any = session.overview().stream(lambda stub: stub.ListEvents, lambda: request)
    for response in responses:
        request.after = response.index  # after a lost connection, continue from here
        for left, event in zip(reversed(range(len(response.events))), response.events, strict=True):
            yield LiveItem(
                tag("li", moment(event.at.seconds, "date"), event_text(event)), 0 if left else response.index
            )
