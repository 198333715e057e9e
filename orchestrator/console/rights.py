"""What the pages offer to a user. This only hides links and buttons: the managers decide about each call."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.identity.authorization import Action, allowed, is_member
from swarm.packing import unpacked
from swarm.specs.teams import owns_name
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.client.calls import listed

if TYPE_CHECKING:
    from orchestrator.client.session import Session


@dataclass(frozen=True)
class Rights:
    is_admin: bool = False
    sees_all: bool = False  # also the nodes, and the objects of all teams
    teams: frozenset[str] = frozenset()
    deploys: tuple[TeamSpec, ...] = ()  # some of `teams`

    def may_change(self, name: str) -> bool:
        """Whether the user may change this service or stack, and run commands in its tasks."""
        return self.is_admin or any(owns_name(team, name) for team in self.deploys)

    def may_open(self, path: str) -> bool:
        return {"images": self.sees_all, "node": self.sees_all, "audit": self.is_admin}.get(path, True)

    def __str__(self) -> str:
        if self.sees_all:
            return "admin" if self.is_admin else "viewer"
        return ", ".join(sorted(self.teams))


ADMIN = Rights(is_admin=True, sees_all=True)
VIEWER = Rights(sees_all=True)


def read_rights(session: Session) -> Rights:
    peer = session.peer()
    if not is_member(peer):
        return ADMIN if allowed(peer, Action.CHANGE) else VIEWER
    pages = listed(session.control(stale=True), lambda stub: stub.ListObjects, kind="team")
    specs = (team.spec for page in pages for team in map(unpacked, page.objects) if isinstance(team, Team))
    return Rights(teams=peer.teams, deploys=tuple(spec for spec in specs if spec.name in peer.deploys))
