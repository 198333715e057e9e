"""The list of teams, and the page of one. Pure."""

from collections.abc import Iterator

from swarm.specs.teams.ownership import owns_name, prefixes_of, show_ports
from swarm.v1.teams_pb2 import TeamSpec
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.console.markup import Markup, Page, Region, breakable, tag, titled
from orchestrator.console.pages.overview import service_row
from orchestrator.console.pages.parts import Row, above, block, facts, heading, health_pill, service_links, table
from orchestrator.console.pages.users import invitation_form, user_table
from orchestrator.console.paths import team_path
from orchestrator.console.people import TeamDetails, Teams, Users
from orchestrator.wording.teams import usage_rows


def teams_page(found: Teams) -> Page:
    def row(team: TeamSpec) -> Row:
        own = [each for each in found.services if owns_name(team, each.service.spec.name)]
        cells = (
            tag("a", tag("strong", team.name), href=team_path(team.name)),
            health_pill(found.health.worst(own)),
            breakable(", ".join(team.domains)),
            service_links(sorted(each.service.spec.name for each in own)),
        )
        return Row(cells)

    rows = {team.name: row(team) for team in found.teams}
    nothing = "There is no team. `swarmctl team create` creates one."
    return titled("Teams", table("teams", ("Team", "Health", "Domains", "Services"), rows, nothing))


def team_page(details: TeamDetails, traffic: Traffic | None) -> Page:
    team = details.spec
    services = {
        f"s-{each.service.id}": service_row(each, details.health, details.curves, None, traffic)
        for each in details.health.unhealthy_first(details.services)
    }
    quotas = {row[0]: Row(row) for row in usage_rows(details.usage)} if details.usage else {}
    nothing = {"s-none": tag("li", "The team has no services.", id="s-none", class_="empty")}
    return Page(
        f"Team {team.name}",
        (
            heading((above(("Teams", "teams")), tag("h1", f"Team {team.name}"))),
            Region("services", services or nothing, "ul", {"class": "services"}),
            tag("h2", "Quotas and limits"),
            table("quotas", ("Resource", "Used", "Limit"), quotas, "The managers have no leader."),
            tag("h2", "Settings"),
            block("settings", facts((name, value) for name, value in _settings(team) if value)),
            *(() if details.users is None else _members(team, details.users)),
        ),
    )


def _settings(team: TeamSpec) -> Iterator[tuple[str, str]]:
    yield "Prefixes", ", ".join(prefixes_of(team))
    yield "Domains", ", ".join(team.domains)
    yield "Ports", ", ".join(map(show_ports, team.ports))
    yield "Repositories", ", ".join(team.repositories)
    yield "Networks", ", ".join(team.networks)
    yield "Allowed", ", ".join(team.allowed)
    yield "Denied", ", ".join(team.denied)
    yield "Constraints", ", ".join(team.constraints)


def _members(team: TeamSpec, found: Users) -> tuple[Markup | Region, ...]:
    members = [user for user in found.users if any(each.team == team.name for each in user.spec.rights.teams)]
    has_groups = any(user.account.groups for user in found.users)
    note = tag("p", "The groups of an identity provider may add members.", class_="note") if has_groups else None
    return (
        heading((tag("h2", "Members"), note), invitation_form([team], admin=False)),
        user_table(members, found, "The team has no members."),
    )
