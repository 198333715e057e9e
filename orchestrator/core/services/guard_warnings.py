"""Warns if a route loses a guard (`basic-auth`, `allow` or `login`), or if containers can bypass one. Pure.

A route loses a guard if a Compose file or label leaves it out. Each warning comes once, with the change that causes it.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_network

from swarm.basics.names import DEFAULT_NETWORK, STACK_LABEL, some_of
from swarm.specs.https.closed import open_routes
from swarm.specs.https.console import ENABLE
from swarm.specs.https.guards import changed_guards, deciding_domains, guards_of, has_guards_of, prefix_of, table_with
from swarm.specs.https.routes import route_name
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import Cluster, Service, ServiceRevision, ServiceSpec

from orchestrator.core.allocator.networks import DEFAULT_POOLS
from orchestrator.core.queries.clone_guards import spec_with_effective_routes
from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.routes import login_without_console_message
from orchestrator.core.queries.task_networks import networks_of
from orchestrator.core.store import Create, Snapshot, Update
from orchestrator.core.store.tables import node_name

MAX_NAMED = 3  # routes in one warning
BRIDGE_POOL = "172.16.0.0/12"  # contains the first subnets that nodes choose for bridge networks
_network = lru_cache(maxsize=8192)(ip_network)  # each subnet of a route is compared with each node


def route_guard_warnings(snapshot: Snapshot, before: Service, after: Service, *, rollback: bool = False) -> list[str]:
    """Warns if a change removes a route's guard (`basic-auth`, `allow`, `login`) or lets requests bypass it.

    Also warns of a `login` that cannot work because the console is off, and of a rollback that keeps a guard that the
    restored revision did not have. `before` is empty for a new service. `snapshot` is the state before the change."""
    old, new = before.spec, after.spec
    if not rollback and (old.routes, old.task.networks) == (new.routes, new.task.networks):
        return []
    known = set(_guard_bypass_warnings(snapshot, old))
    return [
        *(
            _warnings_for_guards_kept_by_rollback(snapshot, after)
            if rollback
            else _lost_guard_warnings(snapshot, old, _spec_with_effective_routes(snapshot, before, after))
        ),
        *(warning for warning in _guard_bypass_warnings(snapshot, new) if warning not in known),
        *login_without_console_warnings(snapshot, [new]),
    ]


def login_without_console_warnings(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> Iterator[str]:
    for spec in specs:
        if problem := login_without_console_message(snapshot, spec):
            yield f'service "{spec.name}" {problem}; `{ENABLE}` turns it on'


def trusted_subnet_warnings(snapshot: Snapshot, trusted: Iterable[str]) -> Iterator[str]:
    """Warns of each `--proxy-trusted` subnet with addresses of the swarm, because containers could then pose as any client."""
    for subnet in trusted:
        if own := _describe_swarm_addresses_in(snapshot, subnet):
            yield (
                f"--proxy-trusted {subnet} contains {own}, so containers can claim any address and pass `allow`; "
                "name only your load balancers"
            )


def _spec_with_effective_routes(snapshot: Snapshot, before: Service, after: Service) -> ServiceSpec:
    """The changed spec with the routes that the proxies will really use.

    A cloned stack keeps the `basic-auth`, `allow` and `login` of its original, even if its Compose file leaves them out."""
    if find_owning_clone(snapshot, after.spec.name) is None:
        return after.spec
    return spec_with_effective_routes(
        snapshot.with_changes([Update(after) if before.id else Create(after)]), after.spec
    )


def _lost_guard_warnings(snapshot: Snapshot, before: ServiceSpec, after: ServiceSpec) -> Iterator[str]:
    """Yields a warning for each kind of guard (`basic-auth`, `allow`, `login`) that routes lose.

    It warns only if the routes come from a Compose file or from labels, where a guard may be left out by mistake. A command's
    flags remove only the guards that they name."""
    if STACK_LABEL not in after.labels and not any(route.label for route in (*before.routes, *after.routes)):
        return
    routed = snapshot.services.with_domains(deciding_domains(before, after))
    lost: dict[str, list[str]] = {}
    for prefix, old, new in changed_guards(table_with(before, routed), table_with(after, routed)):
        for option in sorted(guards_of(old).keys() - guards_of(new).keys()):
            lost.setdefault(option, []).append(str(prefix))
    for option, names in lost.items():
        yield f"{some_of(names, MAX_NAMED)} {'is' if len(names) == 1 else 'are'} no longer guarded by {option}"


def _warnings_for_guards_kept_by_rollback(snapshot: Snapshot, service: Service) -> Iterator[str]:
    revision = snapshot.revisions.get(service.revision_id) or ServiceRevision()
    earlier = {prefix_of(route): route for route in revision.spec.routes}
    if names := [
        route_name(route)
        for route in service.spec.routes
        if not has_guards_of(earlier.get(prefix_of(route), Route()), route)
    ]:
        yield (
            f"the rollback keeps the guards of {some_of(names, MAX_NAMED)} (basic-auth, allow or login) as they are now; "
            "`service update --domain-add` changes them"
        )


def _guard_bypass_warnings(snapshot: Snapshot, spec: ServiceSpec) -> Iterator[str]:
    guarded = [route_name(route) for route in open_routes(spec) if guards_of(route)]
    default = snapshot.networks.by_name(DEFAULT_NETWORK)
    if guarded and default is not None and default.id in dict(networks_of(snapshot, spec.task)):
        leave = f"--network-rm {DEFAULT_NETWORK} " if spec.task.networks else ""
        yield (
            f'other services on the network "{DEFAULT_NETWORK}" can reach "{spec.name}" without the basic-auth, '
            f"allow or login of {some_of(sorted(guarded), MAX_NAMED)}; give it a network of its own: "
            f"swarmctl network create {spec.name} && "
            f"swarmctl service update {leave}--network-add {spec.name} {spec.name}"
        )
    allowed = dict.fromkeys(subnet for route in open_routes(spec) for subnet in route.allow)
    for subnet in allowed:
        if own := _describe_swarm_addresses_in(snapshot, subnet):
            yield f"allow={subnet} contains {own}, so it also lets in containers of any network; name a smaller subnet"
    if allowed:
        yield from trusted_subnet_warnings(snapshot, (snapshot.cluster or Cluster()).spec.proxy.trusted)


def _describe_swarm_addresses_in(snapshot: Snapshot, subnet: str) -> str:
    """Names an address pool, network or node in `subnet` from whose addresses containers can reach the proxy. Empty if
    none."""
    wanted = ip_network(subnet)
    for pool in (*((snapshot.cluster or Cluster()).spec.address_pools or DEFAULT_POOLS), BRIDGE_POOL):
        if wanted.overlaps(whole := ip_network(pool, strict=False)) and wanted.prefixlen <= whole.prefixlen:
            return f"the address pool {pool}"
    used = [(network.subnet, f'addresses of network "{network.spec.name}"') for network in snapshot.networks]
    used += [(node.description.address, f"the address of node {node_name(node)}") for node in snapshot.nodes]
    for addresses, name in used:
        with suppress(ValueError):  # it has no address yet
            if wanted.overlaps(_network(addresses)):
                return name
    return ""
