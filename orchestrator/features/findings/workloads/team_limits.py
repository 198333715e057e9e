"""Reports services and volumes that have reached a limit of their team, and teams that have no limits."""

import re
from collections import defaultdict
from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.syntax import wording
from swarm.specs.teams.egress import HOST
from swarm.specs.teams.ownership import ADMINISTRATOR_CAN, owns_name
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, finding

MAX_NAMED = 3  # destinations
FULL_SHARE = 0.98  # of a limit; a write fails before the last byte is used
_DESTINATION = re.compile(r"[0-9]{1,3}(\.[0-9]{1,3}){3}:[0-9]{1,5}")  # one port of one address, and never a subnet

type Reports = list[tuple[types.Node, types.LimitReport]]


def team_limit_findings(snapshot: Snapshot) -> Iterator[Finding]:
    if not snapshot.teams:
        return
    yield from _no_default_team_limits_findings(snapshot.cluster)
    reports: dict[str, Reports] = defaultdict(list)
    for node in snapshot.nodes:
        if node.status.state != types.NODE_STATE_DOWN:
            for report in node.description.limit_reports:
                reports[report.service_id].append((node, report))
    for service in sorted(snapshot.services, key=lambda each: each.spec.name):
        if (team := snapshot.teams.owner_of(service.spec.name)) is None:
            continue
        own = sorted(
            _reports_from_service_nodes(snapshot, service, reports[service.id]), key=lambda pair: node_name(pair[0])
        )
        yield from (_volume_size_limit_finding(team.spec, service, *pair) for pair in own if pair[1].volume)
        if refused := {
            _refused_destination(snapshot, report) for _, report in own if _DESTINATION.fullmatch(report.refused)
        }:
            yield _refused_egress_finding(team.spec, service, sorted(refused))
        yield from _misplaced_task_findings(snapshot, team.spec, service)


def _reports_from_service_nodes(snapshot: Snapshot, service: types.Service, reports: Reports) -> Reports:
    """The reports of the nodes that were given a task of the service."""
    node_ids = {task.node_id for task in snapshot.tasks.of_service(service.id)} if reports else set()
    return [(node, report) for node, report in reports if node.id in node_ids]


def _no_default_team_limits_findings(cluster: types.Cluster | None) -> Iterator[Finding]:
    if cluster and not cluster.spec.HasField("team_limits"):
        yield finding(
            "swarm",
            "",
            "no-team-limits",
            "Teams have no default limits, and can reach private networks and a cloud's credentials",
            f"allow what they need with `{swarmctl('team update --allow-add egress=CIDR TEAM')}`, then run "
            f"`{swarmctl('swarm update --team-limits')}`; "
            f"or confirm that you want no default limits: {swarmctl('swarm update --no-team-limits')}",
        )


def _refused_destination(snapshot: Snapshot, report: types.LimitReport) -> str:
    """The refused destination, in the form that `team update --allow-add egress=` takes."""
    address, _, port = report.refused.partition(":")
    is_gateway = any(address == network.gateway.partition("/")[0] for network in snapshot.networks)
    return f"{HOST}:{port}" if is_gateway else report.refused


def _refused_egress_finding(team: TeamSpec, service: types.Service, destinations: list[str]) -> Finding:
    """The finding for a service whose outgoing connections were refused by its team's network limits.

    It is only a note, because the service may work without these connections."""
    allow = swarmctl("team update --allow-add egress={} {}", destinations[:MAX_NAMED], team.name)
    return finding(
        "service",
        service.spec.name,
        "egress-refused",
        f"could not connect to {some_of(destinations)}: hosts and private networks are closed to team {team.name}",
        f"if the service needs this access (use a subnet if the address can change), {ADMINISTRATOR_CAN}{allow}",
        severity=NOTE,
    )


def _volume_size_limit_finding(
    team: TeamSpec, service: types.Service, node: types.Node, report: types.LimitReport
) -> Finding:
    sizes = f"{wording.memory(report.size_bytes)} of {wording.memory(report.limit_bytes)} on {node_name(node)}"
    is_full = report.size_bytes >= report.limit_bytes * FULL_SHARE
    state = "is nearly at"
    if is_full:
        state = "is full at" if report.is_enforced else "has reached"
    type_, name, problem = "volume", report.volume, f"{state} the size limit of team {team.name} ({sizes})"
    if not owns_name(team, name):  # such as an anonymous one; members would not see its finding
        type_, name, problem = "service", service.spec.name, f"has a volume that {problem}"
    return finding(
        type_,
        name,
        "size-limit",
        problem,
        f"delete files, or {ADMINISTRATOR_CAN}{swarmctl('team update --limit-volume-size BYTES {}', team.name)}",
        severity=CRITICAL if is_full and report.is_enforced else WARNING,
    )


def _misplaced_task_findings(snapshot: Snapshot, team: TeamSpec, service: types.Service) -> Iterator[Finding]:
    """Reports tasks on nodes that their team's constraints exclude.

    As with the service's own constraints, the swarm does not move a running task."""
    constraints = list(map(parse_constraint, team.constraints))
    if not constraints:
        return
    ids = {task.node_id for task in snapshot.tasks.of_service(service.id) if is_wanted(task)}
    nodes = filter(None, map(snapshot.nodes.get, ids))
    if names := sorted(node_name(node) for node in nodes if not all(each.allows(node) for each in constraints)):
        yield finding(
            "service",
            service.spec.name,
            "team-constraint",
            f"still runs on {some_of(names)}, against the constraints of team {team.name}",
            swarmctl("service update --force {}", service.spec.name),
            severity=NOTE,
        )
