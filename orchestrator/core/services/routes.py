"""Checks the routes of a service against the rest of the swarm: other services, secrets, and ports 80 and 443.

A *route* sends the requests for a domain and a path prefix from the swarm's proxy to a service.
"""

from collections.abc import Container

from swarm.basics.errors import AlreadyExists, NotFound
from swarm.basics.names import STACK_LABEL
from swarm.specs.https.closed import open_routes
from swarm.specs.https.conflicts import route_conflicts
from swarm.specs.https.guards import prefix_of
from swarm.specs.https.proxies import publishes_proxy_port
from swarm.specs.https.routes import ADMINS, route_secrets, without_routes
from swarm.specs.https.secrets import check_contents
from swarm.specs.syntax.checks import in_field
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.lookup import find
from orchestrator.core.queries.routes import console_service, services_with_routes
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds


def resolve_route_secrets(snapshot: Snapshot, spec: types.ServiceSpec) -> None:
    """Fills in the id and the name of each secret that the routes refer to. Raises NotFound if one does not exist."""
    for secret in route_secrets(spec.routes):
        try:
            found = find(snapshot, kinds.SECRET, secret.id or secret.name)
        except NotFound:
            raise NotFound(
                f'service "{spec.name}": secret "{secret.name}" of a route was not found; '
                f"create it with `swarmctl secret create {secret.name} FILE`"
            ) from None
        secret.id, secret.name = found.id, found.spec.name


def check_route_secrets(
    snapshot: Snapshot, spec: types.ServiceSpec, before: types.ServiceSpec, *, skipped: Container[str] = ()
) -> None:
    """Checks the contents of the secrets of new and changed routes. Reading a key is slow, so call it in a thread.

    The secrets whose names are in `skipped` are not checked. Raises InvalidArgument if a route cannot use the content of
    its secret, and NotFound if the secret does not exist."""
    new = types.ServiceSpec(name=spec.name, routes=[route for route in spec.routes if route not in before.routes])
    resolve_route_secrets(snapshot, new)
    for id_ in {secret.id for secret in route_secrets(new.routes) if secret.name not in skipped}:
        secret = snapshot.table(kinds.SECRET)[id_]
        users = [route for route in new.routes if id_ in (each.id for each in route_secrets([route]))]
        with in_field(f'service "{spec.name}"'):
            check_contents(users, {secret.spec.name: secret.spec})


def plan_route_removal_from_stack_siblings(snapshot: Snapshot, spec: types.ServiceSpec) -> list[Change]:
    """The changes that remove the routes of `spec` from the other services of its stack. Commit them together with `spec`."""
    stack, wanted = spec.labels.get(STACK_LABEL), set(map(prefix_of, spec.routes))
    changes: list[Change] = []
    for other in snapshot.services.with_domains(route.domain for route in spec.routes):
        is_sibling = stack and other.spec.name != spec.name and other.spec.labels.get(STACK_LABEL) == stack
        if is_sibling and not wanted.isdisjoint(map(prefix_of, other.spec.routes)):
            changed = copy_of(other)
            changed.spec.CopyFrom(without_routes(other.spec, wanted))
            changes.append(Update(changed))
    return changes


def check_routes(snapshot: Snapshot, spec: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Raises AlreadyExists if another service has one of the routes, or if a service and the proxy need the same port.

    `before` is the stored spec, which is empty for a new service. Raises NotFound if a route's new `login` option names a
    team that does not exist."""
    for team in sorted(
        {route.login for route in open_routes(spec)} - {"", ADMINS, *(route.login for route in open_routes(before))}
    ):
        if snapshot.table(kinds.TEAM).by_name(team) is None:
            raise NotFound(
                f'service "{spec.name}": login={team} names no team; create it with `swarmctl team create {team}`, '
                f"or write login={ADMINS}"
            )
    rivals = (*snapshot.services.with_domains(route.domain for route in spec.routes), console_service(snapshot))
    if conflict := next(route_conflicts(spec, (each.spec for each in rivals if each is not None)), None):
        raise AlreadyExists(f'service "{spec.name}": {conflict}; {conflict.advice}')
    routed = next((each.spec for each in services_with_routes(snapshot) if each.spec.name != spec.name), None)
    if routed is None and not spec.routes:
        return
    cluster = snapshot.cluster or types.Cluster()
    is_first = routed is None and not before.routes
    port = publishes_proxy_port(spec, cluster, snapshot.nodes)
    if port and (is_first or port != publishes_proxy_port(before, cluster, snapshot.nodes)):
        domain = (spec if spec.routes or routed is None else routed).routes[0].domain
        raise AlreadyExists(
            f'service "{spec.name}": the proxy needs port {port}/tcp for {domain}; '
            "publish another port, or publish none and let clients reach the service through a domain (--domain)"
        )
    if not is_first:
        return
    for other in snapshot.services:
        if other.removing or other.spec.name == spec.name:
            continue
        if port := publishes_proxy_port(other.spec, cluster, snapshot.nodes):
            raise AlreadyExists(
                f'service "{spec.name}": a domain needs port {port}/tcp, which service "{other.spec.name}" publishes; '
                "remove that port, or publish it in host mode on nodes that --proxy-constraint does not select"
            )
