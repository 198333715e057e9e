"""To which port of a task a route leads. Pure. The proxies and the findings must agree on this."""

from collections.abc import Iterable

from swarm.specs.https.closed import CLOSED_PORT, is_closed
from swarm.specs.https.routes import default_port, route_name
from swarm.specs.scheduling.modes import canary_percent, replicas_of
from swarm.v1 import types_pb2 as types
from swarm.v1.proxy_pb2 import CanaryTraffic, RoutedService
from swarm.v1.routes_pb2 import Route


def route_ports(spec: types.ServiceSpec) -> list[int]:
    """The ports of all routes, for the tasks of this spec."""
    return sorted({route.port or default_port(spec) for route in spec.routes if not route.redirect} - {0, CLOSED_PORT})


def task_port(service: RoutedService, route: Route, revision_id: str) -> int:
    """The route's port for the tasks of any revision. 0 if it is not known, or if no task serves the route."""
    if route.port == CLOSED_PORT:
        return 0
    earlier = service.earlier_ports.get(f"{revision_id} {route_name(route)}")
    return earlier or route.port or service.default_ports.get(revision_id, 0)


def routed_service(
    service: types.Service, revisions: Iterable[types.ServiceRevision], routes: Iterable[Route] | None = None
) -> RoutedService:
    """The service as the proxies get it. `routes` replace those of its spec."""
    routes = map(_for_proxies, service.spec.routes if routes is None else routes)
    routed = RoutedService(id=service.id, name=service.spec.name, routes=routes)
    routed.maintenance = service.spec.maintenance
    routed.expects_tasks = any(route.HasField("hold") for route in routed.routes) and _expects_tasks(service)
    if service.HasField("canary"):
        routed.canary.CopyFrom(CanaryTraffic(revision_id=service.canary.revision_id, percent=canary_percent(service)))
    ports = {route_name(route): route.port for route in routed.routes if not route.redirect}
    for revision in revisions:
        # Tasks may be older than the route. Their revision need not know the ports of its image.
        if 0 in ports.values() and (port := default_port(revision.spec) or default_port(service.spec)):
            routed.default_ports[revision.id] = port
        if _program(revision.spec) == _program(service.spec):
            continue
        for route in revision.spec.routes:
            name, port = route_name(route), route.port or default_port(revision.spec)
            if port not in (0, CLOSED_PORT) and ports.get(name, route.port) != route.port:
                routed.earlier_ports[f"{revision.id} {name}"] = port
    return routed


def _for_proxies(route: Route) -> Route:
    """The route as proxies get it. A closed route answers 503 to everybody, so it needs no guards."""
    return (
        Route(domain=route.domain, path=route.path, port=CLOSED_PORT, maintenance=True) if is_closed(route) else route
    )


def _expects_tasks(service: types.Service) -> bool:
    is_restored = service.restore_stop.HasField("until") or bool(service.restore_stop.stack)
    return replicas_of(service.spec) != 0 and (is_restored or not service.stopped)


def _program(spec: types.ServiceSpec) -> object:
    """The settings that can change the port on which tasks listen."""
    container = spec.task.container
    return container.image, container.image_digest, container.command, container.args, container.env, container.configs
