"""Asks the managers for what a page shows.

All reads accept the response of one manager's own copy of the state. So the page also works while there is no leader, and does
not burden the leader.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from swarm.basics.errors import FailedPrecondition, NotFound, Unavailable
from swarm.basics.names import DEFAULT_NETWORK, PREDEFINED_NETWORKS, STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import overview_pb2 as overview
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release
from swarm.v1.teams_pb2 import TeamSpec
from swarm.v1.users_pb2_grpc import UsersStub

from orchestrator.client.calls import listed, task_pages
from orchestrator.client.objects import network_names
from orchestrator.client.teams import list_teams, owner_of
from orchestrator.console.curve import SPANS, Curves, draw_all
from orchestrator.console.health import Health
from orchestrator.console.rights import ADMIN, Rights, read_rights
from orchestrator.console.usage import Usage
from orchestrator.wording.objects import manager_statuses
from orchestrator.wording.releases import predecessor

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.overview_pb2_grpc import OverviewStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session

type Points = Sequence[control.HealthPoint]
CURVES_PERIOD = 60  # seconds; the managers add a point to each curve at most once a minute
AUDIT_FILTERS = ("user", "type", "name")
AUDIT_PAGE = 100  # records


class Managers(NamedTuple):
    """Connections to the managers."""

    control: Caller[ControlStub]  # reads may be stale
    overview: Caller[OverviewStub]
    rights: Rights
    users: Caller[UsersStub]

    @classmethod
    def of(cls, session: Session) -> Managers:
        return cls(session.control(stale=True), session.overview(), read_rights(session), session.managers(UsersStub))


class NamedTask(NamedTuple):
    """A task with the names of its node and its image."""

    task: types.Task
    names: control.TaskNames


@dataclass(frozen=True)
class Cluster:
    """What the overview shows."""

    info: control.GetInfoResponse
    nodes: Sequence[types.Node] = ()
    manager_statuses: Mapping[str, str] = field(default_factory=dict)  # by node id
    services: Sequence[control.ServiceSummary] = ()
    tasks: Sequence[NamedTask] = ()  # those that should run
    curves: Curves = Curves(SPANS[0], {})  # noqa: RUF009 – immutable
    findings: Sequence[overview.Finding] | None = ()  # None: unknown
    usage: Usage = Usage()  # noqa: RUF009 – immutable
    rights: Rights = ADMIN
    teams: Sequence[TeamSpec] = ()
    forecast: str = ""


@dataclass(frozen=True)
class StackDetails:
    """What the page of a stack shows."""

    now: float
    name: str
    services: Sequence[control.ServiceSummary]
    history: control.GetStackResponse
    curves: Curves
    rights: Rights
    findings: Sequence[overview.Finding] | None = ()  # None: unknown
    team: str = ""
    has_leader: bool = True


@dataclass(frozen=True)
class ReleaseDetails:
    """What the page of a release shows."""

    release: Release
    before: Release | None  # the one that it replaced
    releases: Sequence[Release]  # all of the stack


@dataclass(frozen=True)
class ServiceDetails:
    """What the page of a service shows."""

    now: float  # wall clock
    summary: control.ServiceSummary
    tasks: Sequence[NamedTask] = ()  # also those that exited
    revisions: Sequence[types.ServiceRevision] = ()  # the newest first
    health: Points = ()
    neighbours: Mapping[str, Sequence[str]] = field(default_factory=dict)  # the other services on each of its networks
    rights: Rights = ADMIN
    usage: Usage = Usage()  # noqa: RUF009 – immutable
    findings: Sequence[overview.Finding] | None = ()  # None: unknown
    team: str = ""
    network_names: Mapping[str, str] = field(default_factory=dict)  # by id
    can_roll_back: bool = False
    has_leader: bool = True


@dataclass(frozen=True)
class NodeDetails:
    """What the page of a node shows."""

    node: types.Node
    manager_status: str = ""
    tasks: Sequence[NamedTask] = ()
    rights: Rights = ADMIN
    usage: Usage = Usage()  # noqa: RUF009 – immutable
    only_here: str = ""  # what no other node has
    has_leader: bool = True


def state_index(connections: Managers) -> tuple[str, int, str]:
    """A value that changes if and only if the swarm's state changes, or another manager responds or leads."""
    info = connections.control.call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    return info.node_id, info.raft.applied_index, info.leader_id


def has_leader(connections: Managers) -> bool:
    _, _, leader_id = state_index(connections)
    return bool(leader_id)


