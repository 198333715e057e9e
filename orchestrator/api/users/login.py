"""The service `UserLogin`: gives a certificate to whoever shows a token, a provider's code, or the token of a CI job.

Anybody may call it. So the manager that receives a call limits the attempts of each address, before the leader sees them.
"""

import asyncio
import ipaddress
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass

from swarm.audit.browsers import trusted_address
from swarm.audit.calls import acting_for, current_call, record_login
from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import FailedPrecondition, InvalidArgument, ResourceExhausted, Unauthenticated, UserDisabled
from swarm.basics.ids import IdSource
from swarm.identity.peers import Role, peer_from_certificate
from swarm.identity.tokens import new_secret
from swarm.rpc.limits import RateLimit
from swarm.rpc.servers import RpcServer
from swarm.v1 import users_pb2 as users
from swarm.v1.audit_pb2 import Actor
from swarm.v1.users_pb2_grpc import UserLoginServicer, add_UserLoginServicer_to_server

from orchestrator.api.calls import READ_TIMEOUT
from orchestrator.api.forwarding.forwarder import Forwarder, ServedBy
from orchestrator.core.identity.authority import Subject, verified_public_key_of_csr
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.signing import sign
from orchestrator.core.identity.users import credentials, logins
from orchestrator.core.identity.users.logins import Login
from orchestrator.core.identity.users.rights import identity_of, with_current_rights
from orchestrator.core.store import Snapshot, Store, Transactions, kinds

log = logging.getLogger(__name__)

CERTIFICATE_VALIDITY = 12 * credentials.HOUR
# Average per second, and burst.
ATTEMPTS = (1.0, 30)  # of one address, without a valid token
CERTIFICATES = (2.0, 100)  # for one user

type Decide = Callable[[Snapshot], Login]


