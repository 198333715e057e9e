"""Checks each request to the console, and passes it to a login or to the pages of its session."""

import logging
from contextlib import suppress
from urllib.parse import quote, urlencode

from swarm.audit.browsers import browser_address
from swarm.basics import errors
from swarm.basics.clock import Clock
from swarm.http.messages import Document, Request, plain
from swarm.specs.https.console import SITE_LOGIN_PATH

from orchestrator.console import layout
from orchestrator.console.access import browsers, site_login, webhooks
from orchestrator.console.access.login import CALLBACK, Login
from orchestrator.console.access.login_pages import refusal_page
from orchestrator.console.access.managers import ManagerEndpoints
from orchestrator.console.access.sessions import BrowserSessions
from orchestrator.console.refusals import Refused

log = logging.getLogger(__name__)

_STATUSES = {
    errors.InvalidArgument: "400 Bad Request",
    errors.FailedPrecondition: "400 Bad Request",
    errors.Unauthenticated: "401 Unauthorized",
    errors.PermissionDenied: "403 Forbidden",
    errors.NotFound: "404 Not Found",
    errors.AlreadyExists: "409 Conflict",
    errors.ResourceExhausted: "429 Too Many Requests",
}


class Gate:
    def __init__(self, managers: ManagerEndpoints, clock: Clock) -> None:
        self._managers, self._attempts = managers, browsers.Attempts(clock)
        self.sessions = BrowserSessions(managers, self._attempts, clock)
        login = Login(managers, self.sessions, self._attempts)
        self._public = {
            ("GET", "/login"): login.begin,
            ("POST", "/login"): login.with_token,
            ("GET", CALLBACK): login.from_provider,
            ("POST", "/logout"): login.end,
        }

    async def handle(self, request: Request) -> Document:
        browser_address.set(browsers.address_of(request))  # it also holds for the streams of the response
        at_console = browsers.host_of(request) == self._managers.settings.domain
        is_webhook = at_console and webhooks.is_webhook(request)
        try:
            if is_webhook:
                response = await webhooks.trigger_poll(self._managers, self._attempts, request)
            elif browsers.is_foreign(request):
                raise await self._refusal_of_foreign(request)
            else:
                response = await (self._at_console(request) if at_console else self._at_site(request))
        except errors.SwarmError as error:
            status, reason = _refusal(error)
            is_page = at_console and not is_webhook
            response = layout.document(refusal_page(reason), status=status) if is_page else plain(status, reason)
        return layout.finished(response, request)

    async def _refusal_of_foreign(self, request: Request) -> Refused:
        """The refusal of a request that another site has sent. It leaves a record if it came with the login of a user."""
        refused = Refused("this request comes from another site", "request", request.path)
        with suppress(errors.SwarmError):
            if session := await self.sessions.of(request):
                await session.report(refused)
        return refused

    async def _at_site(self, request: Request) -> Document:
        if (request.method, request.path) != ("GET", SITE_LOGIN_PATH):
            raise errors.NotFound("there is no such page")
        return await site_login.at_site(self._managers, self._attempts, request)

    async def _at_console(self, request: Request) -> Document:
        if file := layout.file(request.path.removeprefix("/")):
            return file
        if public := self._public.get((request.method, request.path)):
            return await public(request)
        session = await self.sessions.resumed(request)
        if session is None:
            return _to_login(request)
        if request.path == site_login.AUTHORIZE:
            return await site_login.at_console(session, request)
        return await session.handle(request)


def _to_login(request: Request) -> Document:
    if browsers.navigates(request):
        back = f"{quote(request.path)}?{urlencode(request.query)}".removesuffix("?")
        response = browsers.redirect("/login" if back == "/" else f"/login?{urlencode({'back': back})}")
    else:
        response = layout.document(refusal_page("You are not logged in."), status="401 Unauthorized")
    if browsers.cookie_of(request, browsers.SESSION_COOKIE):  # or each request with it would count as an attempt
        return browsers.with_cookie(response, browsers.SESSION_COOKIE, "", 0)
    return response


def _refusal(error: errors.SwarmError) -> tuple[str, str]:
    """The status and the reason. Failures name internal addresses, so only the log gets those."""
    for kind, status in _STATUSES.items():
        if isinstance(error, kind):
            return status, f"{str(error)[:1].upper()}{str(error)[1:]}."
    log.warning("a login failed: %s", error)
    return "503 Service Unavailable", "The managers or the identity provider do not answer. Try again later."
