"""Converts between the `Rights` of messages and those of a `Peer`."""

from collections.abc import Sequence
from dataclasses import replace

from swarm.identity.peers import Peer, Role
from swarm.v1.users_pb2 import Membership, Rights


def holding(user: Peer, rights: Sequence[Rights]) -> Peer:
    """The user with all of these rights."""
    memberships = [membership for each in rights for membership in each.teams]
    deploys = frozenset(each.team for each in memberships if each.deploy)
    is_viewer = any(each.viewer for each in rights) and not deploys
    return replace(
        user,
        role=Role.ADMIN if any(each.admin for each in rights) else Role.VIEWER if is_viewer else Role.USER,
        teams=frozenset(each.team for each in memberships),
        deploys=deploys,
    )


def rights_of(peer: Peer) -> Rights:
    return Rights(
        admin=peer.role in (Role.ADMIN, Role.MANAGER, Role.LOCAL),
        viewer=peer.role is Role.VIEWER,
        teams=[Membership(team=team, deploy=team in peer.deploys) for team in sorted(peer.teams)],
    )
