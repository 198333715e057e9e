"""Begins and ends sessions. The managers check each proof, and talk to the identity provider.

While the browser is at the provider, a cookie holds the secrets of its attempt. So only that browser can finish it.
Each attempt has a cookie of its own, because several tabs may be at the provider.
"""

import base64
import hmac
import re
import secrets
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

from swarm.basics.errors import Unauthenticated
from swarm.http.messages import Document, Request
from swarm.identity.provider_errors import explanation
from swarm.v1.users_pb2 import LoginOptionsRequest, LogInRequest, LogOutRequest, ProviderGrant, StartLoginRequest
from swarm.v1.users_pb2_grpc import UserLoginStub, UsersStub

from orchestrator.console import layout
from orchestrator.console.access import browsers
from orchestrator.console.access.browsers import SESSION_COOKIE, Attempts, local_path, redirect, with_cookie
from orchestrator.console.access.login_pages import choice_page, link_page
from orchestrator.console.access.managers import CALL_TIMEOUT, ManagerEndpoints
from orchestrator.console.access.sessions import BrowserSession, BrowserSessions

CALLBACK = "/callback"
ATTEMPT_COOKIE = "__Host-swarm-attempt"  # and a random suffix
ATTEMPT_SECONDS = 600
SESSION_SECONDS = 30 * 86400  # the managers may end a session earlier
MAX_ATTEMPT = 2800  # bytes; browsers drop a cookie of more than 4096
MAX_ATTEMPTS, MAX_ATTEMPT_BYTES = 16, 12 << 10  # of one browser; the proxy refuses requests with too many cookies


class Login:
    def __init__(self, managers: ManagerEndpoints, sessions: BrowserSessions, attempts: Attempts) -> None:
        self._managers, self._sessions, self._attempts = managers, sessions, attempts

    async def begin(self, request: Request) -> Document:
        back = local_path(request.query.get("back", ""))
        if "token" in request.query:
            return layout.document(link_page(request.query["token"], secrets.token_urlsafe()))
        if await self._sessions.of(request):
            return redirect(back)
        self._attempts.count(request)
        if "provider" in request.query:
            return await self._to_provider(request, back)
        options = await self._managers.anonymous.call(
            lambda channel: UserLoginStub(channel).GetLoginOptions, LoginOptionsRequest(), CALL_TIMEOUT
        )
        return layout.document(choice_page(options.providers, back))

    async def with_token(self, request: Request) -> Document:
        form = dict(parse_qsl((await request.content()).decode(errors="replace")))
        return await self._finish(
            request, LogInRequest(token=form.get("token", ""), attempt=form.get("attempt", "")), "/"
        )

    async def from_provider(self, request: Request) -> Document:
        name, attempt = _attempt_of(request)
        back = local_path(attempt.get("back", ""))
        if await self._sessions.of(request):  # another tab was faster; a logout would miss a second session
            return with_cookie(redirect(back), name, "", 0)
        if "code" not in request.query:
            reason = explanation(request.query) or "it sent no code"
            raise Unauthenticated(f"the identity provider did not log you in: {reason}")
        grant = ProviderGrant(
            provider=attempt.get("provider", ""),
            verifier=attempt.get("verifier", ""),
            redirect_uri=self._callback(request),
            code=request.query["code"],
        )
        return with_cookie(await self._finish(request, LogInRequest(grant=grant), back), name, "", 0)

    async def end(self, request: Request) -> Document:
        if session := await self._sessions.of(request):
            await self._log_out(session)
        return with_cookie(redirect("/login"), SESSION_COOKIE, "", 0)

    async def _log_out(self, session: BrowserSession) -> None:
        with suppress(Unauthenticated):  # it has just ended
            await session.caller.call(lambda channel: UsersStub(channel).LogOut, LogOutRequest(), CALL_TIMEOUT)
        self._sessions.drop(session)

    async def _to_provider(self, request: Request, back: str) -> Document:
        wanted = StartLoginRequest(
            provider=request.query["provider"],
            redirect_uri=self._callback(request),
            client_address=browsers.address_of(request),
        )
        started = await self._managers.anonymous.call(
            lambda channel: UserLoginStub(channel).StartLogin, wanted, CALL_TIMEOUT
        )
        needed = {"state": started.state, "provider": started.grant.provider, "verifier": started.grant.verifier}
        attempt = urlencode({**needed, "back": back})
        cookie = base64.urlsafe_b64encode((attempt if len(attempt) <= MAX_ATTEMPT else urlencode(needed)).encode())
        return _with_attempt(redirect(started.url), request, cookie.decode())

    async def _finish(self, request: Request, proof: LogInRequest, back: str) -> Document:
        earlier = await self._sessions.of(request)
        session = await self._sessions.log_in(request, proof)
        if earlier is not None and earlier.token != session.token:  # its cookie is replaced, so no logout could end it
            await self._log_out(earlier)
        return with_cookie(redirect(back), SESSION_COOKIE, session.token, SESSION_SECONDS)

    def _callback(self, request: Request) -> str:
        return browsers.origin_at(self._managers.settings.domain, request) + CALLBACK


def _attempt_cookies(request: Request) -> list[tuple[str, str]]:
    """The cookies of login attempts. Browsers send the oldest first."""
    return [each for each in browsers.cookies_of(request) if re.fullmatch(f"{ATTEMPT_COOKIE}(-[0-9a-f]+)?", each[0])]


def _attempt_of(request: Request) -> tuple[str, dict[str, str]]:
    """The name and the content of the cookie that has the request's state. Raises Unauthenticated."""
    state = request.query.get("state", "")
    for name, value in _attempt_cookies(request):
        with suppress(ValueError):
            attempt = dict(parse_qsl(base64.urlsafe_b64decode(value).decode()))
            if state and hmac.compare_digest(state.encode(), attempt.get("state", "").encode()):
                return name, attempt
    raise Unauthenticated("this login began in another browser, or too long ago; log in again")


def _with_attempt(response: Document, request: Request, cookie: str) -> Document:
    """Adds the cookie of a new attempt, and deletes the oldest ones beyond the limits."""
    size = len(cookie)
    for count, (name, value) in enumerate(reversed(_attempt_cookies(request)), start=2):
        size += len(value)
        if count > MAX_ATTEMPTS or size > MAX_ATTEMPT_BYTES:
            response = with_cookie(response, name, "", 0)
    return with_cookie(response, f"{ATTEMPT_COOKIE}-{secrets.token_hex(6)}", cookie, ATTEMPT_SECONDS)
