"""`swarmctl team create | ls | inspect | update | usage | key | rm`."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.images.rights import parse_repository
from swarm.specs.networking.domains import WILDCARD, parse_domain
from swarm.specs.networking.ports import port_range
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.syntax import quantities
from swarm.specs.syntax.removals import what_matches
from swarm.specs.teams.egress import parse_subnet
from swarm.specs.teams.limits import LIMITS
from swarm.specs.teams.ownership import gives_root, prefixes_of, show_ports
from swarm.specs.teams.quotas import MEASURES
from swarm.v1.teams_pb2 import GetAgeKeyRequest, ListTeamUsageRequest, PortRange, Team, TeamSpec

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.output import SwarmListOptions
from orchestrator.cli.invocation import session
from orchestrator.cli.objects.generic import ChangeFlags, NewFlags, ObjectCommands
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording.teams import usage_rows

_Many = list[str] | None  # typer cannot read a `type` statement
_SETTING = "SETTING[=VALUE]"


def _flag(name: str, metavar: str, help_: str) -> Any:
    return typer.Option(name, metavar=metavar, help=help_)


@dataclass
class QuotaFlags:
    quota_replicas: Annotated[str | None, _flag("--quota-replicas", "N", "Replicas of all services; 0: no quota")] = (
        None
    )
    quota_memory: Annotated[str | None, _flag("--quota-memory", "BYTES", "Sum of their memory limits")] = None
    quota_cpu: Annotated[str | None, _flag("--quota-cpu", "CPUS", "Sum of their CPU limits")] = None
    quota_secrets: Annotated[str | None, _flag("--quota-secrets", "BYTES", "Sum of its secrets and configs")] = None
    limit_pids: Annotated[str | None, _flag("--limit-pids", "N", "Processes of each task; 0: no limit")] = None
    limit_log_size: Annotated[str | None, _flag("--limit-log-size", "BYTES", "Log of each task")] = None
    limit_build_memory: Annotated[str | None, _flag("--limit-build-memory", "BYTES", "Memory of a build step")] = None
    limit_volume_size: Annotated[str | None, _flag("--limit-volume-size", "BYTES", "Size of each volume")] = None


@dataclass
class CreateFlags(QuotaFlags, NewFlags):
    prefix: Annotated[_Many, _flag("--prefix", "NAME", "Own names with this prefix, besides the team's name")] = None
    domain: Annotated[_Many, _flag("--domain", "DOMAIN", "Own a domain and its subdomains")] = None
    port: Annotated[_Many, _flag("--port", "PORT[-PORT]", "Own published ports")] = None
    repository: Annotated[_Many, _flag("--repository", "REGISTRY/PATH", "Own the images below this path")] = None
    network: Annotated[_Many, _flag("--network", "NAME", "Let services join a network of others")] = None
    constraint: Annotated[_Many, _flag("--constraint", "EXPRESSION", "Where its tasks run: node.role==worker")] = None
    deny: Annotated[_Many, _flag("--deny", "CIDR", "Close a subnet to its tasks and builds")] = None
    allow: Annotated[_Many, _flag("--allow", _SETTING, "Allow a setting, as its refusal names it")] = None


@dataclass
class UpdateFlags(QuotaFlags, ChangeFlags):
    prefix_add: Annotated[_Many, _flag("--prefix-add", "NAME", "Own names that begin so")] = None
    prefix_rm: Annotated[_Many, _flag("--prefix-rm", "NAME", "Remove a prefix")] = None
    domain_add: Annotated[_Many, _flag("--domain-add", "DOMAIN", "Own a domain and its subdomains")] = None
    domain_rm: Annotated[_Many, _flag("--domain-rm", "DOMAIN", "Remove a domain")] = None
    port_add: Annotated[_Many, _flag("--port-add", "PORT[-PORT]", "Own published ports")] = None
    port_rm: Annotated[_Many, _flag("--port-rm", "PORT[-PORT]", "Remove ports, as they were added")] = None
    repository_add: Annotated[_Many, _flag("--repository-add", "REGISTRY/PATH", "Own the images below this path")] = (
        None
    )
    repository_rm: Annotated[_Many, _flag("--repository-rm", "REGISTRY/PATH", "Remove a repository")] = None
    network_add: Annotated[_Many, _flag("--network-add", "NAME", "Let services join a network of others")] = None
    network_rm: Annotated[_Many, _flag("--network-rm", "NAME", "Remove a network")] = None
    constraint_add: Annotated[
        _Many, _flag("--constraint-add", "EXPRESSION", "Run the team's tasks only on nodes that match")
    ] = None
    constraint_rm: Annotated[_Many, _flag("--constraint-rm", "EXPRESSION", "Remove a constraint")] = None
    deny_add: Annotated[_Many, _flag("--deny-add", "CIDR", "Close a subnet to its tasks and builds")] = None
    deny_rm: Annotated[_Many, _flag("--deny-rm", "CIDR", "Remove a denied subnet")] = None
    allow_add: Annotated[_Many, _flag("--allow-add", _SETTING, "Allow a setting, as its refusal names it")] = None
    allow_rm: Annotated[_Many, _flag("--allow-rm", _SETTING, "Forbid a setting again; running services keep it")] = None


def _ports(text: str) -> PortRange:
    if not (ports := port_range(text)):
        raise InvalidArgument(f"{text[:80]!r} is not a port or a range of ports; write 8080 or 8000-8099")
    return PortRange(first=ports[0], last=ports[-1])


def _constraint(text: str) -> str:
    constraint = parse_constraint(text)
    return f"{constraint.key}{'==' if constraint.equal else '!='}{constraint.value}"


# For each flag: the field of `TeamSpec`, and the parser of its values.
_LISTS: Mapping[str, tuple[str, Callable[[str], Any]]] = {
    "prefix": ("prefixes", str),
    "domain": ("domains", lambda text: parse_domain(text).removeprefix(WILDCARD)),
    "port": ("ports", _ports),
    "repository": ("repositories", parse_repository),
    "network": ("networks", str),
    "constraint": ("constraints", _constraint),
    "deny": ("denied", lambda text: str(parse_subnet(text))),
    "allow": ("allowed", str),
}


def _new_spec(flags: CreateFlags) -> TeamSpec:
    spec = TeamSpec()
    for flag in _LISTS:
        _edit(spec, flag, getattr(flags, flag) or (), ())
    _set_quota(spec, flags)
    return spec


def _change(spec: TeamSpec, flags: UpdateFlags) -> None:
    for flag in _LISTS:
        _edit(spec, flag, getattr(flags, f"{flag}_add") or (), getattr(flags, f"{flag}_rm") or ())
    _set_quota(spec, flags)


def _edit(spec: TeamSpec, flag: str, added: Iterable[str], removed: Iterable[str]) -> None:
    field, parse = _LISTS[flag]
    values = getattr(spec, field)
    for text in removed:
        if parse(text) not in values:  # the administrator would believe that a right is gone
            advice = what_matches(f"--{flag}-rm", text, list(map(show_ports if flag == "port" else str, values)))
            raise NotFound(f"--{flag}-rm: team {spec.name} has no entry {text[:80]!r}; {advice}")
        values.remove(parse(text))
    for value in map(parse, added):
        if value not in values:
            values.append(value)
            if flag == "allow" and gives_root(value):
                output.note(f"Warning: with {value}, the members of this team can become root on the hosts")


def _set_quota(spec: TeamSpec, flags: QuotaFlags) -> None:
    if flags.quota_replicas is not None:
        spec.quota.replicas = quantities.count(flags.quota_replicas, "--quota-replicas")
    if flags.quota_memory is not None:
        spec.quota.memory_bytes = quantities.byte_count(flags.quota_memory, "--quota-memory")
    if flags.quota_cpu is not None:
        spec.quota.nano_cpus = quantities.nano_cpus(flags.quota_cpu, "--quota-cpu")
    if flags.quota_secrets is not None:
        spec.quota.file_bytes = quantities.byte_count(flags.quota_secrets, "--quota-secrets")
    for field, limit in LIMITS.items():
        if (text := getattr(flags, f"limit_{limit.flag}".replace("-", "_"))) is not None:
            parse = quantities.count if field == "pids" else quantities.byte_count
            setattr(spec.limits, field, parse(text, f"--limit-{limit.flag}"))


def _limits(team: Team) -> str:
    """Shows the limits that an administrator has set for the team."""
    given = ((LIMITS[field.name], amount) for field, amount in team.spec.limits.ListFields())
    return ", ".join(f"{limit.flag} {limit.show(amount) if amount else 'none'}" for limit, amount in given)


def _quota(team: Team) -> str:
    amounts = ((measure, getattr(team.spec.quota, field)) for field, measure in MEASURES.items())
    return ", ".join(f"{measure.show(amount)} {measure.noun}" for measure, amount in amounts if amount)


_TEAMS = ObjectCommands(
    "team",
    {"DOMAINS": lambda team: ", ".join(team.spec.domains)},
    details={
        "Prefixes": lambda team: ", ".join(prefixes_of(team.spec)),
        "Ports": lambda team: ", ".join(map(show_ports, team.spec.ports)),
        "Repositories": lambda team: ", ".join(team.spec.repositories),
        "Networks": lambda team: ", ".join(team.spec.networks),
        "Allowed": lambda team: ", ".join(team.spec.allowed),
        "Denied": lambda team: ", ".join(team.spec.denied),
        "Constraints": lambda team: ", ".join(team.spec.constraints),
        "Quota": _quota,
        "Limits": _limits,
    },
)
ls, inspect, rm = _TEAMS.ls(), _TEAMS.inspect(), _TEAMS.rm()
create, update = _TEAMS.create(CreateFlags, _new_spec), _TEAMS.update(UpdateFlags, _change)


@takes(SwarmListOptions)
def usage(
    context: typer.Context,
    teams: Annotated[
        list[str] | None,
        typer.Argument(metavar="[TEAM…]", help="Names or ids", autocompletion=completion.names_of("team")),
    ] = None,
    *,
    options: SwarmListOptions,
) -> None:
    """Show the quotas and limits of teams, and how much of them they use."""
    request = ListTeamUsageRequest(references=teams)
    response = session(context).overview().call(lambda stub: stub.ListTeamUsage, request)
    rows = [(team.name, *row) for team in response.teams for row in usage_rows(team)]
    output.print_list(
        options,
        ("TEAM", "RESOURCE", "USED", "LIMIT"),
        rows,
        row=list,
        identity=lambda row: row[0],
        document=lambda row: dict(zip(("team", "resource", "used", "limit"), row, strict=True)),
    )


def key(
    context: typer.Context,
    team: Annotated[
        str,
        typer.Argument(
            metavar="[TEAM]", help="Name or id", show_default=False, autocompletion=completion.names_of("team")
        ),
    ] = "",
) -> None:
    """Print the public age key with which SOPS encrypts files for the stacks of a team.

    Without TEAM, a member gets the key of their team. Others get the swarm's key, for the stacks of no team.
    """
    response = session(context).control().call(lambda stub: stub.GetAgeKey, GetAgeKeyRequest(reference=team))
    output.line(response.public_key)
