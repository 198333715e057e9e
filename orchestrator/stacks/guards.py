"""Keeps requests guarded between the steps of a deployment. Pure.

The invariant: after each step, a request meets the guards that it had before the deployment, or those that it will have
after it, or it reaches no task. So an interrupted deployment is safe too.

If a step would break that, the service that it writes also gets a *placeholder*: a guarded route for these requests. The
route's new service later takes it in one transaction. Routes that nobody takes are dropped last, the widest first.

The guarded paths of a pruned service stay closed after the deployment, and so do the paths that were closed before it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import deepcopy
from itertools import chain, groupby

from swarm.specs.https.closed import CLOSED_PORT, Parents, closed_route, closing, is_closed, open_routes, with_routes
from swarm.specs.https.guards import (
    Prefix,
    RouteTable,
    deciding_about,
    guards_of,
    has_guards_of,
    prefix_of,
    prefixes,
    widest_first,
    with_guards_of,
)
from swarm.specs.https.routes import default_port
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.stacks.handover import clear_certificate

type Routes = Mapping[str, Sequence[Route]]  # by the name of their service


def with_closed_routes(
    current: Sequence[ServiceSpec], wanted: Sequence[ServiceSpec], removed: Collection[str]
) -> tuple[list[ServiceSpec], set[Prefix]]:
    """Adds the closed routes to the `wanted` specs, each beside its parent if it can. Also returns all that is closed then."""
    names = {spec.name for spec in wanted}
    after = [*(spec for spec in current if spec.name not in names and spec.name not in removed), *wanted]
    closed = {
        prefix_of(route): (route, spec.name)
        for spec in (*wanted, *current)
        for route in spec.routes
        if is_closed(route)
    }
    lost = {prefix_of(route) for spec in current if spec.name in removed for route in spec.routes}
    if not (closed or lost):
        return list(wanted), set()
    parents = Parents(after)
    closed = {prefix: held for prefix, held in closed.items() if parents.holder(held[0])}
    routes = [*(route for route, _ in closed.values()), *chain.from_iterable(map(open_routes, after))]
    before = RouteTable(route for spec in current for route in spec.routes)
    for route in closing(before, routes, lambda old, _: prefix_of(old) in lost):
        closed[prefix_of(route)] = route, ""
    added: dict[str, list[Route]] = {}
    for route, holder in closed.values():
        added.setdefault(parents.holder(route) if parents.holder(route) in names else holder, []).append(route)
    return [with_routes(spec, [*open_routes(spec), *added.get(spec.name, ())]) for spec in wanted], set(closed)


class Transition:
    """The routes of all services while the steps of a plan run. Call `write` for each step, in their order."""

    def __init__(self, current: Iterable[ServiceSpec], wanted: Routes, closed: Collection[Prefix]) -> None:
        """`wanted` has no routes for a service that is removed. `closed`: see `with_closed_routes`."""
        self._closed = closed
        self._present = {spec.name: spec for spec in current}
        self._routes: dict[str, Sequence[Route]] = {}
        self._holders: dict[Prefix, dict[str, Route]] = defaultdict(dict)  # with their routes, by their names
        self._table = RouteTable(())
        for name, spec in self._present.items():
            self._set(name, spec.routes)
        self._wanted = wanted
        self._ends: dict[Prefix, list[Route]] = {}  # the old and the new route of guarded requests
        self._guarded: dict[str, list[Prefix]] = defaultdict(
            list
        )  # these requests, by the domains that decide about them
        before, after = _table(self._routes), _table({**self._routes, **wanted})
        for prefix in prefixes(before, after):
            old, new = before.serving(prefix), after.serving(prefix)
            ends = [route for route in (old, new) if route is not None]
            if ends and all(map(guards_of, ends)):
                self._ends[prefix] = ends
                for domain in deciding_about(prefix.domain):
                    self._guarded[domain].append(prefix)

    def taken_by(self, spec: ServiceSpec) -> list[Prefix]:
        """The routes of `spec` that other services have now."""
        return [prefix for prefix in map(prefix_of, spec.routes) if self._holders[prefix].keys() - {spec.name}]

    def write(self, name: str, routes: Sequence[Route]) -> list[Route]:
        """Gives a service these routes. Returns the placeholders that it needs besides."""
        if not (routes or self._routes.get(name)):
            return []
        own = set(map(prefix_of, routes))
        affected = self._affected([*self._routes.get(name, ()), *routes])
        # A closed route stays until the service of its parent takes it.
        placeholders = [
            route
            for route in self._routes.get(name, ())
            if prefix_of(route) in self._closed and prefix_of(route) not in own and is_closed(route)
        ]
        for other in {holder for prefix in own for holder in self._holders[prefix]}:
            self._set(other, [route for route in self._routes[other] if prefix_of(route) not in own])
        self._set(name, [*routes, *placeholders])
        while exposed := self._exposed(affected):
            placeholders.append(placeholder(self._present.get(name, ServiceSpec()), exposed, self._ends[exposed][0]))
            self._table.add(placeholders[-1])
        self._set(name, [*routes, *placeholders])
        return placeholders

    def _set(self, name: str, routes: Sequence[Route]) -> None:
        for prefix in map(prefix_of, self._routes.get(name, ())):
            self._holders[prefix].pop(name, None)
            self._table.remove(prefix)
            for route in self._holders[prefix].values():
                self._table.add(route)
        for route in routes:
            self._holders[prefix_of(route)][name] = route
            self._table.add(route)
        self._routes[name] = routes

    def can_remove(self, names: Iterable[str]) -> bool:
        """Whether the invariant holds while these services are removed, one after the other."""
        held = {name: self._routes[name] for name in names if self._routes.get(name)}
        try:
            for name, routes in held.items():
                self._set(name, ())
                if any(prefix_of(route) in self._closed for route in routes) or self._exposed(self._affected(routes)):
                    return False
            return True
        finally:
            for name, routes in held.items():
                self._set(name, routes)

    def leftovers(self, removed: Sequence[str]) -> list[tuple[str, list[Prefix]]]:
        """The routes to drop from each service, in a safe order, before the services in `removed` are removed."""
        holders = {
            prefix: name
            for name, wanted in self._wanted.items()
            for prefix in set(map(prefix_of, self._routes.get(name, ()))) - set(map(prefix_of, wanted))
            if prefix not in self._closed  # the removal of its service closes it
        }
        if set(holders.values()) <= set(removed) and self.can_remove(removed):
            return []
        return [(name, list(some)) for name, some in groupby(sorted(holders, key=widest_first), holders.__getitem__)]

    def _affected(self, routes: Iterable[Route]) -> list[Prefix]:
        """The guarded requests that may go elsewhere if these routes come or go, the widest first."""
        domains = {route.domain for route in routes}
        return sorted({prefix for domain in domains for prefix in self._guarded.get(domain, ())}, key=widest_first)

    def _exposed(self, affected: Iterable[Prefix]) -> Prefix | None:
        for prefix in affected:
            route = self._table.serving(prefix)
            if route is not None and not any(has_guards_of(route, end) for end in self._ends[prefix]):
                return prefix
        return None


def placeholder(current: ServiceSpec, prefix: Prefix, guarded: Route, *, lasts: bool = False) -> Route:
    """The route that holds a guarded prefix in the meantime.

    A service goes on serving its own route. It must not get the requests of another. `lasts`: beyond the deployment."""
    if prefix_of(guarded) == prefix and guarded in current.routes:
        made = deepcopy(guarded)
        made.port = guarded.port or default_port(current)  # the next image may expose none
        clear_certificate(made)
        made.ClearField("page")
    elif lasts or is_closed(guarded):
        made = closed_route(prefix, guarded)
    else:
        made = with_guards_of(Route(domain=prefix.domain, path=prefix.path, port=CLOSED_PORT), guarded)
    if made.basic_auth.name:
        made.basic_auth.id = ""  # the newest users
    return made


def _table(routes: Routes) -> RouteTable:
    return RouteTable(chain.from_iterable(routes.values()))
