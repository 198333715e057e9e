"""The spec to which a rollback returns, for requested and automatic rollbacks alike. Pure.

A rollback restores the task spec, and undoes the changes of routes that came with the update. Routes that users changed
since then stay, like all other settings.

A rollback never removes or changes a guard (`basic-auth`, `allow`), even if it came with the update. It can bring a
guard back, and then takes the newest version of its secret, so that a removed user stays removed. A rollback also never
removes the label `swarm.quorum`.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import deepcopy

from swarm.basics.errors import InvalidArgument
from swarm.specs.https.closed import is_closed
from swarm.specs.https.conflicts import route_conflicts
from swarm.specs.https.guards import Prefix, changed_guards, guards_of, prefix_of, table_with, with_guards_of
from swarm.specs.https.proxies import publishes_proxy_port
from swarm.specs.https.routes import Routes, match_labels, needs_default_port, route_secrets, show_route
from swarm.specs.scheduling.declarations import keep_quorum
from swarm.v1.routes_pb2 import Route
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, RELEASE_STATE_UPDATING
from swarm.v1.types_pb2 import (
    UPDATE_ORDER_UNSPECIFIED,
    UPDATE_STATE_UPDATING,
    Cluster,
    Service,
    ServiceRevision,
    ServiceSpec,
    UpdateOrder,
)

from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds


def save_routes_in_revision(revision: ServiceRevision, service: Service) -> list[Change]:
    """Saves the service's routes in the revision that an update is about to replace, so that a rollback finds them."""
    changed = copy_of(revision)
    _set_routes(changed.spec, service.spec.routes, service.spec.image_ports)
    return [Update(changed)] if changed != revision else []


def spec_after_rollback(
    snapshot: Snapshot, service: Service, target: ServiceRevision, *, takes_closed: bool = False
) -> tuple[ServiceSpec, str]:
    """Returns the spec after a rollback to `target`, and the reason why its routes cannot be restored, or an empty string.

    If there is such a reason, the spec keeps the current routes. With `takes_closed`, a restored route may take the path of
    another service's *closed route*, which only refuses requests. The caller must then commit the changes of
    `gate.check_and_plan_service_change`, which remove that closed route."""
    kept = deepcopy(service.spec)
    kept.task.CopyFrom(target.spec.task)
    keep_quorum(kept, service.spec)
    ports = target.spec.image_ports or service.spec.image_ports
    _set_routes(kept, service.spec.routes, ports)
    restored = deepcopy(kept)
    latest = snapshot.revisions.get(service.revision_id) or ServiceRevision()
    _set_routes(restored, _restored_routes(snapshot, service, target.spec, latest.spec), ports)
    match_labels(restored.routes)
    problem = _why_routes_cannot_be_restored(snapshot, service, restored, takes_closed) if restored.routes else ""
    return (kept if problem else restored), problem


def spec_after_full_rollback(snapshot: Snapshot, service: Service, before: ServiceSpec) -> tuple[ServiceSpec, str]:
    """Returns the spec after a rollback of all settings to `before`, and the reason if its routes cannot be restored.

    The result may take paths for which other services only refuse requests. The caller must commit the changes of
    `gate.check_and_plan_service_change`, which remove those routes."""
    restored = deepcopy(before)
    keep_quorum(restored, service.spec)
    routes = list(_restored_routes(snapshot, service, before, service.spec))
    _set_routes(restored, routes, before.image_ports or service.spec.image_ports)
    match_labels(restored.routes)
    return restored, _why_routes_cannot_be_restored(
        snapshot, service, restored, takes_closed=True
    ) if restored.routes else ""


def update_order_during_stack_rollback(snapshot: Snapshot, service: Service) -> UpdateOrder.ValueType:
    """The service's own update order (start-first or stop-first) while its whole stack rolls back. Otherwise UNSPECIFIED.

    The service itself may be healthy, so it must not go down just because another service of the stack has failed."""
    release = snapshot.releases.newest_with_service(service)
    if release is not None and release.restores and release.state in (RELEASE_STATE_PENDING, RELEASE_STATE_UPDATING):
        return service.spec.update.order
    return UPDATE_ORDER_UNSPECIFIED


