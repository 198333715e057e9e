"""What a dashboard is about, within what its caller sees. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied
from swarm.basics.names import STACK_LABEL
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer
from swarm.specs.teams.ownership import SEPARATORS, prefixes_of
from swarm.v1 import types_pb2 as types
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest

from orchestrator.core.queries.lookup import find_node, find_service, name_of_task
from orchestrator.core.queries.scraping import scrape_settings_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.visibility import VisibilityFilter, visible_snapshot
from orchestrator.monitoring.panels import definitions, model

MAX_FAILURES = 5
MAX_STACKS = 20


@dataclass(frozen=True)
class Scope:
    """What a dashboard is about, as far as the caller may see it.

    `service_pattern` and `node_pattern` are the values of the queries' variables."""

    type: str
    panels: model.Dashboard
    visibility: VisibilityFilter
    seen: Snapshot
    name: str = ""
    services: Sequence[str] = ()  # of a stack or a service
    service_pattern: str = model.ANY
    node_pattern: str = model.ANY
    failures: Sequence[Dashboard.Failure] = ()
    stacks: Sequence[str] = ()  # whose dashboards it links to
    ports: Sequence[int] = ()  # at which a service exports its own metrics

    def has_dashboard(self, type_: str, name: str) -> bool:
        """Whether the caller sees a node or service of this name.

        Prometheus also knows removed services and nodes, and the console's route."""
        return bool((self.seen.nodes if type_ == "node" else self.seen.services).named(name))

    def includes(self, type_: str, name: str) -> bool:
        """Whether an alert about this subject belongs on the dashboard."""
        if not self.visibility.sees(type_, name):
            return False
        if self.type == "swarm":
            return True
        if self.type == "node":
            return type_ in ("node", "manager") and name == self.name
        return (type_, name) == (self.type, self.name) or (type_ == "service" and name in self.services)


def scope_of(snapshot: Snapshot, caller: Peer, request: DashboardRequest, since: float) -> Scope:
    """What the requested dashboard covers for this caller.

    Its failures are those after the wall-clock time `since`. Raises InvalidArgument, NotFound or PermissionDenied."""
    type_ = request.type or "swarm"
    if type_ not in definitions.BY_TYPE:
        raise InvalidArgument(f"there is no dashboard {type_!r}; choose one of {', '.join(definitions.BY_TYPE)}")
    panels, seen, visibility = (
        definitions.BY_TYPE[type_],
        visible_snapshot(snapshot, caller),
        VisibilityFilter(snapshot, caller),
    )
    if is_team_member(caller):
        panels = panels.for_members()
    if type_ == "swarm":
        failures = _failures(seen, list(seen.tasks), since)
        pattern, stacks = _own_services(snapshot, caller), _stacks(seen.services)
        return Scope("swarm", panels, visibility, seen, service_pattern=pattern, failures=failures, stacks=stacks)
    if type_ == "node":
        if is_team_member(caller):
            raise PermissionDenied("members of teams have no dashboards of nodes; ask an administrator")
        node = find_node(seen, request.name)
        failures = _failures(seen, [task for task in seen.tasks if task.node_id == node.id], since)
        name = node_name(node)
        return Scope("node", panels, visibility, seen, name, node_pattern=model.one_of([name]), failures=failures)
    if type_ == "stack":
        name, services = request.name, list(_of_stack(seen, request.name))
        if not services:
            raise NotFound(f"nothing found in stack: {name}")
    else:
        services = [find_service(seen, request.name)]
        name = services[0].spec.name
    names = sorted({each.spec.name for each in services})
    failures = _failures(seen, [task for each in services for task in seen.tasks.of_service(each.id)], since)
    stacks, ports = (_stacks(services), _ports(services[0])) if type_ == "service" else ([], ())
    return Scope(
        type_, panels, visibility, seen, name, names, model.one_of(names), failures=failures, stacks=stacks, ports=ports
    )


def _ports(service: types.Service) -> Sequence[int]:
    with suppress(InvalidArgument):  # a finding says so
        if scraping := scrape_settings_of(service):
            return scraping.ports
    return ()


def _stacks(services: Iterable[types.Service]) -> list[str]:
    return sorted({each.spec.labels.get(STACK_LABEL, "") for each in services} - {""})[:MAX_STACKS]


def _own_services(snapshot: Snapshot, caller: Peer) -> str:
    """A pattern for the names of the caller's services.

    Names decide who owns a service, so this includes the removed ones."""
    if not is_team_member(caller):
        return model.ANY
    prefixes = (prefix for team in snapshot.teams.specs_of_teams(caller.teams) for prefix in prefixes_of(team))
    return f"(?:{model.one_of(prefixes)})(?:[{SEPARATORS}].*)?"


def _of_stack(snapshot: Snapshot, name: str) -> Iterator[types.Service]:
    return (each for each in snapshot.services if each.spec.labels.get(STACK_LABEL) == name)


def _failures(snapshot: Snapshot, tasks: Sequence[types.Task], since: float) -> list[Dashboard.Failure]:
    """The last failure of each slot, so that one crash loop hides no other."""
    ends = (types.TASK_STATE_FAILED, types.TASK_STATE_REJECTED)
    failed = [task for task in tasks if task.status.state in ends and seconds_of(task.status.recorded_at) >= since]
    failed.sort(key=lambda task: seconds_of(task.status.recorded_at), reverse=True)
    last: dict[str, types.Task] = {}
    for task in failed:
        last.setdefault(name_of_task(task), task)
    return [
        Dashboard.Failure(
            task_id=task.id,
            task_name=name,
            node_name=snapshot.nodes.name_of(task.node_id),
            error=task.status.error,
            at=task.status.recorded_at,
        )
        for name, task in list(last.items())[:MAX_FAILURES]
    ]
