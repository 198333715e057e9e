"""The table of teams, and the rule that no two teams own the same thing."""

from collections.abc import Iterable, Iterator

from swarm.basics.errors import AlreadyExists
from swarm.specs.teams.ownership import SEPARATORS, owns_domain, owns_name, owns_port, owns_repository, prefixes_of
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.store.rules import check_name_is_unique
from orchestrator.core.store.tables import Editor, IndexKey, Table


class TeamTable(Table[Team]):
    """Teams, by name and by the prefixes of the object names that they own."""

    __slots__ = ()

    def specs_of_teams(self, names: Iterable[str]) -> list[TeamSpec]:
        return [team.spec for name in sorted(names) for team in self.named(name)]

    def owner_of(self, name: str) -> Team | None:
        """The team that owns a name. A team with the prefix `shop` owns `shop`, and names like `shop_web` and `shop-db`."""
        ends = (end for end, character in enumerate(f"{name}.") if character in SEPARATORS) if self else ()
        return next((team for end in ends for team in self._find("prefix", name[:end])), None)

    @staticmethod
    def index_keys(obj: Team) -> Iterable[IndexKey]:
        return [("all", True), ("name", obj.spec.name), *(("prefix", prefix) for prefix in prefixes_of(obj.spec))]


def check_team(teams: Editor[Team], old: Team | None, new: Team) -> None:
    """Raises AlreadyExists if another team has this name, or owns one of its prefixes, domains, ports or repositories."""
    check_name_is_unique(teams, old, new)
    for other in filter(None, map(teams.get, sorted(set(teams.find("all", True)) - {new.id}))):
        if shared := (
            *_describe_shared_resources(new.spec, other.spec),
            *_describe_shared_resources(other.spec, new.spec),
        ):
            raise AlreadyExists(
                f'team "{new.spec.name}" would share the {shared[0]} with team "{other.spec.name}"; '
                "choose one that no other team owns"
            )


def _describe_shared_resources(team: TeamSpec, other: TeamSpec) -> Iterator[str]:
    """The prefixes, domains, ports and repositories of `team` that `other` owns too."""
    yield from (f"name {each}" for each in prefixes_of(team) if owns_name(other, each))
    yield from (f"domain {each}" for each in team.domains if owns_domain(other, each))
    yield from (f"port {each.first}" for each in team.ports if owns_port(other, each.first))
    yield from (f"repository {each}" for each in team.repositories if owns_repository(other, each))
