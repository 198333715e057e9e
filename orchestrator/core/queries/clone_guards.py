"""Gives the routes of a clone the guards of its original stack. Pure.

A *clone* is an isolated stack that began with the data of another one, which this module calls *production*. A *guard* is
an option of a route that keeps visitors out: `basic-auth`, `allow` or `login`.

Only the proxies get these routes, and the clone's specs stay as they were written. So no command can forget a guard,
and a guard that production adds later applies at once.

A clone has other domains, so routes are matched by the path that the tasks receive. The clone guards a path if
production guards it on a domain of the same service, unless another route of production makes exactly this path public.
A route of the clone that has a guard of its own is left unchanged.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from swarm.basics.names import STACK_LABEL
from swarm.specs.https.closed import closed_route, is_closed, with_routes
from swarm.specs.https.guards import Prefix, RouteTable, guards_of, prefix_of, with_guards_of
from swarm.specs.https.routes import default_port
from swarm.v1.routes_pb2 import Route
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot

type RoutesByTaskPath = Mapping[str, Sequence[Route]]  # routes of production, by the path that the tasks get


def spec_with_effective_routes(snapshot: Snapshot, spec: ServiceSpec) -> ServiceSpec:
    """The spec with the routes that the proxies serve. In a clone, these have the original stack's access guards."""
    clone = find_owning_clone(snapshot, spec.name)
    if clone is None:
        return spec
    return with_routes(spec, [each for route in spec.routes for each in _guarded_routes(snapshot, clone, spec, route)])


def _guarded_routes(snapshot: Snapshot, clone: Stack, spec: ServiceSpec, route: Route) -> Iterator[Route]:
    """Yields the clone's route with production's guards, and a route for each subpath that production guards differently."""
    if route.redirect or guards_of(route) or is_closed(route):
        yield route
        return
    originals = _original_routes(snapshot, clone, spec, route)
    by_path, stripped = _production_routes_by_path(snapshot, clone, originals), _stripped_prefix(route)
    own = RouteTable(each for one in snapshot.services.with_domain(route.domain) for each in one.spec.routes)
    # A service without a public route in production has no public path at all.
    unrouted = originals[0] if originals and all(map(guards_of, originals)) else Route()
    domains = sum(each.path == route.path and not (each.redirect or guards_of(each)) for each in spec.routes)
    served = RouteTable(())
    for path in sorted({route.path, *(stripped + each for each in by_path)}):
        prefix = Prefix(route.domain, path)
        if own.serving(prefix) != route:
            continue
        production_route = _production_route_for(by_path, path.removeprefix(stripped), path, domains) or unrouted
        made = with_guards_of(route, production_route)
        made.path, made.label, made.label_text = path, "", ""
        if users := snapshot.table(kinds.SECRET).by_name(production_route.basic_auth.name):
            made.basic_auth.id = users.id  # the newest, also if production's route is gone
        strips_more = stripped and path != route.path
        if is_closed(production_route) or strips_more or (production_route.basic_auth.name and not users):
            made = closed_route(prefix, production_route)
        if (wider := served.serving(prefix)) is None or guards_of(wider) != guards_of(made):
            served.add(made)
            yield made


def _original_routes(snapshot: Snapshot, clone: Stack, spec: ServiceSpec, route: Route) -> list[Route]:
    """The original stack's routes that match a clone's route.

    These are its routes to the same service and port. If there are none, they are those to the same service, or else
    all its routes."""
    source = clone.copy.source
    specs = [each.spec for each in snapshot.services.routed() if each.spec.labels.get(STACK_LABEL) == source]
    specs += [each for each in clone.copy.unrouted if all(each.name != other.name for other in specs)]
    routes = [
        (each, one) for each in sorted(specs, key=lambda each: each.name) for one in each.routes if not one.redirect
    ]
    name, port = source + spec.name.removeprefix(clone.spec.name), route.port or default_port(spec)
    of_service = [(each, one) for each, one in routes if each.name == name]
    of_port = [(each, one) for each, one in of_service if (one.port or default_port(each)) == port]
    return [one for _, one in of_port or of_service or routes]


def _production_routes_by_path(snapshot: Snapshot, clone: Stack, originals: Sequence[Route]) -> RoutesByTaskPath:
    """The routes of production from which a clone copies guards, by the path that the tasks receive.

    These are the `originals` (the routes that match the clone's route), and the guarded routes of any service on their
    domains.
    """
    by_path = defaultdict[str, list[Route]](list)
    for original in originals:
        routes = [route for each in snapshot.services.with_domain(original.domain) for route in each.spec.routes]
        now = RouteTable(routes).serving(prefix_of(original)) or original  # another one, if the original is gone
        stripped = _stripped_prefix(original)
        by_path[original.path.removeprefix(stripped)].append(now if guards_of(now) else original)
        for route in (*routes, *(route for spec in clone.copy.unrouted for route in spec.routes)):
            if route.domain == original.domain and guards_of(route) and f"{route.path}/".startswith(f"{stripped}/"):
                by_path[route.path.removeprefix(stripped)].append(route)
    return by_path


def _production_route_for(by_path: RoutesByTaskPath, task_path: str, path: str, domains: int) -> Route | None:
    """The production route whose guards the clone copies for a path. None if production has no route for the path.

    `path` is the path that visitors request, and `task_path` is the path that the tasks receive.

    `domains` is the number of domains on which the clone serves the path without a guard. If production has fewer
    public routes than that, one of these domains may correspond to a guarded domain of production. To be safe, a guarded
    route is then preferred."""
    while task_path and task_path not in by_path:
        task_path = task_path.rpartition("/")[0]
    found = by_path.get(task_path, ())
    found = [each for each in found if each.path == path] or found
    public, guarded = [each for each in found if not guards_of(each)], sorted(filter(guards_of, found), key=is_closed)
    return next(iter(public if len(public) >= domains else guarded or public), None)


def _stripped_prefix(route: Route) -> str:
    return route.path if route.strip_path else ""
