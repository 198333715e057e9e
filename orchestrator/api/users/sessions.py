"""The service `Users`: creates, lists and ends the credentials of users, and checks their providers."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from swarm.audit.calls import record_refusal
from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import FailedPrecondition, NotFound, ResourceExhausted
from swarm.basics.ids import IdSource
from swarm.identity.peers import Peer, Role
from swarm.identity.tokens import new_secret
from swarm.identity.users import rights_of
from swarm.rpc.limits import RateLimit
from swarm.rpc.servers import RpcServer, current_peer
from swarm.specs.syntax.checks import check_duration
from swarm.v1 import users_pb2 as users
from swarm.v1.users_pb2 import Credential
from swarm.v1.users_pb2_grpc import UsersServicer, add_UsersServicer_to_server

from orchestrator.api.calls import READ_TIMEOUT
from orchestrator.api.forwarding.forwarder import Forwarder, ServedBy
from orchestrator.core.identity.users import credentials
from orchestrator.core.identity.users.credentials import (
    INVITATION_VALIDITY,
    LINK_VALIDITY,
    TOKEN_VALIDITY,
    new_credential,
)
from orchestrator.core.identity.users.rights import identity_of, with_current_rights
from orchestrator.core.queries.lookup import find
from orchestrator.core.store import Change, Snapshot, Store, Transactions, kinds
from orchestrator.core.store.hidden import without_hidden_fields

LINKS = (1.0, 30)  # of one user: average per second, and burst


@dataclass(eq=False)
class UsersService(UsersServicer):
    """Serves the calls about users and their credentials.

    Its requests have no ids, because repeating one does no harm: at worst it leaves a token that nobody knows."""

    store: Store
    transactions: Transactions
    _: KW_ONLY
    clock: Clock
    ids: IdSource

    def __post_init__(self) -> None:
        self._links = RateLimit(*LINKS)

    def register(self, server: RpcServer, forwarder: Forwarder) -> None:
        forwarder.register(
            server, add_UsersServicer_to_server, self, dict.fromkeys(("WhoAmI", "ReportRefusal"), ServedBy.ANYWHERE)
        )

    async def _read(self) -> Snapshot:
        await self.transactions.barrier(timeout=READ_TIMEOUT)
        return self.store.snapshot()

    async def WhoAmI(self, request: users.WhoAmIRequest, context: object) -> users.Identity:
        return identity_of(self.store.snapshot(), current_peer())

    async def ReportRefusal(self, request: users.ReportRefusalRequest, context: object) -> users.ReportRefusalResponse:
        record_refusal(f"console {request.action}", request.target, request.reason)
        return users.ReportRefusalResponse()

    async def GetRights(self, request: users.RightsRequest, context: object) -> users.Rights:
        peer = Peer(request.name, Role.USER, "", session=request.session_id)
        return rights_of(with_current_rights(await self._read(), peer, self.clock.wall()))

    async def CheckProvider(self, request: users.CheckProviderRequest, context: object) -> users.CheckProviderResponse:
        spec = find(await self._read(), kinds.PROVIDER, request.reference).spec
        from orchestrator.core.identity.users import oidc

        return users.CheckProviderResponse(problem=await oidc.find_issuer_problem(spec))

    async def Invite(self, request: users.InviteRequest, context: object) -> users.TokenResponse:
        if request.HasField("validity"):
            check_duration("--expires", request.validity, minimum=1.0)
        user = find(await self._read(), kinds.USER, request.user)
        name = user.spec.name
        if user.HasField("account"):
            raise FailedPrecondition(
                f'user "{name}" logs in at an identity provider; `swarmctl user address` shows how'
            )
        if user.spec.disabled:
            raise FailedPrecondition(f'user "{name}" is disabled; run `swarmctl user update --enable {name}` first')
        if request.reusable:
            return await self._add(user, Credential.TOKEN, seconds_of(request.validity) or TOKEN_VALIDITY)
        return await self._add(user, Credential.INVITATION, seconds_of(request.validity) or INVITATION_VALIDITY)

    async def CreateLink(self, request: users.CreateLinkRequest, context: object) -> users.TokenResponse:
        """Creates a short-lived invitation with which the caller logs in elsewhere.

        The new session cannot outlast the limit of the caller's. CI gets none, or it could outlast its token."""
        snapshot = await self._read()
        session = snapshot.table(kinds.CREDENTIAL).get(current_peer().session)
        user = credentials.user_of_valid_credential(snapshot, session, self.clock.wall())
        if session is None or user is None or session.type != Credential.SESSION:
            raise FailedPrecondition(
                "a link needs a personal login; an administrator can give you one with `swarmctl user invite`"
            )
        if self._links.take(user.id, self.clock.monotonic()):
            raise ResourceExhausted(f"user {user.spec.name!r} creates links too often; repeat in a moment")
        return await self._add(user, Credential.INVITATION, LINK_VALIDITY, session)

    async def _add(
        self, user: users.User, type_: Credential.Type.ValueType, validity: float, parent: Credential | None = None
    ) -> users.TokenResponse:
        token, now = self.ids() + new_secret(), self.clock.wall()
        new = new_credential(token, user, type_, now + validity, seconds_of(parent.ends_at) if parent else 0.0)

        def decide(snapshot: Snapshot) -> list[Change]:
            held = [credentials.change_that_fails_if_session_ends(snapshot, parent.id, now)] if parent else []
            return [*held, *credentials.store_credential_and_drop_expired(snapshot, new, now)]

        await self.transactions.update(decide)
        return users.TokenResponse(token=token, expires_at=new.expires_at)

    async def ListCredentials(
        self, request: users.ListCredentialsRequest, context: object
    ) -> users.ListCredentialsResponse:
        snapshot = await self._read()
        user = find(snapshot, kinds.USER, request.user)
        valid = credentials.valid_credentials(snapshot, self.clock.wall())
        return users.ListCredentialsResponse(
            credentials=[without_hidden_fields(each) for each in valid if each.user_id == user.id]
        )

    async def ListAccess(self, request: users.ListAccessRequest, context: object) -> users.ListAccessResponse:
        return users.ListAccessResponse(
            users=credentials.credential_kinds_and_last_logins(await self._read(), self.clock.wall())
        )

    async def RevokeCredentials(self, request: users.RevokeCredentialsRequest, context: object) -> users.LogOutResponse:
        snapshot = await self._read()
        user = find(snapshot, kinds.USER, request.user)

        def is_meant(credential: Credential) -> bool:
            return credential.user_id == user.id and credential.id.startswith(request.id)

        if request.id and sum(map(is_meant, snapshot.table(kinds.CREDENTIAL))) != 1:
            raise NotFound(
                f"{request.id[:40]!r} does not name one session or token; "
                f"`swarmctl user sessions {user.spec.name}` lists them"
            )
        return await self._end(is_meant)

    async def LogOut(self, request: users.LogOutRequest, context: object) -> users.LogOutResponse:
        """Ends the caller's session. A token for CI stays valid, because other jobs use it too."""
        session = current_peer().session
        return await self._end(lambda each: each.id == session and each.type != Credential.TOKEN)

    async def _end(self, is_meant: Callable[[Credential], bool]) -> users.LogOutResponse:
        def decide(snapshot: Snapshot) -> list[Change]:
            valid = credentials.valid_credentials(snapshot, self.clock.wall())
            return [credentials.end(each) for each in valid if is_meant(each)]

        await self.transactions.update(decide)
        return users.LogOutResponse()
