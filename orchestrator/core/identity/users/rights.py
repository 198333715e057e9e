"""Looks up the rights of a user. A certificate names only a session, so a change of rights applies to the next call. Pure."""

from swarm.basics.errors import Unauthenticated, Unavailable
from swarm.identity.peers import JOINING_GRACE, LOG_IN_AGAIN, Peer, Role
from swarm.identity.users import holding, rights_of
from swarm.v1.users_pb2 import Identity, IdentityProvider, Rights, User

from orchestrator.core.identity.users.credentials import user_of_valid_credential
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams.sources import USER_PREFIX, with_source_rights

MAX_BEHIND = 10.0  # seconds; enough for an election


def granted_rights(snapshot: Snapshot, user: User) -> list[Rights]:
    """The user's own rights, and those of the user's groups at the identity provider."""
    provider = snapshot.table(kinds.PROVIDER).get(user.account.provider_id)
    if provider is None:
        return [user.spec.rights]
    mapped = provider.spec.groups
    return [user.spec.rights, *(mapped[group] for group in user.account.groups if group in mapped)]


def with_current_rights(snapshot: Snapshot, peer: Peer, now: float) -> Peer:
    """The peer with the role and the teams that its user has now. A peer that is no user is returned unchanged.

    Raises Unauthenticated if the session has ended, and Unavailable if this manager has not received it yet."""
    if peer.certified_role is not Role.USER:
        return peer
    if peer.name.startswith(USER_PREFIX):
        return with_source_rights(snapshot, peer)
    credential = snapshot.table(kinds.CREDENTIAL).get(peer.session)
    if credential is None and snapshot.index < peer.session_index and now < peer.issued_at + JOINING_GRACE:
        raise Unavailable("this manager has not received your login yet; try again")
    user = user_of_valid_credential(snapshot, credential, now)
    if user is None or user.spec.disabled:
        raise Unauthenticated(f"the session of {peer.name!r} has ended; {LOG_IN_AGAIN}")
    return holding(peer, granted_rights(snapshot, user))


def refuse_user_if_manager_is_stale(peer: Peer, seconds_behind: float) -> None:
    """Raises Unavailable for a user's call if this manager has had no leader for more than MAX_BEHIND seconds.

    The user's rights may have been removed in that time."""
    if peer.session and seconds_behind > MAX_BEHIND:
        raise Unavailable(
            "this manager has no leader, so it cannot confirm your rights; try again, or run `swarmctl status` on its host"
        )


def identity_of(snapshot: Snapshot, peer: Peer) -> Identity:
    session = snapshot.table(kinds.CREDENTIAL).get(peer.session)
    return Identity(
        name=peer.name,
        rights=rights_of(peer),
        role=peer.role.name.lower(),
        session_id=peer.session,
        session_expires_at=session.expires_at if session else None,
    )


def users_of(snapshot: Snapshot, provider: IdentityProvider) -> list[User]:
    return [user for user in snapshot.table(kinds.USER) if user.account.provider_id == provider.id]


def has_users(snapshot: Snapshot) -> bool:
    """Whether the swarm has a user, or an identity provider through which users can log in."""
    return len(snapshot.table(kinds.USER)) + len(snapshot.table(kinds.PROVIDER)) > 0
