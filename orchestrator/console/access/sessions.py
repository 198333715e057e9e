"""The sessions that browsers use at this console. Each has its own certificate, connections and cached pages.

This is only a cache. A session is dropped if it is idle, if its rights or the CA change, or if the managers refuse its
certificate. Its open responses then end, and its next request asks the managers again.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable
from contextlib import aclosing, suppress
from dataclasses import replace

from swarm.basics.clock import Clock
from swarm.basics.errors import PermissionDenied, ResourceExhausted, SwarmError, Unauthenticated, UserDisabled
from swarm.http.messages import Document, Request
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsMaterial
from swarm.v1.users_pb2 import Identity, LogInRequest, WhoAmIRequest
from swarm.v1.users_pb2_grpc import UserLoginStub, UsersStub

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.session import Session
from orchestrator.client.target import Endpoints
from orchestrator.console.access.browsers import SESSION_COOKIE, Attempts, address_of, cookie_of
from orchestrator.console.access.managers import CALL_TIMEOUT, ManagerEndpoints
from orchestrator.console.refusals import Refused
from orchestrator.console.site import UserSite

CHECK_PERIOD = 2.0  # seconds
CHECK_TIMEOUT = 5.0  # seconds
RESPONSE_TIMEOUT = 60.0  # seconds until a response begins
IDLE = 120.0  # seconds
MAX_STREAMS = 32  # live pages and terminals of one session


class BrowserSession:
    def __init__(
        self, token: str, identity: Identity, tls: TlsMaterial, managers: ManagerEndpoints, clock: Clock
    ) -> None:
        self.token, self.identity = token, identity
        self.caller = AsyncCaller(lambda: managers.endpoints(tls))
        self._site = UserSite(self._connect, user=identity.name)
        self._clock, self._expires_at = clock, tls.peer.expires_at
        self._managers, self._ca_pem = managers, managers.settings.ca_pem
        self.used_at = clock.monotonic()
        self._streams: set[asyncio.Timeout] = set()
        self._has_ended = False

    async def handle(self, request: Request) -> Document:
        """One of the user's pages."""
        if len(self._streams) >= MAX_STREAMS:
            raise ResourceExhausted(f"you have {MAX_STREAMS} pages of the console open; close some")
        response = await self._site.handle(request, request.path.removeprefix("/"))
        if (takeover := response.takeover) is not None:
            return replace(response, takeover=lambda stream: self._while_open(takeover(stream)))
        return response if isinstance(response.body, bytes) else replace(response, body=self._parts(response.body))

    async def report(self, refused: Refused) -> None:
        await self._site.report(refused)

    async def is_current(self) -> bool:
        """Whether the session may still be used. It stays while no manager answers: the managers check each call anyway."""
        is_idle = not self._streams and self._clock.monotonic() - self.used_at > IDLE
        expires = self._clock.wall() + CHECK_PERIOD + CHECK_TIMEOUT > self._expires_at
        if is_idle or expires or self._ca_pem != self._managers.settings.ca_pem:
            return False
        try:
            found = await self.caller.call(lambda channel: UsersStub(channel).WhoAmI, WhoAmIRequest(), CHECK_TIMEOUT)
        except SwarmError as error:
            return not isinstance(error, Unauthenticated | PermissionDenied)
        return bool(found.rights == self.identity.rights)

    async def close(self) -> None:
        """Closes the session's connections. Call it when no request uses the session any more."""
        self._site.close()
        await self.caller.close()

    def end_streams(self) -> None:
        self._has_ended = True
        for stream in self._streams:
            stream.reschedule(0)

    def _connect(self) -> Session:
        """Tries first the manager that answered the last check, so that no page waits for a lost one."""
        return Session(Endpoints(tuple(self.caller.endpoints()), (), remote=True))

    async def _parts(self, parts: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
        async with aclosing(parts):
            while not self._has_ended and (part := await self._while_open(anext(parts, None))) is not None:
                yield part

    async def _while_open[T](self, work: Awaitable[T]) -> T | None:
        """Awaits the work, or returns None if `end_streams` cancels it."""
        with suppress(TimeoutError):
            async with asyncio.timeout(0 if self._has_ended else None) as stream:
                self._streams.add(stream)
                try:
                    return await work
                finally:
                    self._streams.discard(stream)
                    self.used_at = self._clock.monotonic()
        return None


class BrowserSessions:
    def __init__(self, managers: ManagerEndpoints, attempts: Attempts, clock: Clock) -> None:
        self._managers, self._attempts, self._clock = managers, attempts, clock
        self._by_token: dict[str, BrowserSession] = {}
        self._dropped: list[tuple[float, BrowserSession]] = []  # with the time until which requests may use each

    async def of(self, request: Request) -> BrowserSession | None:
        """The session of the request's cookie. None if it has none, or if that does not work."""
        with suppress(UserDisabled):
            return await self.resumed(request)
        return None

    async def resumed(self, request: Request) -> BrowserSession | None:
        """Like `of`, but raises UserDisabled, after which the cookie may work again."""
        token = cookie_of(request, SESSION_COOKIE)
        if (session := self._by_token.get(token)) is not None:
            session.used_at = self._clock.monotonic()
        elif token:
            try:
                return await self.log_in(request, LogInRequest(token=token))
            except UserDisabled:
                raise
            except Unauthenticated:
                return None
        return session

    async def log_in(self, request: Request, proof: LogInRequest) -> BrowserSession:
        """Logs a browser in at the managers. Raises the managers' errors, and ResourceExhausted after too many attempts."""
        self._attempts.count(request)
        key = new_key_and_request("console")
        proof.csr_pem, proof.client_address = key.csr_pem, address_of(request)
        made = await self._managers.anonymous.call(lambda channel: UserLoginStub(channel).LogIn, proof, CALL_TIMEOUT)
        token, tls = made.session_token, TlsMaterial(key.key_pem, made.certificate_pem, made.ca_pem)
        if token not in self._by_token:
            self._by_token[token] = BrowserSession(token, made.identity, tls, self._managers, self._clock)
        return self._by_token[token]

    def drop(self, session: BrowserSession) -> None:
        if self._by_token.get(session.token) is session:
            del self._by_token[session.token]
            session.end_streams()
            self._dropped.append((self._clock.monotonic() + RESPONSE_TIMEOUT, session))

    async def watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_PERIOD)
            await asyncio.gather(*map(self._check, self._by_token.values()))
            while self._dropped and self._dropped[0][0] < self._clock.monotonic():
                await self._dropped.pop(0)[1].close()

    async def _check(self, session: BrowserSession) -> None:
        if not await session.is_current():
            self.drop(session)
