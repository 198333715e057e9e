"""Handles the browser's requests."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import parse_qsl, urlencode, urlsplit

from swarm.errors import NotFound, SwarmError
from swarm.http.messages import Document, Request, plain

from orchestrator.console import layout
from orchestrator.console.cache import BackgroundCache
from orchestrator.console.changes import Effect, effect_of
from orchestrator.console.inventory import DISK_PERIOD, KNOWN, VOLUMES_PERIOD, read_disk, read_volumes
from orchestrator.console.live import line_events, notice, page_events
from orchestrator.console.markup import Page
from orchestrator.console.pages.change import error_page, question_page
from orchestrator.console.pages.inventory import images_page, items_page
from orchestrator.console.pages.lines import event_lines, line_page, log_lines
from orchestrator.console.pages.node import node_page
from orchestrator.console.pages.overview import findings_page, overview
from orchestrator.console.pages.service import service_page
from orchestrator.console.paths import FRONT
from orchestrator.console.reading import (
    CurveReader,
    Managers,
    read_cluster,
    read_findings,
    read_node,
    read_service,
    state_index,
)
from orchestrator.console.traffic import PERIOD as TRAFFIC_PERIOD
from orchestrator.console.traffic import read_traffic
from orchestrator.console.usage import PERIOD as USAGE_PERIOD
from orchestrator.console.usage import Usage, measure

if TYPE_CHECKING:
    from orchestrator.client.session import Session

THREADS = 64  # calls that wait for managers at the same time; an open page needs one
MAX_LOADED = 16
EVENTS = "text/event-stream"

T = TypeVar("T")


class Shared:
    """What all pages use, because reading it takes long. `start` runs a function in another thread."""

    def __init__(self, connect: Callable[[], Session], start: Callable[[Callable[[], None]], object]) -> None:
        def reading(read: Callable[[Session], T], period: float) -> BackgroundCache[T]:
            def connected() -> T:
                with closing(connect()) as session:
                    return read(session)

            return BackgroundCache(connected, start, period)

        self.curves = CurveReader()
        self.usage = reading(lambda session: measure(session.inside()), USAGE_PERIOD)
        self.volumes = reading(lambda session: read_volumes(session.control()), VOLUMES_PERIOD)
        self.disk = reading(lambda session: read_disk(session.system()), DISK_PERIOD)
        self.traffic = reading(lambda session: read_traffic(session.overview()), TRAFFIC_PERIOD)

    @property
    def versions(self) -> tuple[object, ...]:
        """Change with each new value. The traffic is read often, so it counts only if it differs."""
        return self.usage.version, self.volumes.version, self.disk.version, self.traffic.latest()


def inventory_at(path: str, managers: Managers, shared: Shared, now: float) -> Page:
    """The page of stacks, volumes, secrets, configs or images."""
    if path == "images":
        return images_page(shared.disk.latest())
    if path == "volumes":
        return items_page(path, *(shared.volumes.latest() or (None,)))
    return items_page(path, KNOWN[path](managers.control, now))


def page_at(path: str, query: Mapping[str, str], managers: Managers, shared: Shared, now: float) -> Page:
    """Raises NotFound, and the managers' errors."""
    name = query.get("name", "")
    if path in (*KNOWN, "volumes", "images"):
        return inventory_at(path, managers, shared, now)
    usage = shared.usage.latest() or Usage()
    if not path:
        return overview(read_cluster(managers, shared.curves, usage, now), query.get("q", ""), shared.traffic.latest())
    if path == "findings":
        return findings_page(read_findings(managers, state_index(managers)[2]))
    if path == "service" and name:
        return service_page(read_service(managers, name, usage, now), shared.traffic.latest())
    if path == "node" and name:
        return node_page(read_node(managers, name, usage))
    raise NotFound(f"there is no page {path!r}")


