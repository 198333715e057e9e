"""Looks up the rights of a user. A certificate names only a session, so a change of rights applies to the next call. Pure."""

from __future__ import annotations

from dataclasses import replace

from swarm.clock import seconds_of
from swarm.errors import Unauthenticated, Unavailable
from swarm.identity.peers import JOINING_GRACE, Peer, Role
from swarm.v1.users_pb2 import Rights, User

from orchestrator.store import Snapshot, kinds


def granted(snapshot: Snapshot, user: User) -> list[Rights]:
    """The user's own rights, and those of the user's groups at the identity provider."""
    provider = snapshot.table(kinds.PROVIDER).get(user.account.provider_id)
    if provider is None:
        return [user.spec.rights]
    mapped = provider.spec.groups
    return [user.spec.rights, *(mapped[group] for group in user.account.groups if group in mapped)]


def with_rights(snapshot: Snapshot, peer: Peer, now: float) -> Peer:
    """A user with the current role and teams. Any other peer is returned as it is.

    Raises Unauthenticated if the session has ended, and Unavailable if it is newer than this replica."""
    if peer.certified_role is not Role.USER:
        return peer
    credential = snapshot.table(kinds.CREDENTIAL).get(peer.session)
    if credential is None and snapshot.index < peer.session_index and now < peer.issued_at + JOINING_GRACE:
        raise Unavailable("this manager has not received your login yet; try again")
    user = None
    if credential is not None and now < seconds_of(credential.expires_at):
        user = snapshot.table(kinds.USER).get(credential.user_id)
    if user is None or user.spec.disabled:
        raise Unauthenticated(f"the session of {peer.name!r} has ended; log in again with `swarmctl user login`")
    rights = granted(snapshot, user)
    memberships = [membership for each in rights for membership in each.teams]
    return replace(
        peer,
        role=Role.ADMIN if any(each.admin for each in rights) else Role.USER,
        teams=frozenset(each.team for each in memberships),
        deploys=frozenset(each.team for each in memberships if each.deploy),
    )
