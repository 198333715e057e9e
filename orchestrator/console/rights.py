"""What the pages offer to a user. This only hides links and buttons: the managers decide about each call."""

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.identity.authorization import Action, allowed, is_team_member
from swarm.specs.teams.ownership import owns_name
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.client.objects import list_objects

if TYPE_CHECKING:
    from orchestrator.client.session import Session


@dataclass(frozen=True)
class Rights:
    is_admin: bool = False
    sees_all: bool = False  # also the nodes, and the objects of all teams
    teams: frozenset[str] = frozenset()
    deploys: tuple[TeamSpec, ...] = ()  # some of `teams`

    def may_change(self, name: str) -> bool:
        """Whether the user may change this service, stack or secret, and run commands in its tasks."""
        return self.is_admin or any(owns_name(team, name) for team in self.deploys)

    def may_open(self, path: str) -> bool:
        if path in ("audit", "users", "user"):
            return self.is_admin
        return self.sees_all or path not in ("images", "node")

    def digest(self) -> str:
        """A short digest that differs if the rights do."""
        held = (self.is_admin, self.sees_all, sorted(self.teams), sorted(team.name for team in self.deploys))
        return hashlib.sha256(repr(held).encode()).hexdigest()[:12]

    def __str__(self) -> str:
        if self.sees_all:
            return "admin" if self.is_admin else "viewer"
        return ", ".join(sorted(self.teams))


ADMIN = Rights(is_admin=True, sees_all=True)
VIEWER = Rights(sees_all=True)


def read_rights(session: Session) -> Rights:
    peer = session.peer()
    if not is_team_member(peer):
        return ADMIN if allowed(peer, Action.CHANGE) else VIEWER
    specs = (team.spec for team in list_objects(session.control(stale=True), "team"))
    return Rights(teams=peer.teams, deploys=tuple(spec for spec in specs if spec.name in peer.deploys))