@dataclass(eq=False)
class LoginService(UserLoginServicer):
    store: Store
    transactions: Transactions
    _: KW_ONLY
    clock: Clock
    ids: IdSource
    cluster_port: int

    def __post_init__(self) -> None:
        self._attempts, self._certificates = RateLimit(*ATTEMPTS), RateLimit(*CERTIFICATES)
        self._writing = asyncio.Lock()  # the second use of a proof must see the first

    def register(self, server: RpcServer, forwarder: Forwarder) -> None:
        routes = {"GetLoginOptions": ServedBy.ANYWHERE}
        forwarder.register(server, add_UserLoginServicer_to_server, self, routes, admit=self.admit)

    async def admit(self, request: users.LogInRequest | users.StartLoginRequest) -> None:
        """Limits the attempts to log in from one address.

        Raises ResourceExhausted. A valid token passes, so that nobody can lock out others behind the same address."""
        caller = current_call().actor
        assert caller is not None
        address = ipaddress.ip_address(trusted_address(caller.origin))
        if address.is_loopback:  # the console
            with suppress(ValueError):
                address = ipaddress.ip_address(request.client_address.removeprefix("::ffff:").partition("%")[0])
            caller.origin = str(address)
        try:
            credentials.verify_token(self.store.snapshot(), getattr(request, "token", ""), self.clock.wall())
        except Unauthenticated:
            # A host with IPv6 has a whole subnet.
            source = address if address.version == 4 else ipaddress.ip_network((address, 64), strict=False)
            self._limit(self._attempts, str(source))

    def _limit(self, limit: RateLimit, who: str) -> None:
        if wait := limit.take(who, self.clock.monotonic()):
            raise ResourceExhausted(f"{who} tries to log in too often; repeat in {math.ceil(wait)} s")

    async def GetLoginOptions(self, request: users.LoginOptionsRequest, context: object) -> users.LoginOptions:
        snapshot = self.store.snapshot()
        cluster = require_cluster(snapshot)
        return users.LoginOptions(
            providers=sorted(each.spec.name for each in snapshot.table(kinds.PROVIDER)),
            cluster_id=cluster.id,
            cluster_port=self.cluster_port,
            successions=cluster.ca.successions,
        )

    async def StartLogin(self, request: users.StartLoginRequest, context: object) -> users.StartLoginResponse:
        provider = _provider(self.store.snapshot(), request.provider)
        from orchestrator.core.identity.users import oidc

        return await oidc.start_login(provider.spec, request.redirect_uri)

    async def LogIn(self, request: users.LogInRequest, context: object) -> users.LogInResponse:
        verified_public_key_of_csr(request.csr_pem)  # first, so that a bad request does not use up its proof
        await self.transactions.barrier(timeout=READ_TIMEOUT)
        token, now = self.ids() + new_secret(), self.clock.wall()
        if request.HasField("grant"):
            return await self._by_provider(request, token, now)
        if request.HasField("job_token"):
            claims = await self._job_claims(request.job_token, now)
            return await self._log_in(request, lambda snapshot: logins.log_in_job(snapshot, claims, token, now), now)
        if attempt := request.attempt:
            return await self._log_in(
                request, lambda snapshot: logins.log_in_idempotently(snapshot, request.token, attempt, now), now
            )
        return await self._log_in(
            request, lambda snapshot: logins.log_in_by_token(snapshot, request.token, token, now), now
        )

    async def _by_provider(self, request: users.LogInRequest, token: str, now: float) -> users.LogInResponse:
        provider = _provider(self.store.snapshot(), request.grant.provider)
        from orchestrator.core.identity.users import oidc

        try:
            claims = await oidc.finish_login(
                provider.spec, request.grant, now, needed_claims=logins.needed_claims(provider)
            )
        except oidc.LoginPending as pending:
            return users.LogInResponse(pending=True, slow_down=pending.slow_down)
        await self.transactions.update(
            lambda snapshot: logins.changes_to_update_user_groups(snapshot, provider, claims)
        )
        return await self._log_in(
            request, lambda snapshot: logins.log_in_by_provider(snapshot, provider, claims, token, now), now
        )

    async def _job_claims(self, token: str, now: float) -> logins.Claims:
        """Verifies a CI job's token, and returns its claims. It calls only an issuer that an administrator has named."""
        from orchestrator.core.identity.users import id_tokens, oidc

        snapshot, claims = self.store.snapshot(), id_tokens.unverified_claims(token)
        if reason := logins.why_job_is_untrusted(snapshot, claims):
            log.warning("a CI job cannot log in: %s", reason)
        trust = logins.user_for_job(snapshot, claims).spec.jobs
        issuer = await oidc.Issuer.discover(trust.issuer, trust.ca_pem)
        return await issuer.verify(token, require_cluster(snapshot).id, now)

    async def _log_in(self, request: users.LogInRequest, decide: Decide, now: float) -> users.LogInResponse:
        async with self._writing:
            login = decide(self.store.snapshot())
            name = login.user.spec.name
            if login.user.spec.disabled:
                raise UserDisabled(f"user {name!r} is disabled; ask an administrator")
            self._limit(self._certificates, f"user {name!r}")
            if login.changes:
                with acting_for(Actor()):  # the audit log gets one record, below
                    await self.transactions.commit(login.changes)
        snapshot = self.store.snapshot()
        cluster = require_cluster(snapshot)
        subject = Subject(name, Role.USER, session=f"{login.session.id}.{snapshot.index}")
        validity = min(CERTIFICATE_VALIDITY, seconds_of(login.session.expires_at) - now)
        chain = await sign(cluster, request.csr_pem, subject, now=now, validity=validity)
        peer = with_current_rights(snapshot, peer_from_certificate(chain), now)
        if login.how:
            record_login(name, peer.role, login.how)
        return users.LogInResponse(
            certificate_pem=chain,
            ca_pem=cluster.ca.certificate_pem,
            session_token=login.token,
            identity=identity_of(snapshot, peer),
        )


def _provider(snapshot: Snapshot, name: str) -> users.IdentityProvider:
    providers = snapshot.table(kinds.PROVIDER)
    if not len(providers):
        raise FailedPrecondition("this swarm has no identity provider; ask an administrator for an invitation")
    found = [each for each in providers if name in ("", each.spec.name)]
    if len(found) != 1:
        raise InvalidArgument(f"--provider: choose one of {', '.join(sorted(each.spec.name for each in providers))}")
    return found[0]
