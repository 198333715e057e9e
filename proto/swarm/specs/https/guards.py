"""Which guards a request meets at the proxy. Guards are the options `basic-auth`, `login` and `allow` of a route. Pure.

A guard can vanish although nobody changes it. If its route is gone, the requests match a shorter route or a wildcard. A new
and longer route takes requests away from it. So code that protects guards compares requests, and not routes.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy
from typing import NamedTuple

from swarm.specs.networking.domains import WILDCARD
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import Service, ServiceSpec


class Prefix(NamedTuple):
    """A domain and a path. It stands for the requests that begin with it and with no longer prefix."""

    domain: str
    path: str

    def __str__(self) -> str:
        return self.domain + self.path


def prefix_of(route: Route) -> Prefix:
    return Prefix(route.domain, route.path)


def guards_of(route: Route) -> Mapping[str, object]:
    """The values of the route's guards, by option."""
    login = route.login and (route.login, frozenset(route.allow_origins))
    guards = {"basic-auth": route.basic_auth.name, "login": login, "allow": frozenset(route.allow)}
    return {option: value for option, value in guards.items() if value}


def has_guards_of(route: Route, other: Route) -> bool:
    return guards_of(other).items() <= guards_of(route).items()


def with_guards_of(route: Route, other: Route) -> Route:
    """A copy of `route` in which each guard of `other` replaces the one of its kind."""
    made = deepcopy(route)
    if other.basic_auth.name:
        made.basic_auth.CopyFrom(other.basic_auth)
        made.strip_auth = other.strip_auth
    if other.login:
        made.login = other.login
        made.allow_origins[:] = other.allow_origins
    if other.allow:
        made.allow[:] = other.allow
    return made


class RouteTable:
    """Routes of any services. It matches requests as the proxy does."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self.domains: dict[str, dict[str, Route]] = {}  # the routes of each, by path
        for route in routes:
            self.add(route)

    def add(self, route: Route) -> None:
        self.domains.setdefault(route.domain, {})[route.path] = route

    def remove(self, prefix: Prefix) -> None:
        self.domains.get(prefix.domain, {}).pop(prefix.path, None)

    def serving(self, prefix: Prefix) -> Route | None:
        """The route that leads these requests to tasks. None if they get 404 or a redirect."""
        paths, path = self.domains.get(prefix.domain) or self.domains.get(_wildcard(prefix.domain), {}), prefix.path
        while path and path not in paths:
            path = path.rpartition("/")[0]
        route = paths.get(path)
        return None if route is None or route.redirect else route


def table_with(spec: ServiceSpec, services: Iterable[Service]) -> RouteTable:
    """The routes of the services, if the one with this name had `spec`."""
    others = (service.spec for service in services if service.spec.name != spec.name)
    return RouteTable(route for each in (*others, spec) for route in each.routes)


def deciding_domains(*specs: ServiceSpec) -> set[str]:
    """The domains whose routes decide about the requests that the routes of these specs can get."""
    return {name for spec in specs for route in spec.routes for name in deciding_about(route.domain)}


def deciding_about(domain: str) -> set[str]:
    """The domains whose routes decide about the requests for this one."""
    return {domain, _wildcard(domain)}


def _wildcard(domain: str) -> str:
    return WILDCARD + domain.partition(".")[2]


def prefixes(*tables: RouteTable) -> list[Prefix]:
    """All prefixes that these tables tell apart, the widest first."""
    found = {
        Prefix(domain, path)
        for domain in {domain for table in tables for domain in table.domains}
        for table in tables
        for path in (*table.domains.get(domain, ()), *table.domains.get(_wildcard(domain), ()))
    }
    return sorted(found, key=widest_first)


def widest_first(prefix: Prefix) -> tuple[bool, Prefix]:
    """A sort key. A prefix comes after all whose routes could get its requests."""
    return not prefix.domain.startswith(WILDCARD), prefix


def changed_guards(before: RouteTable, after: RouteTable) -> Iterator[tuple[Prefix, Route, Route]]:
    """The requests that still reach tasks, but no longer meet their guards. Also yields their old and their new route."""
    for prefix in prefixes(before, after):
        old, new = before.serving(prefix), after.serving(prefix)
        if old is not None and new is not None and not has_guards_of(new, old):
            yield prefix, old, new
