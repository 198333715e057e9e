"""The spec to which a rollback returns, for requested and automatic rollbacks alike. Pure.

A rollback restores the task spec, and undoes the changes of routes that came with the update. Routes that users changed
since then stay, like all other settings: a rollback must not remove a password that was added later.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy

from swarm.errors import InvalidArgument
from swarm.specs.proxies import publishes_proxy_port
from swarm.specs.route_conflicts import route_conflicts
from swarm.specs.routes import Routes, needs_default_port, route_name, route_secrets
from swarm.v1.routes_pb2 import ProxySpec, Route
from swarm.v1.types_pb2 import UPDATE_STATE_UPDATING, Service, ServiceRevision, ServiceSpec

from orchestrator.store import Change, Snapshot, Update, copy_of, kinds


def remember_routes(revision: ServiceRevision, service: Service) -> list[Change]:
    """Writes the service's routes to the revision that an update is about to replace."""
    changed = copy_of(revision)
    _set_routes(changed.spec, service.spec.routes, service.spec.image_ports)
    return [Update(changed)] if changed != revision else []


def restored_spec(snapshot: Snapshot, service: Service, target: ServiceRevision) -> tuple[ServiceSpec, str]:
    """The spec after a rollback to `target`. If the routes cannot be restored they stay, and the text says why."""
    kept = deepcopy(service.spec)
    kept.task.CopyFrom(target.spec.task)
    ports = target.spec.image_ports or service.spec.image_ports
    _set_routes(kept, service.spec.routes, ports)
    current = snapshot.revisions.get(service.revision_id) or ServiceRevision()
    before, updated, now = (
        {route_name(route): route for route in spec.routes} for spec in (target.spec, current.spec, service.spec)
    )
    chosen = ((before if now.get(name) == updated.get(name) else now).get(name) for name in {**now, **before})
    restored = deepcopy(kept)
    _set_routes(restored, [route for route in chosen if route is not None], ports)
    problem = _problem(snapshot, service, restored) if restored.routes else ""
    return (kept if problem else restored), problem


def _set_routes(spec: ServiceSpec, routes: Iterable[Route], ports: Iterable[int]) -> None:
    del spec.routes[:]
    spec.routes.extend(routes)
    spec.image_ports[:] = ports if needs_default_port(spec) else ()


def _problem(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> str:
    try:
        Routes().check(spec)
    except InvalidArgument as error:
        return str(error)
    if spec.routes == service.spec.routes:
        return ""
    for secret in route_secrets(spec.routes):
        if snapshot.get(kinds.SECRET, secret.id) is None:
            return f'secret "{secret.name}" of a route was removed'
    holders = [other.spec for other in snapshot.services.routed()]
    if not holders:
        proxy = snapshot.cluster.spec.proxy if snapshot.cluster else ProxySpec()
        for other in snapshot.services:
            if not other.removing and (port := publishes_proxy_port(other.spec, proxy, snapshot.nodes)):
                return f'service "{other.spec.name}" publishes port {port}, which the proxy needs'
    # These services may roll back in the same transaction. The store would refuse it again and again.
    updating = (other for other in snapshot.services if other.update_status.state == UPDATE_STATE_UPDATING)
    earlier = [each.spec for other in updating if (each := snapshot.revisions.get(other.previous_revision_id))]
    regained = ServiceSpec(name=spec.name, routes=[route for route in spec.routes if route not in service.spec.routes])
    return next(map(str, (*route_conflicts(spec, holders), *route_conflicts(regained, earlier))), "")
