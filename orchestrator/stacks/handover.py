"""Ports, routes, subnets and volumes that a stack needs and that other objects still hold.

The managers refuse a port or a route until its holder releases it. So a service that releases one is updated before the one
that takes it. If no order achieves that, or a network must be removed first, services get an interim spec. The next plan
replaces an interim spec like any other, so an interrupted deployment can be repeated.

A volume has a holder too: the service that writes to it and gives it up. Its tasks stop before the new writer starts.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.specs.https.conflicts import RouteConflict, route_conflicts
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.networking.ports import PortKey, port_keys, without_ports
from swarm.specs.scheduling.modes import is_job, mode_name
from swarm.specs.storage.writers import source_of, written_data
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route

from orchestrator.stacks.model import in_order


class Entrances:
    """Services by their ports and domains, so that one need not be compared with all others."""

    def __init__(self, specs: Iterable[types.ServiceSpec] = ()) -> None:
        self._users: dict[PortKey | str, list[types.ServiceSpec]] = {}
        self.has_routes = False
        for spec in specs:
            self.add(spec)

    def add(self, spec: types.ServiceSpec) -> None:
        self.has_routes |= bool(spec.routes)
        for key in self._keys(spec):
            self._users.setdefault(key, []).append(spec)

    def rivals_of(self, spec: types.ServiceSpec) -> list[types.ServiceSpec]:
        """The services that have one of this service's ports or domains."""
        return list({each.name: each for key in self._keys(spec) for each in self._users.get(key, ())}.values())

    @staticmethod
    def _keys(spec: types.ServiceSpec) -> Iterable[PortKey | str]:
        return dict.fromkeys([*port_keys(spec.ports), *(route.domain for route in spec.routes)])


def port_conflicts(
    spec: types.ServiceSpec, holders: Iterable[types.ServiceSpec]
) -> Iterator[tuple[PortKey, types.ServiceSpec]]:
    """The ports of `spec` that other services publish. Services can share a port only if all use host mode."""
    wanted = {key: port.mode for port in spec.ports if port.published_port for key in port_keys([port])}
    if not wanted:
        return
    for holder in holders:
        if holder.name != spec.name:
            for port in holder.ports:
                for key in port_keys([port]):
                    if key in wanted and {port.mode, wanted[key]} != {types.PUBLISH_MODE_HOST}:
                        yield key, holder


def taken_data(
    holder: types.ServiceSpec,
    wanted: Sequence[types.ServiceSpec],
    stored: Mapping[str, types.ServiceSpec],
    *,
    with_logs: bool,
) -> Iterator[tuple[str, types.ServiceSpec]]:
    """The volumes and paths that `holder` gives up, each with a service that begins to write to it.

    If `with_logs` is set, directories of logs and caches count too, because a database may keep its data in one.
    Jobs neither hold nor take data: they prepare it, or back it up."""
    written = partial(written_data, is_database=True)
    if not (held := written_data(holder, is_database=with_logs)):
        return
    kept = {source for spec in wanted if spec.name == holder.name for source in written(spec)}
    if held <= kept:
        return
    for spec in wanted:
        if spec.name != holder.name and not (is_job(holder) or is_job(spec)):
            had = written(stored.get(spec.name, types.ServiceSpec()))
            yield from ((source, spec) for source in sorted((held & written(spec)) - had - kept))


def overlap(first: str, second: str) -> bool:
    """Whether two subnets overlap."""
    try:
        return IPv4Network(first).overlaps(IPv4Network(second))
    except ValueError:  # one is empty, or the managers will refuse it
        return False


def uses(spec: types.ServiceSpec, network_ids: Collection[str]) -> bool:
    """Whether a stored service is on one of the networks."""
    return any(config.network in network_ids for config in spec.task.networks)


def deployment_order(
    specs: Sequence[types.ServiceSpec], current: Iterable[types.ServiceSpec]
) -> list[types.ServiceSpec]:
    """The services, each after those that it depends on. If possible, also after those whose ports or routes it takes."""
    by_name = {spec.name: spec for spec in specs}
    needs = {spec.name: {one.service for one in spec.depends_on} & by_name.keys() for spec in specs}
    kept = Entrances(holder for holder in current if holder.name in by_name)
    names = in_order({spec.name: needs[spec.name] | _holders(spec, kept.rivals_of(spec)) for spec in specs})
    return [by_name[name] for name in dict.fromkeys([*names, *in_order(needs), *by_name])]


def _holders(spec: types.ServiceSpec, others: Sequence[types.ServiceSpec]) -> set[str]:
    holders = [holder for _, holder in port_conflicts(spec, others)]
    return {holder.name for holder in (*holders, *(each.holder for each in route_conflicts(spec, others)))}


def proxy_ports(spec: types.ServiceSpec) -> set[PortKey]:
    """The ports of the service that routes need."""
    return set(port_keys(spec.ports)) & {("tcp", port) for port in PROXY_PORTS}


def clear_certificate(route: Route) -> None:
    """Leaves the choice of the certificate to other routes. The label goes too, because its text may name one."""
    for field in ("certificate", "issuer", "label", "label_text"):
        route.ClearField(field)


def interim(
    stored: types.ServiceSpec,
    ports: Collection[PortKey],
    network_ids: Collection[str],
    conflicts: Collection[RouteConflict] = (),
    data: Collection[str] = (),
) -> types.ServiceSpec:
    """The spec without these ports, networks and data, and without the routes and certificates that cause the conflicts.

    A service that leaves a network has no tasks meanwhile. They would lack their peers, or land on the default network.
    Nor has one that gives up data."""
    made = types.ServiceSpec()
    made.CopyFrom(stored)
    del made.ports[:]
    made.ports.extend(without_ports(stored.ports, ports))
    taken = [conflict.held for conflict in conflicts if conflict.is_taken]
    differing = [conflict.held for conflict in conflicts]
    del made.routes[:]
    made.routes.extend(route for route in stored.routes if route not in taken)
    for route in made.routes:
        if route in differing:
            clear_certificate(route)
    if data:
        del made.task.container.mounts[:], made.task.pre_start[:]
        made.task.container.mounts.extend(
            mount for mount in stored.task.container.mounts if source_of(stored, mount) not in data
        )
    if data or uses(stored, network_ids):
        del made.task.networks[:], made.depends_on[:]
        made.task.networks.extend(config for config in stored.task.networks if config.network not in network_ids)
        made.task.placement.constraints.append(UNFINISHED_DEPLOY)
        if mode_name(made) == "replicated":
            made.mode.replicated.replicas = 0
    return made
