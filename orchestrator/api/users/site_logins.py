"""The gRPC service `SiteLogin`, with which consoles log browsers in at routes that have the option `login`."""

import secrets
from collections.abc import Awaitable, Callable

from swarm.audit.calls import current_call, record_login
from swarm.basics.clock import Clock
from swarm.basics.errors import ResourceExhausted
from swarm.rpc.limits import RateLimit
from swarm.rpc.servers import RpcServer, current_peer
from swarm.v1 import console_pb2
from swarm.v1.console_pb2_grpc import SiteLoginServicer, add_SiteLoginServicer_to_server

from orchestrator.api.calls import Context
from orchestrator.api.forwarding.forwarder import Forwarder
from orchestrator.core.identity.users import site_cookies
from orchestrator.core.store import Transactions

# Average per second, and burst.
CODES = (1.0, site_cookies.MAX_COOKIES)  # of one user
REDEMPTIONS = (20.0, 200)  # of one address; all browsers of a console share it


class SiteLoginService(SiteLoginServicer):
    """Issues the codes and cookies of sites that need a login.

    `until_served` waits briefly until the proxies have all that is committed."""

    def __init__(self, transactions: Transactions, until_served: Callable[[], Awaitable[None]], clock: Clock) -> None:
        self._transactions, self._until_served, self._clock = transactions, until_served, clock
        self._codes, self._redemptions = RateLimit(*CODES), RateLimit(*REDEMPTIONS)

    def register(self, server: RpcServer, forwarder: Forwarder) -> None:
        forwarder.register(server, add_SiteLoginServicer_to_server, self, admit=self.admit)

    async def admit(self, request: object) -> None:
        caller = current_call().actor
        assert caller is not None
        is_user = current_peer().is_user
        limit, key = (self._codes, caller.user) if is_user else (self._redemptions, caller.origin)
        if limit.take(key, self._clock.monotonic()):
            raise ResourceExhausted("there were too many logins at once; repeat in a moment")

    async def CreateSiteCode(
        self, request: console_pb2.CreateSiteCodeRequest, context: Context
    ) -> console_pb2.SiteCode:
        user = current_peer()
        code, now = site_cookies.format_login_code(user.session, secrets.token_urlsafe()), self._clock.wall()
        await self._transactions.update(lambda snapshot: site_cookies.add_login_code(snapshot, request, code, now))
        record_login(user.name, user.role, f"site {request.host}")
        return console_pb2.SiteCode(code=code)

    async def RedeemSiteCode(
        self, request: console_pb2.RedeemSiteCodeRequest, context: Context
    ) -> console_pb2.RedeemSiteCodeResponse:
        now = self._clock.wall()
        await self._transactions.update(lambda snapshot: site_cookies.redeem_code(snapshot, request, now))
        await self._until_served()
        return console_pb2.RedeemSiteCodeResponse()
