"""Closed routes, which answer 503 in place of a guarded route that is gone. Pure.

Without one, the requests would fall to the *parent route*: a shorter one, or a wildcard. A closed route is stored in the spec
of a service. It yields to any route with its domain and path, and it goes with its parent. It remembers the guards for the
route that replaces it, but uses none of their secrets.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from copy import deepcopy

from swarm.specs.https.guards import Prefix, RouteTable, changed_guards, prefix_of, with_guards_of
from swarm.text.advice import swarmctl
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec

CLOSED_PORT = 9  # of the discard protocol: no task serves it


def is_closed(route: Route) -> bool:
    return route.port == CLOSED_PORT and route.maintenance


def closed_route(prefix: Prefix, guarded: Route) -> Route:
    made = with_guards_of(Route(domain=prefix.domain, path=prefix.path, port=CLOSED_PORT, maintenance=True), guarded)
    if made.basic_auth.name:
        made.basic_auth.id = ""
    return made


def open_routes(spec: ServiceSpec) -> list[Route]:
    """The routes that are not closed. They may have guards."""
    return [route for route in spec.routes if not is_closed(route)]


def with_routes(spec: ServiceSpec, routes: Iterable[Route]) -> ServiceSpec:
    made = deepcopy(spec)
    del made.routes[:]
    made.routes.extend(routes)
    return made


def closing(
    before: RouteTable, after: Iterable[Route], must_close: Callable[[Route, Route], bool] = lambda old, new: True
) -> list[Route]:
    """The closed routes that `after` needs, so that no request loses a guard.

    `must_close` chooses among such requests by their old and their new route."""
    table, found = RouteTable(after), list[Route]()
    for prefix, old, _ in list(changed_guards(before, table)):
        new = table.serving(prefix)
        if new is not None and not is_closed(new) and prefix_of(new) != prefix and must_close(old, new):
            found.append(closed_route(prefix, old))
            table.add(found[-1])
    return found


def newly_closed(before: Iterable[ServiceSpec], after: Iterable[ServiceSpec]) -> Iterator[str]:
    """Says which paths a change closes, and how to open them."""
    known = {prefix_of(route) for spec in before for route in spec.routes if is_closed(route)}
    for spec in after:
        for route in spec.routes:
            if is_closed(route) and prefix_of(route) not in known:
                opening = opening_command(spec, [route])
                yield f"{prefix_of(route)} was guarded, so it answers 503 until a route names it; to open it: {opening}"


def opening_command(spec: ServiceSpec, closed: Sequence[Route]) -> str:
    """The command that removes these closed routes of a service, and no other route of their domains."""
    names = [f"{prefix_of(route)}{'' if route.path else '/'}" for route in closed]
    return swarmctl("service update --domain-rm {} {}", names, spec.name)


class Parents:
    """Finds the services whose routes would get the requests of closed routes."""

    def __init__(self, specs: Sequence[ServiceSpec]) -> None:
        self._table = RouteTable(route for spec in specs for route in open_routes(spec))
        self._holders = {prefix_of(route): spec.name for spec in specs for route in open_routes(spec)}

    def holder(self, closed: Route) -> str:
        """The name of the service that has the closed route's parent.

        Empty if the route is not needed, because it has no parent, or another route has its domain and path."""
        parent = self._table.serving(prefix_of(closed))
        return "" if parent is None or prefix_of(parent) == prefix_of(closed) else self._holders[prefix_of(parent)]
