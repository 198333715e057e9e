"""Reports services whose tasks run, but do not listen on the port of a route or on a published port.

Each agent reports the tasks that seem not to listen on such a port, with the ports on which they do listen. This module
compares the reported ports with the service's current routes and published ports.
"""

from collections import defaultdict
from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.network.listeners import accepts, address_on, closed_targets, where_listening
from swarm.rules.routing import routed_service, task_port
from swarm.specs.https.routes import route_name
from swarm.specs.networking.ports import tcp_targets
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.proxy_pb2 import RoutedService

from orchestrator.core.queries.task_networks import is_ingress_port
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.features.findings.finding import CRITICAL, WARNING, finding

type Reports = list[tuple[types.Task, types.ClosedTask]]


def not_listening_findings(snapshot: Snapshot) -> Iterator[Finding]:
    by_service: dict[str, Reports] = defaultdict(list)
    for node in snapshot.nodes:
        if node.status.state == types.NODE_STATE_DOWN:
            continue
        for report in node.description.closed_tasks:
            task = snapshot.tasks.get(report.task_id)
            if task is not None and task.node_id == node.id and is_serving(task):
                by_service[task.service_id].append((task, report))
    for service in sorted(filter(None, map(snapshot.services.get, by_service)), key=lambda each: each.spec.name):
        yield from _closed_port_findings(snapshot, service, by_service[service.id])


def _closed_port_findings(snapshot: Snapshot, service: types.Service, reports: Reports) -> Iterator[Finding]:
    """Yields at most one finding for the service, about the port that is closed in the most tasks."""
    routed = routed_service(service, snapshot.revisions.of_service(service.id))
    ingress = snapshot.networks.ingress()
    by_port: dict[tuple[int, str], list[types.ClosedTask]] = defaultdict(list)
    for task, report in sorted(reports, key=lambda pair: (seconds_of(pair[1].since), pair[0].id)):
        address = address_on(task, ingress.id) if ingress is not None else ""
        for key in (
            *_closed_route_ports(routed, task, report, address),
            *_closed_published_ports(service, task, report),
        ):
            by_port[key].append(report)
    if not by_port:
        return
    (port, source), closed = max(by_port.items(), key=lambda item: len(item[1]))
    name, listeners = service.spec.name, closed[0].listeners
    _, serving = snapshot.tasks.count_running_and_healthy(service.id)
    some = f" in {len(closed)} of its {serving} tasks" if len(closed) < serving else ""
    if any(each.port == port for each in listeners):
        advice = f"make the program listen on 0.0.0.0:{port}"
    elif listeners:
        advice = f"correct the port of {source}, or make the program listen on 0.0.0.0:{port}"
    else:
        advice = swarmctl("service logs {}", name)
    yield finding(
        "service",
        name,
        "not-listening",
        f"accepts no connections on port {port}{some}, where {source} leads: it listens {where_listening(listeners)}",
        advice,
        severity=WARNING if some else CRITICAL,
        since=seconds_of(closed[0].since),
    )


def _closed_route_ports(
    routed: RoutedService, task: types.Task, report: types.ClosedTask, address: str
) -> Iterator[tuple[int, str]]:
    for route in routed.routes:
        port = task_port(routed, route, task.revision_id)
        if port and not route.redirect and not accepts(report.listeners, port, address):
            yield port, f"the route {route_name(route)}"


def _closed_published_ports(
    service: types.Service, task: types.Task, report: types.ClosedTask
) -> Iterator[tuple[int, str]]:
    ports = [*filter(is_ingress_port, service.published_ports), *task.host_ports]
    published = {port.target_port: port.published_port for port in ports}
    for target in closed_targets(report.listeners, tcp_targets(ports)):
        yield target, f"--publish {published[target]}:{target}"