def _restored_routes(snapshot: Snapshot, service: Service, old: ServiceSpec, new: ServiceSpec) -> Iterator[Route]:
    """The service's routes once its update from `old` to `new` is undone. Later changes stay, and no route loses a guard."""
    before, updated, now = _routes_by_prefix(old), _routes_by_prefix(new), _routes_by_prefix(service.spec)
    others = {
        prefix_of(route)
        for each in services_with_routes(snapshot)
        if each.id != service.id
        for route in each.spec.routes
    }
    before = {prefix: route for prefix, route in before.items() if not (is_closed(route) and prefix in others)}
    last = _newest_route_by_prefix(snapshot, service)
    table = table_with(service.spec, services_with_routes(snapshot))
    earlier_ports = _old_port_by_new_port(before, updated)
    for prefix in {**now, **before}:
        current, route = now.get(prefix), before.get(prefix)
        if _was_route_changed_after_update(updated.get(prefix), current):
            route = current
        elif route is not None and not route.redirect:
            if current is None or current.redirect:
                route = with_guards_of(route, last.get(prefix, route))
            route = _with_current_guards(snapshot, route, table.serving(prefix) or Route())
        elif current is not None and guards_of(current):  # a missing route and a redirect cannot have guards
            route = deepcopy(current)
            route.port = earlier_ports.get(route.port, route.port)
        if route is not None:
            yield route


def _routes_by_prefix(spec: ServiceSpec) -> dict[Prefix, Route]:
    return {prefix_of(route): route for route in spec.routes}


def _newest_route_by_prefix(snapshot: Snapshot, service: Service) -> dict[Prefix, Route]:
    """For each prefix, its route in the newest revision that has one."""
    revisions = sorted(snapshot.revisions.of_service(service.id), key=lambda revision: revision.number)
    return {prefix_of(route): route for revision in revisions for route in revision.spec.routes}


def _old_port_by_new_port(before: Mapping[Prefix, Route], updated: Mapping[Prefix, Route]) -> dict[int, int]:
    """For each port that a route leads to after the update, the port that it led to before."""
    return {
        updated[prefix].port: route.port
        for prefix, route in before.items()
        if prefix in updated and not any(each.redirect or is_closed(each) for each in (route, updated[prefix]))
    }


def _with_current_guards(snapshot: Snapshot, route: Route, serving: Route) -> Route:
    """The route with the guards (`basic-auth`, `allow`, `login`) of the route that serves its prefix now.

    If the route keeps its own `basic-auth` secret, it gets the newest version of that secret."""
    route = with_guards_of(route, serving)
    newest = snapshot.table(kinds.SECRET).by_name(route.basic_auth.name)
    if newest is not None and not serving.basic_auth.id:
        route.basic_auth.id = newest.id
    return route


def _was_route_changed_after_update(updated: Route | None, current: Route | None) -> bool:
    """Whether users changed a route after the update.

    A new `basic-auth`, `allow` or `login` is ignored, because a rollback always keeps those."""
    if updated is None or current is None:
        return updated != current
    expected = with_guards_of(updated, current)
    return (show_route(expected), expected.certificate) != (show_route(current), current.certificate)


def _set_routes(spec: ServiceSpec, routes: Iterable[Route], ports: Iterable[int]) -> None:
    del spec.routes[:]
    spec.routes.extend(routes)
    spec.image_ports[:] = ports if needs_default_port(spec) else ()


def _why_routes_cannot_be_restored(snapshot: Snapshot, service: Service, spec: ServiceSpec, takes_closed: bool) -> str:
    try:
        Routes().check(spec)
    except InvalidArgument as error:
        return str(error)
    if spec.routes == service.spec.routes:
        return ""
    for secret in route_secrets(spec.routes):
        if snapshot.get(kinds.SECRET, secret.id) is None:
            return f'secret "{secret.name}" of a route was removed'
    routed = services_with_routes(snapshot)
    if changed := next(changed_guards(table_with(service.spec, routed), table_with(spec, routed)), None):
        prefix, _, _ = changed
        return f"{prefix} would lose its basic-auth, login or allow"
    holders = [other.spec for other in routed]
    if not holders:
        cluster = snapshot.cluster or Cluster()
        for other in snapshot.services:
            if not other.removing and (port := publishes_proxy_port(other.spec, cluster, snapshot.nodes)):
                return f'service "{other.spec.name}" publishes port {port}, which the proxy needs'
    # These services may roll back in the same transaction. The store would refuse it again and again.
    updating = (other for other in snapshot.services if other.update_status.state == UPDATE_STATE_UPDATING)
    earlier = [each.spec for other in updating if (each := snapshot.revisions.get(other.previous_revision_id))]
    regained = ServiceSpec(name=spec.name, routes=[route for route in spec.routes if route not in service.spec.routes])
    conflicts = (
        *route_conflicts(spec, holders, closed_too=not takes_closed),
        *route_conflicts(regained, earlier, closed_too=True),
    )
    return next(map(str, conflicts), "")
