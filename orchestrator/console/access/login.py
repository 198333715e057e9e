"""Begins and ends sessions. The managers check each proof, and talk to the identity provider.

While the browser is at the provider, a cookie holds the secrets of its attempt. So only that browser can finish it.
"""

from __future__ import annotations

import base64
import hmac
from contextlib import suppress
from urllib.parse import parse_qsl, urlencode

from swarm.errors import Unauthenticated
from swarm.http.messages import Document, Request
from swarm.v1.users_pb2 import LoginOptionsRequest, LogInRequest, LogOutRequest, ProviderGrant, StartLoginRequest
from swarm.v1.users_pb2_grpc import UserLoginStub, UsersStub

from orchestrator.console import layout
from orchestrator.console.access import browsers
from orchestrator.console.access.browsers import SESSION_COOKIE, Attempts, local_path, redirect, with_cookie
from orchestrator.console.access.login_pages import choice_page, link_page
from orchestrator.console.access.managers import CALL_TIMEOUT, Managers
from orchestrator.console.access.sessions import Sessions

CALLBACK = "/callback"
ATTEMPT_COOKIE = "__Host-swarm-attempt"
ATTEMPT_SECONDS = 600
SESSION_SECONDS = 30 * 86400  # the managers may end a session earlier
MAX_ATTEMPT = 2800  # bytes; browsers drop a cookie of more than 4096


class Login:
    def __init__(self, managers: Managers, sessions: Sessions, attempts: Attempts) -> None:
        self._managers, self._sessions, self._attempts = managers, sessions, attempts

    async def begin(self, request: Request) -> Document:
        back = local_path(request.query.get("back", ""))
        if "token" in request.query:
            return layout.document(link_page(request.query["token"]))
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
        return await self._finish(request, LogInRequest(token=form.get("token", "")), "/")

    async def from_provider(self, request: Request) -> Document:
        attempt: dict[str, str] = {}
        with suppress(ValueError):
            attempt.update(parse_qsl(base64.urlsafe_b64decode(browsers.cookie_of(request, ATTEMPT_COOKIE)).decode()))
        state = request.query.get("state", "")
        if not state or not hmac.compare_digest(state.encode(), attempt.get("state", "").encode()):
            raise Unauthenticated("this login began in another browser, or too long ago; log in again")
        if "code" not in request.query:
            reason = request.query.get("error_description") or request.query.get("error", "it sent no code")
            raise Unauthenticated(f"the identity provider did not log you in: {reason}")
        grant = ProviderGrant(
            provider=attempt.get("provider", ""),
            verifier=attempt.get("verifier", ""),
            redirect_uri=self._callback(request),
            code=request.query["code"],
        )
        return await self._finish(request, LogInRequest(grant=grant), local_path(attempt.get("back", "")))

    async def end(self, request: Request) -> Document:
        if session := await self._sessions.of(request):
            with suppress(Unauthenticated):  # it has just ended
                await session.caller.call(lambda channel: UsersStub(channel).LogOut, LogOutRequest(), CALL_TIMEOUT)
            self._sessions.drop(session)
        return with_cookie(redirect("/login"), SESSION_COOKIE, "", 0)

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
        return with_cookie(redirect(started.url), ATTEMPT_COOKIE, cookie.decode(), ATTEMPT_SECONDS)

    async def _finish(self, request: Request, proof: LogInRequest, back: str) -> Document:
        session = await self._sessions.log_in(request, proof)
        return with_cookie(redirect(back), SESSION_COOKIE, session.token, SESSION_SECONDS)

    def _callback(self, request: Request) -> str:
        return browsers.origin_at(self._managers.settings.domain, request) + CALLBACK
