"""Handles the browser's requests."""

import asyncio
import itertools
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from swarm.basics.errors import (
    DeadlineExceeded,
    InternalError,
    InvalidArgument,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    SwarmError,
    Unauthenticated,
    Unavailable,
)
from swarm.http import websocket
from swarm.http.messages import Document, Request, plain

from orchestrator.client.aio import AsyncCaller
from orchestrator.console import layout
from orchestrator.console.answers import Answers
from orchestrator.console.changes.plan import Form
from orchestrator.console.contents import Shared, page_at
from orchestrator.console.live import line_events, notice, page_events, reload
from orchestrator.console.log_search import check_request, file_name, log_file, log_request
from orchestrator.console.markup import Page
from orchestrator.console.pages.change import error_page
from orchestrator.console.pages.events import event_lines
from orchestrator.console.pages.logs import log_lines
from orchestrator.console.paths import FRONT, number_in
from orchestrator.console.reading import Managers, state_index
from orchestrator.console.refusals import Refused, report_refusal
from orchestrator.console.rights import Rights
from orchestrator.console.shell import run_shell

if TYPE_CHECKING:
    from orchestrator.client.session import Session

THREADS = 64  # calls that wait for managers at the same time; an open page needs one
MAX_LOADED = 16
EVENTS = "text/event-stream"
_STATUSES = (
    (InvalidArgument, "400 Bad Request"),
    (Unauthenticated, "401 Unauthorized"),
    (PermissionDenied, "403 Forbidden"),
    (NotFound, "404 Not Found"),
    ((Unavailable, DeadlineExceeded, InternalError, OutcomeUnknown), "502 Bad Gateway"),
)


class UserSite:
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
        self._shared = Shared(connect, self._start)
        self._rights = Rights()  # as last read
        self._answers = Answers(partial(self._in_thread, self._with_rights))

    def close(self) -> None:
        """Lets the threads end. Call it after the last response has ended."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def handle(self, request: Request, path: str) -> Document:
        """Answers a request whose user and origin were checked. `path` is relative to the front page."""
        try:
            return await self._route(request, path)
        except SwarmError as error:
            if isinstance(error, Refused):
                await self.report(error)
            status = next((status for kind, status in _STATUSES if isinstance(error, kind)), "409 Conflict")
            before = request.headers.get("referer", "").rpartition("/")[2]
            back = FRONT if before.startswith("change") else FRONT + before
            return layout.document(error_page("That did not work", str(error), back), self._frame(path), status=status)

    async def report(self, refused: Refused) -> None:
        """Puts a refusal of this user into the audit log."""
        await self._in_thread(lambda: report_refusal(self._connect(), refused))

    async def _route(self, request: Request, path: str) -> Document:
        query = request.query
        if path == "change":
            return await self._change(request)
        if request.method not in ("GET", "HEAD"):
            return plain("405 Method Not Allowed", "only GET")
        if path.startswith("live/"):
            return Document(self._events(path.removeprefix("live/"), query), EVENTS)
        if path == "download":
            return await self._download(query)
        if path == "shell":
            headers = websocket.acceptance(request, "`swarmctl exec`")
            managers = await self._in_thread(self._async_managers)
            return websocket.carried(headers, partial(run_shell, managers, query.get("of", "")))
        return layout.file(path) or await self._shown(path, query)

    async def _shown(self, path: str, query: Mapping[str, str]) -> Document:
        """A page, which then asks for its changes."""
        page = await self._in_thread(self._page, path, query)
        if path == "terminal":
            return layout.document(page, self._frame(path))
        number = str(next(self._numbers))
        self._loaded[number] = page
        if len(self._loaded) > MAX_LOADED:
            del self._loaded[next(iter(self._loaded))]
        live = urlencode({**query, "loaded": number, "rights": self._rights.digest()})
        return layout.document(page, self._frame(path), live=f"live/{path}?{live}")

    async def _change(self, request: Request) -> Document:
        """Asks before a change, and makes it after a POST."""
        answer = await self._answers.to(request)
        if isinstance(answer, Page):
            return layout.document(answer, self._frame("change"))
        return plain("303 See Other", f"continue at {answer}", Location=answer)

    async def _download(self, query: Mapping[str, str]) -> Document:
        """The logs as a file."""
        request = log_request(query, self._now())
        with closing(self._connect()) as session:
            await self._in_thread(check_request, session, request)
        headers = {"Content-Disposition": f'attachment; filename="{file_name(query, self._now())}"'}
        return Document(log_file(self._connect, request, self._in_thread), "text/plain; charset=utf-8", headers=headers)

    def _frame(self, path: str) -> layout.Frame:
        return layout.Frame(self._rights, path, self._user)

    def _managers(self, session: Session) -> Managers:
        managers = Managers.of(session)
        if managers.rights != self._rights:  # the caches may hold what the user may no longer see
            self._shared, self._rights = Shared(self._connect, self._start), managers.rights
        return managers

    def _async_managers(self) -> AsyncCaller:
        with closing(self._connect()) as session:
            return session.async_managers()

    def _page(self, path: str, query: Mapping[str, str]) -> Page:
        with closing(self._connect()) as session:
            return page_at(path, query, self._managers(session), self._shared, self._now())

    def _with_rights(self, step: Callable[[Session, Rights, Form], object], form: Form) -> object:
        with closing(self._connect()) as session:
            return step(session, self._managers(session).rights, form)

    async def _events(self, path: str, query: Mapping[str, str]) -> AsyncGenerator[bytes]:
        """What changes on the page at `path`. Ends if no manager can be reached. The browser asks again some seconds later."""
        try:
            of, after = query.get("of", ""), number_in(query, "after")
            with closing(self._connect()) as session:
                managers = await self._in_thread(self._managers, session)
                if query.get("rights") not in (None, managers.rights.digest()):  # the page shows too much or too little
                    yield reload()
                    return
                await self._in_thread(state_index, managers)  # the first event says that the page is live
                if path == "logs":
                    events = line_events(log_lines(session, query, after, self._now()), self._in_thread)
                elif path == "events":
                    events = line_events(event_lines(session, of, after, self._now()), self._in_thread)
                else:
                    events = page_events(
                        lambda: self._in_thread(lambda: (state_index(managers), self._shared.version())),
                        lambda: self._in_thread(lambda: page_at(path, query, managers, self._shared, self._now())),
                        self._loaded.pop(query.get("loaded", ""), None),
                    )
                async with aclosing(events):
                    async for event in events:
                        yield event
        except SwarmError as error:
            yield notice(error)

    def _start(self, function: Callable[[], None]) -> None:
        """Like `_in_thread`, but from any thread, and without a result."""
        self._threads.submit(copy_context().run, function)

    def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
        """Runs the function in a thread. It keeps the context, which names the lab and the browser's address."""
        return asyncio.get_running_loop().run_in_executor(self._threads, copy_context().run, function, *arguments)
