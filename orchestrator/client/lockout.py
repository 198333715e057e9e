"""Finds out whether a change would lock out the last administrator, who is making it.

A caller without a login uses a socket or a certificate, and keeps that whatever happens to the users.
"""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from swarm.v1.users_pb2 import Access, Credential, IdentityProviderSpec, ListCredentialsRequest, User, UserSpec
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client.objects import list_objects
from orchestrator.client.users import list_access

if TYPE_CHECKING:
    from orchestrator.client.session import Session

LAST_ADMINISTRATOR = (
    "you are the last administrator who can log in, and this locks you out; "
    "only a manager's host or an administrator's certificate can then let anybody in again"
)


def lockout_warnings(session: Session, kind: str, name: str, spec: UserSpec | IdentityProviderSpec | None) -> list[str]:
    """One warning or none. `spec` is the new one of a user or provider, or None if that is removed."""
    caller = session.peer()
    if not caller.session or (kind == "user" and name != caller.name):
        return []

    def after(listed: str) -> Iterator[Any]:
        for each in list_objects(session.control(), listed):
            if (listed, each.spec.name) != (kind, name):
                yield each
            elif spec is not None:
                each.spec.CopyFrom(spec)
                yield each

    providers = {each.id: each.spec for each in after("provider")}
    access = list_access(session.managers(UsersStub))
    remains = any(_is_administrator(user, providers) and _can_log_in(user, access) for user in after("user"))
    return [] if remains else [LAST_ADMINISTRATOR]


def revocation_warnings(session: Session, user: User, credential_id: str) -> list[str]:
    """Like `lockout_warnings`, if the credentials end whose ids begin with `credential_id`."""
    request = ListCredentialsRequest(user=user.id)
    valid = session.managers(UsersStub).call(lambda stub: stub.ListCredentials, request).credentials
    has_other_way = user.HasField("account") or any(not each.id.startswith(credential_id) for each in valid)
    return [] if has_other_way else lockout_warnings(session, "user", user.spec.name, None)


def _can_log_in(user: User, access: Mapping[str, Access]) -> bool:
    valid = access.get(user.id, Access()).valid
    return not user.spec.disabled and (user.HasField("account") or any(each != Credential.JOB for each in valid))


def _is_administrator(user: User, providers: Mapping[str, IdentityProviderSpec]) -> bool:
    if not user.HasField("account"):
        return user.spec.rights.admin
    provider = providers.get(user.account.provider_id)
    if provider is None:  # its users are removed with it
        return False
    groups = (provider.groups[name] for name in user.account.groups if name in provider.groups)
    return any(each.admin for each in (user.spec.rights, *groups))
