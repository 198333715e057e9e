"""Checks a service's name, dependencies and ports against the rest of the swarm."""

from collections.abc import Iterable, Iterator

from swarm.basics.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.names import STACK_LABEL, WIREGUARD_PORTS
from swarm.specs.networking.ports import port_keys
from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, PortConfig, Service, ServiceSpec

from orchestrator.core.allocator.networks import needs_wireguard_mesh
from orchestrator.core.store import Snapshot


def check_name_free(snapshot: Snapshot, name: str, *, own: Service) -> None:
    """Raises AlreadyExists if another service has the same name. Ignores case, because DNS does.

    `own` is the stored service, or empty for a new one. Only a new service is checked. The store itself accepts names that
    differ only in case, because older versions allowed them."""
    if own.id:
        return
    for service in snapshot.services.named_ignoring_case(name):
        if service.spec.name == name:
            raise AlreadyExists(f'service "{name}" exists already; choose another name, or update it')
        raise AlreadyExists(
            f'service "{name}": service "{service.spec.name}" exists already, and DNS does not tell upper from lower case; '
            "choose another name"
        )


def check_new_dependencies(snapshot: Snapshot, spec: ServiceSpec, *, known: ServiceSpec) -> None:
    """Raises NotFound if a new dependency does not exist, and InvalidArgument if it would close a dependency cycle.

    `known` is the stored spec. Its dependencies are not checked again, because those services may have been removed since."""
    earlier = {each.service for each in known.depends_on}
    for each in spec.depends_on:
        if (
            each.service not in earlier
            and each.service != spec.name
            and snapshot.services.by_name(each.service) is None
        ):
            raise NotFound(
                f'service "{spec.name}" depends on service "{each.service}", which does not exist; create it first'
            )
    added = [each.service for each in spec.depends_on if each.service not in earlier]
    may_close_cycle = spec.name in added or snapshot.services.has_dependents(spec.name)
    chains = [[spec.name, name] for name in added] if may_close_cycle else []
    seen: set[str] = set()
    while chains:
        chain = chains.pop()
        if chain[-1] == spec.name:
            raise InvalidArgument(f"depends_on: services would wait for each other: {' → '.join(chain)}")
        other = snapshot.services.by_name(chain[-1])
        if other is not None and chain[-1] not in seen:
            seen.add(chain[-1])
            chains += [[*chain, each.service] for each in other.spec.depends_on]


def check_published_ports(snapshot: Snapshot, spec: ServiceSpec, *, service_id: str) -> None:
    """Raises AlreadyExists if another service or the overlay networks use a port that `spec` publishes.

    Raises FailedPrecondition if WireGuard uses the port. A port of the routing mesh is used on every node, so no other
    service can publish it in any mode. Several services can publish the same port in host mode. The scheduler then places
    their tasks on different nodes."""
    _check_wireguard_ports_unused(snapshot, spec)
    wanted = ((key, port) for port in spec.ports if port.published_port for key in port_keys([port]))
    for key, port in wanted:
        if snapshot.cluster is not None and key == ("udp", snapshot.cluster.spec.data_path_port):
            raise AlreadyExists(
                f'service "{spec.name}": the swarm uses port {key[1]}/udp for overlay networks; choose another port'
            )
        holder = snapshot.services.publishing(key)
        if (holder is None or holder.id == service_id) and port.mode != PUBLISH_MODE_HOST:
            holder = next((each for each in snapshot.services.publishing_host_port(key) if each.id != service_id), None)
        if holder is not None and holder.id != service_id:
            raise AlreadyExists(
                f'service "{spec.name}": port {key[1]}/{key[0]} is already published by service "{holder.spec.name}"; '
                "choose another port or remove that service"
            )


def _check_wireguard_ports_unused(snapshot: Snapshot, spec: ServiceSpec) -> None:
    """Raises FailedPrecondition if the service publishes a port that the WireGuard tunnels between the nodes use."""
    port = published_wireguard_port(spec.ports)
    if port and needs_wireguard_mesh(snapshot):
        raise FailedPrecondition(
            f'service "{spec.name}": {port}/udp is the swarm\'s own port, for encrypted networks; choose another'
        )


def published_wireguard_port(ports: Iterable[PortConfig]) -> int | None:
    keys = port_keys(ports)
    return next((number for protocol, number in keys if protocol == "udp" and number in WIREGUARD_PORTS), None)


def unknown_avoided_service_warnings(snapshot: Snapshot, spec: ServiceSpec, *, known: ServiceSpec) -> Iterator[str]:
    """Warns if the service gets a placement rule to avoid the nodes of another service, and that service does not exist.

    An unknown name is no error, because two services may avoid each other, and one must be created first. A service of
    the same stack causes no warning, because the deployment may be about to create it."""
    for each in spec.task.placement.avoid:
        is_of_stack = STACK_LABEL in spec.labels and each.service.startswith(f"{spec.labels[STACK_LABEL]}_")
        if not (is_of_stack or each in known.task.placement.avoid or snapshot.services.by_name(each.service)):
            yield f'service "{spec.name}" is set to avoid the nodes of service "{each.service}", which does not exist'
