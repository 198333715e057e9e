"""Keeps the guards that the flags of a command do not name. Pure.

A route from a flag gets the guards that its requests have met so far, on whichever route. A guarded path that would fall
to another route is closed. Files and labels state whole routes, so they replace nothing here.
"""

from collections.abc import Callable, Collection, Sequence
from copy import deepcopy
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.specs.https.closed import closing
from swarm.specs.https.guards import RouteTable, guards_of, prefix_of
from swarm.v1.routes_pb2 import Route

GUARDS = ("basic-auth", "login", "allow")
# The fields of the guards, and of the options that belong to one. Each has the guard first.
_FIELDS = {
    "basic-auth": {"basic-auth": "basic_auth", "strip-auth": "strip_auth"},
    "login": {"login": "login", "allow-origin": "allow_origins"},
    "allow": {"allow": "allow"},
}


class Stated(NamedTuple):
    """A route as a flag states it."""

    route: Route
    named: Collection[str]  # its options, also those with an empty value


def with_kept_guards(stated: Stated, earlier: Route) -> Route:
    """The route with the guards of `earlier` that it does not name. Raises InvalidArgument."""
    made = deepcopy(stated.route)
    for guard in kept_guards(stated, earlier):
        if made.redirect:
            raise InvalidArgument(f"a redirect cannot keep the guard {guard}; to remove it, add {guard}=")
        fields = {field for option, field in _FIELDS[guard].items() if option not in stated.named}
        made.MergeFrom(Route(**{field.name: value for field, value in earlier.ListFields() if field.name in fields}))
    return made


def kept_guards(stated: Stated, earlier: Route) -> list[str]:
    """The guards of the earlier route that stay, because the text does not name them.

    A new redirect replaces no guarded route, and reaches no task. So it needs no guards."""
    if stated.route.redirect and prefix_of(earlier) != prefix_of(stated.route):
        return []
    return [guard for guard in guards_of(earlier) if guard not in stated.named]


def closed_by_flags(
    before: RouteTable, after: Sequence[Route], written: Sequence[Route], warn: Callable[[str], object]
) -> list[Route]:
    """Closes the guarded paths that no flag names, and whose requests would reach another route."""
    replaced = {prefix_of(route): before.serving(prefix_of(route)) for route in written}
    closed = closing(before, after, lambda old, new: replaced.get(prefix_of(new)) is not old)
    for route in closed:
        warn(f"{prefix_of(route)} was guarded, so it answers 503 until a route or --domain-rm names it")
    return closed
