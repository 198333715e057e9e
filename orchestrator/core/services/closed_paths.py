"""Closes the protected paths of a removed service, and drops closed routes that are no longer needed. Pure.

A closed route refuses all requests. Without it, a path that had `basic-auth`, `allow` or `login` would fall to its
*parent*, the route with a shorter prefix. `swarm.specs.https.closed` has the details.
"""

from collections.abc import Iterable, Iterator, Sequence

from swarm.basics.names import STACK_LABEL
from swarm.specs.https.closed import Parents, closing, is_closed, newly_closed, with_routes
from swarm.specs.https.guards import RouteTable, prefix_of
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, merge_changes


def close_protected_paths(snapshot: Snapshot, removed: Service) -> list[Change]:
    """Keeps the paths that a removed service protected from becoming public. Commit the changes with the removal.

    Each service that would now get the requests for such a path gets a closed route for it. Closed routes that are no longer
    needed are dropped. If the removed service was in a preview (a temporary or cloned stack), only services of that preview
    get closed routes. Otherwise the service with the wildcard domain of all previews would collect one for each removed
    preview."""
    others = [each for each in snapshot.services.routed() if each.id != removed.id]
    left = [route for each in others for route in each.spec.routes]
    closed = closing(RouteTable([*left, *removed.spec.routes]), left)
    stack = stored_stack_or_empty(snapshot, removed.spec.labels.get(STACK_LABEL, ""))
    is_preview = stack.HasField("copy") or stack.HasField("expires_at")
    parents, changes = Parents([each.spec for each in others]), list[Change]()
    for service in others:
        may_hold = not is_preview or service.spec.labels.get(STACK_LABEL) == stack.spec.name
        added = [route for route in closed if may_hold and parents.holder(route) == service.spec.name]
        changes += _changes_to_set_routes(service, [*_routes_to_keep(service.spec, parents), *added])
    return changes


def describe_closed_paths(snapshot: Snapshot, changes: Iterable[Change]) -> Iterator[str]:
    """Says which paths refuse all requests after these changes, and how to open them again."""
    written = (each.object for each in changes if isinstance(each, Create | Update))
    specs = [each.spec for each in written if isinstance(each, Service) and any(map(is_closed, each.spec.routes))]
    if specs:
        yield from newly_closed((each.spec for each in snapshot.services.routed()), specs)


def drop_closed_routes_replaced_by(snapshot: Snapshot, spec: ServiceSpec) -> list[Change]:
    """Removes the routes with which other services refuse requests to paths that `spec` now serves.

    Commit this together with `spec`."""
    named, changes = set(map(prefix_of, spec.routes)), list[Change]()
    for service in snapshot.services.with_domains(route.domain for route in spec.routes):
        if service.spec.name != spec.name:
            routes = service.spec.routes
            changes += _changes_to_set_routes(
                service, [each for each in routes if not (is_closed(each) and prefix_of(each) in named)]
            )
    return changes


def drop_orphaned_closed_routes(snapshot: Snapshot, changes: list[Change]) -> list[Change]:
    """Returns `changes`, plus changes that drop each closed route that has no parent any more, or whose path is served again.

    The steps of a deployment must not call this, because the parent may just be moving between services."""
    if not changes or not any(is_closed(route) for each in snapshot.services.routed() for route in each.spec.routes):
        return changes
    routed = snapshot.with_changes(changes).services.routed()
    parents = Parents([each.spec for each in routed])
    return merge_changes(
        [
            *changes,
            *(one for each in routed for one in _changes_to_set_routes(each, _routes_to_keep(each.spec, parents))),
        ]
    )


def _routes_to_keep(spec: ServiceSpec, parents: Parents) -> Iterable[Route]:
    """The service's routes, without the closed ones whose path no other route would expose."""
    return (route for route in spec.routes if not is_closed(route) or parents.holder(route))


def _changes_to_set_routes(service: Service, routes: Iterable[Route]) -> Sequence[Change]:
    if (routes := list(routes)) == list(service.spec.routes):
        return ()
    changed = copy_of(service)
    changed.spec.CopyFrom(with_routes(service.spec, routes))
    return (Update(changed),)
