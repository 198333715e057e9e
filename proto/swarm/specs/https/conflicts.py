"""What the routes of all services must agree on. Pure.

A domain and path belong to one service. A domain has one certificate: any of its routes may choose it, and the others
share it. The console shares its domain with no service, whose tasks would get its cookie.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from swarm.specs.https.closed import is_closed, open_routes
from swarm.specs.https.console import CONSOLE_NAME
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec


class RouteConflict(NamedTuple):
    """A route that a service wants, and the route of `holder` that prevents it."""

    wanted: Route
    held: Route
    holder: ServiceSpec

    @property
    def is_taken(self) -> bool:
        """Whether both routes have the same path. If not, only their certificates differ."""
        return self.wanted.path == self.held.path

    def __str__(self) -> str:
        if self.holder.name == CONSOLE_NAME:
            return f"{self.held.domain} is the domain of the console"
        if self.is_taken:
            return f'{self.held.domain}{self.held.path} is already routed to service "{self.holder.name}"'
        return (
            f'{self.held.domain} has {certificate_choice(self.held)} in service "{self.holder.name}", so it cannot have '
            f"{certificate_choice(self.wanted)} too"
        )

    @property
    def advice(self) -> str:
        if self.holder.name == CONSOLE_NAME:
            return "choose another domain"
        if self.is_taken:
            return "choose another domain or path, or remove it there"
        return "a domain has one certificate, so name it in one route only"


def certificate_choice(route: Route) -> str:
    """The option with which the route chooses its domain's certificate. Empty if it leaves that open."""
    if route.certificate.name:
        return f"certificate={route.certificate.name}"
    return "issuer=internal" if route.issuer else ""


def route_conflicts(
    spec: ServiceSpec, holders: Iterable[ServiceSpec], *, closed_too: bool = False
) -> Iterator[RouteConflict]:
    """The conflicts of a service with others. `holders` may contain the service's own earlier spec.

    Closed routes yield to others, so they count only with `closed_too`."""
    paths = {(route.domain, route.path): route for route in spec.routes if closed_too or not is_closed(route)}
    choices = {route.domain: route for route in spec.routes if certificate_choice(route)}
    if not paths:
        return
    for holder in holders:
        if holder.name == spec.name:
            continue
        for held in holder.routes if closed_too else open_routes(holder):
            chosen = choices.get(held.domain)
            if holder.name == CONSOLE_NAME:
                yield from (RouteConflict(route, held, holder) for route in spec.routes if route.domain == held.domain)
            elif (held.domain, held.path) in paths:
                yield RouteConflict(paths[held.domain, held.path], held, holder)
            elif chosen is not None and certificate_choice(held) not in ("", certificate_choice(chosen)):
                yield RouteConflict(chosen, held, holder)