class CurveReader:
    """Reads and draws the curves of all services. In a large swarm, this is most of the work of showing it. So all pages share
    the curves, and they stay the same for a minute."""

    def __init__(self) -> None:
        self._period = 0
        self._curves = Curves(SPANS[0], {})

    def read(self, managers: Caller[ControlStub], now: float) -> Curves:
        period = int(now // CURVES_PERIOD)
        if period != self._period:
            self._curves = draw_all(_health(managers), now)
            self._period = period
        return self._curves


def read_cluster(connections: Managers, curves: CurveReader, usage: Usage, now: float) -> Cluster:
    managers = connections.control
    info = managers.call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    nodes: list[types.Node] = []
    statuses: dict[str, str] = {}
    if connections.rights.sees_all:
        for page in listed(managers, lambda stub: stub.ListNodes):
            nodes.extend(page.nodes)
            statuses = manager_statuses(page)
    services = read_services(managers)
    tasks = without_past_runs(_tasks(managers, control.Filter(key="desired-state", value="running")))
    tasks += _stopping_on(managers, [node.id for node in nodes if node.spec.availability == types.AVAILABILITY_DRAIN])
    findings = read_findings(connections)
    drawn, teams = curves.read(managers, now), list_teams(managers)
    forecast = _forecast(connections) if findings is not None and all(each.note for each in findings) else ""
    return Cluster(info, nodes, statuses, services, tasks, drawn, findings, usage, connections.rights, teams, forecast)


def _forecast(connections: Managers) -> str:
    request = overview.ForecastRequest(brief=True, may_be_old=True)
    with suppress(Unavailable, FailedPrecondition):  # the last one: the swarm is too large for a forecast
        return connections.overview.call(lambda stub: stub.GetForecast, request).summary
    return ""


def read_service(connections: Managers, reference: str, usage: Usage, now: float) -> ServiceDetails:
    """Reads what a service's page shows. Raises NotFound."""
    managers = connections.control
    summary = read_summary(managers, reference)
    id_ = summary.service.id
    listing = managers.call(lambda stub: stub.ListRevisions, control.GetRequest(reference=id_))
    revisions, can_roll_back = listing.revisions, bool(listing.rollback_id)
    tasks = _tasks(managers, control.Filter(key="service", value=id_))
    health = _health(managers, id_).get(id_, ())
    names = network_names(managers)
    neighbours = _neighbours(managers, summary.service, names)
    team = owner_of(list_teams(managers), summary.service.spec.name)
    findings = read_findings(connections)
    return ServiceDetails(
        now,
        summary,
        tasks,
        revisions,
        health,
        neighbours,
        connections.rights,
        usage,
        findings,
        team,
        names,
        can_roll_back,
        has_leader(connections),
    )


def read_node(connections: Managers, reference: str, usage: Usage) -> NodeDetails:
    """Reads what a node's page shows. Raises NotFound."""
    managers = connections.control
    node = managers.call(lambda stub: stub.GetNode, control.GetRequest(reference=reference)).node
    members = managers.call(lambda stub: stub.ListNodes, control.ListRequest(page_size=1))
    tasks = _tasks(
        managers, control.Filter(key="node", value=node.id), control.Filter(key="desired-state", value="running")
    )
    tasks += _stopping_on(managers, [node.id])
    status = manager_statuses(members).get(node.id, "")
    only_here = _only_on(connections, node.id) if members.leader_id and connections.rights.sees_all else ""
    return NodeDetails(
        node, status, without_past_runs(tasks), connections.rights, usage, only_here, has_leader=bool(members.leader_id)
    )


def _only_on(connections: Managers, node_id: str) -> str:
    request = overview.MaintenanceRequest(reference=node_id, only_data=True)
    with suppress(Unavailable):  # the leader was lost a moment ago
        return connections.overview.call(lambda stub: stub.GetMaintenance, request).only_here
    return ""


def read_stack(connections: Managers, name: str, curves: CurveReader, now: float) -> StackDetails:
    """Reads what a stack's page shows. Raises NotFound."""
    managers = connections.control
    services = read_services(managers, control.Filter(key="label", value=f"{STACK_LABEL}={name}"))
    history = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    if not services and not history.releases and not history.source.id:
        raise NotFound(f"nothing found in stack: {name}")
    findings = read_findings(connections)
    team = owner_of(list_teams(managers), name)
    return StackDetails(
        now,
        name,
        services,
        history,
        curves.read(managers, now),
        connections.rights,
        findings,
        team,
        has_leader(connections),
    )


def read_release(managers: Caller[ControlStub], stack: str, number: int) -> ReleaseDetails:
    """Reads a release and its predecessor, with the contents of both. Raises NotFound."""

    def read(*with_contents: int) -> ReleaseDetails:
        request = control.GetRequest(reference=stack, releases=with_contents)
        releases = managers.call(lambda stub: stub.GetStack, request).releases
        release = next((each for each in releases if each.number == number), None)
        if release is None:
            raise NotFound(f'stack "{stack}" has no release {number}; choose one on the page of the stack')
        return ReleaseDetails(release, predecessor(release, releases), releases)

    return read(number, (read().before or Release()).number)


def read_summary(managers: Caller[ControlStub], reference: str) -> control.ServiceSummary:
    """Reads the summary of a service. Raises NotFound."""
    return managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary


def read_task(managers: Caller[ControlStub], reference: str) -> NamedTask:
    """Reads a task with the names of its service and node. Raises NotFound."""
    found = managers.call(lambda stub: stub.GetTask, control.GetRequest(reference=reference))
    return NamedTask(found.task, found.names)


def read_routes(managers: Caller[ControlStub]) -> list[control.RouteSummary]:
    return [summary for page in listed(managers, lambda stub: stub.ListRoutes) for summary in page.routes]


def read_audit(connections: Managers, wanted: Mapping[str, str], before: int) -> overview.ListAuditResponse:
    """A page of the records that match the filters."""
    filters = [control.Filter(key=key, value=value) for key, value in wanted.items()]
    request = overview.ListAuditRequest(filters=filters, limit=AUDIT_PAGE, before=before)
    return connections.overview.call(lambda stub: stub.ListAudit, request)


def read_services(managers: Caller[ControlStub], *filters: control.Filter) -> list[control.ServiceSummary]:
    return [summary for page in listed(managers, lambda stub: stub.ListServices, filters) for summary in page.services]


def _tasks(managers: Caller[ControlStub], *filters: control.Filter) -> list[NamedTask]:
    pages = task_pages(managers, filters, with_exited=True)
    return [NamedTask(*pair) for page in pages for pair in zip(page.tasks, page.names, strict=True)]


def _stopping_on(managers: Caller[ControlStub], node_ids: Sequence[str]) -> list[NamedTask]:
    """The tasks that are marked for shutdown, and still run on those of these nodes that are up."""
    filters = [control.Filter(key="node", value=id_) for id_ in node_ids]
    running = _tasks(managers, *filters, control.Filter(key="current-state", value="running")) if filters else []
    return [
        each for each in running if each.task.desired_state > types.TASK_STATE_RUNNING and not each.names.node_problem
    ]


def _health(managers: Caller[ControlStub], *service_ids: str) -> dict[str, Points]:
    request = control.ListServiceHealthRequest(service_ids=service_ids)
    response = managers.call(lambda stub: stub.ListServiceHealth, request)
    return {each.service_id: each.points for each in response.services}


def read_findings(connections: Managers) -> Sequence[overview.Finding] | None:
    """Reads the findings of the leader, or of any manager if there is no leader. None if they are unknown."""
    request = overview.GetStatusRequest(stale=not has_leader(connections))
    with suppress(Unavailable):  # the leader was lost a moment ago
        return connections.overview.call(lambda stub: stub.GetStatus, request).findings
    return None


def read_health(connections: Managers) -> Health:
    return Health(read_findings(connections), has_leader=has_leader(connections))


def _neighbours(
    managers: Caller[ControlStub], service: types.Service, names: Mapping[str, str]
) -> dict[str, list[str]]:
    """The names of its networks, and of the other services on each."""
    own = _networks(service, names)
    found: dict[str, list[str]] = {name: [] for name in own}
    for other in (summary.service for summary in read_services(managers)):
        if other.id != service.id:
            for name in own & _networks(other, names):
                found[name].append(other.spec.name)
    return found


def _networks(service: types.Service, names: Mapping[str, str]) -> set[str]:
    """The names of the service's overlay networks."""
    attached = {names.get(each.network, each.network) for each in service.spec.task.networks}
    return (attached or {DEFAULT_NETWORK}) - set(PREDEFINED_NETWORKS)


def without_past_runs(tasks: Sequence[NamedTask]) -> list[NamedTask]:
    """Leaves out the tasks that exited in earlier runs of jobs. Managers keep them for their logs."""
    newest: dict[str, int] = {}
    for task, _ in tasks:
        newest[task.service_id] = max(task.run, newest.get(task.service_id, 0))
    return [
        each
        for each in tasks
        if each.task.status.state <= types.TASK_STATE_RUNNING or each.task.run == newest[each.task.service_id]
    ]