class Site:
    """The pages of one user. It caches what this user may see, so two users must never share one.

    `connect` opens a session with the user's certificate, in any thread. `user` is the name of a user who can log out."""

    def __init__(self, connect: Callable[[], Session], *, user: str = "", now: Callable[[], float] = time.time) -> None:
        self._user = user
        self._connect = connect
        self._now = now
        # Not the event loop's own threads: the process could not exit while one of those is blocked.
        self._threads = ThreadPoolExecutor(THREADS)
        self._loaded: dict[str, Page] = {}  # pages that were just sent, so that their changes can follow; oldest first
        self._numbers = itertools.count()
        self._shared = Shared(connect, self._threads.submit)

    async def handle(self, request: Request, path: str) -> Document:
        """Answers a request whose user and origin were checked. `path` is relative to the front page."""
        try:
            return await self._route(request, path)
        except SwarmError as error:
            status = "404 Not Found" if isinstance(error, NotFound) else "502 Bad Gateway"
            before = urlsplit(request.headers.get("referer", ""))
            back = f"{FRONT}{before.path.rpartition('/')[2]}?{before.query}".rstrip("?")
            return layout.document(error_page("That did not work", str(error), back), status=status)

    async def _route(self, request: Request, path: str) -> Document:
        query = request.query
        if path == "change":
            return await self._change(request)
        if request.method not in ("GET", "HEAD"):
            return plain("405 Method Not Allowed", "only GET")
        if path.startswith("live/"):
            return Document(self._events(path.removeprefix("live/"), query), EVENTS)
        return layout.file(path) or await self._shown(path, query)

    async def _shown(self, path: str, query: Mapping[str, str]) -> Document:
        """A page, which then asks for its changes."""
        of = query.get("of", "")
        if path == "logs":
            page = line_page(f"Logs of {query.get('name') or of}")
        elif path == "events":
            page = line_page(f"Events of {of}" if of else "Events")
        else:
            page = await self._in_thread(self._page, path, query)
        number = str(next(self._numbers))
        self._loaded[number] = page
        if len(self._loaded) > MAX_LOADED:
            del self._loaded[next(iter(self._loaded))]
        return layout.document(page, live=f"live/{path}?{urlencode({**query, 'loaded': number})}")

    async def _change(self, request: Request) -> Document:
        """Asks before a change, and makes it after a POST."""
        if request.method != "POST":
            form = dict(request.query)
            return layout.document(question_page(await self._in_thread(self._effect, form, True), form))
        effect = await self._in_thread(self._effect, dict(parse_qsl((await request.content()).decode())), False)
        return plain("303 See Other", f"the change is made; see {effect.back}", Location=effect.back)

    def _page(self, path: str, query: Mapping[str, str]) -> Page:
        with closing(self._connect()) as session:
            return page_at(path, query, Managers.of(session), self._shared, self._now())

    def _effect(self, form: Mapping[str, str], dry_run: bool) -> Effect:
        with closing(self._connect()) as session:
            return effect_of(session.control(), form, dry_run=dry_run)

    async def _events(self, path: str, query: Mapping[str, str]) -> AsyncGenerator[bytes, None]:
        """What changes on the page at `path`. Ends if no manager can be reached. The browser asks again some seconds later."""
        of, after = query.get("of", ""), int(query.get("after") or 0)
        try:
            with closing(self._connect()) as session:
                managers = await self._in_thread(Managers.of, session)
                if path == "logs":
                    events = line_events(log_lines(session, of, after, archived="archived" in query), self._in_thread)
                elif path == "events":
                    events = line_events(event_lines(session, of, after, self._now()), self._in_thread)
                else:
                    events = page_events(
                        lambda: self._in_thread(lambda: (state_index(managers), self._shared.versions)),
                        lambda: self._in_thread(lambda: page_at(path, query, managers, self._shared, self._now())),
                        self._loaded.pop(query.get("loaded", ""), None),
                    )
                async with aclosing(events):
                    async for event in events:
                        yield event
        except SwarmError as error:
            yield notice(error)

    def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
        return asyncio.get_running_loop().run_in_executor(self._threads, function, *arguments)
