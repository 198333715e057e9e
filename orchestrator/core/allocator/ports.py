"""Chooses the numbers of published ports if the user did not.

Every node listens on the ports that are published through the routing mesh. So each of these ports belongs to one service
only, and no task can use it in host mode. Chosen numbers are from 30000 to 32767. A service keeps a number as long as its
spec publishes the same target port. The ports that the swarm needs for its own traffic are never chosen.
"""

from collections.abc import Callable, Mapping

from swarm.specs.networking.ports import SWARM_PORTS, PortKey, port_key, port_keys
from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, PUBLISH_MODE_INGRESS, PortConfig, Service

from orchestrator.core.allocator.rotation import FIRST_PORT, LAST_PORT, Rotation
from orchestrator.core.queries.task_networks import is_ingress_port
from orchestrator.core.store import Snapshot


def assign_published_ports(
    snapshot: Snapshot,
    service: Service,
    reserved: set[PortKey],
    rotation: Rotation,
    host_mode: Callable[[], Mapping[PortKey, set[str]]],
) -> list[PortConfig] | None:
    """The ports of the service's spec, each with a published port number. None if no number is free.

    `reserved` contains the ports that this run of the allocator gave to other services. This function adds the new ones.
    `host_mode` returns the ids of the services that use each host-mode port. It is called only if a number must be chosen."""
    own_ports = set(port_keys(port for port in service.spec.ports if port.published_port))
    kept = _current_port_numbers(service, own_ports)
    published: list[PortConfig] = []
    for port in service.spec.ports:
        chosen = PortConfig()
        chosen.CopyFrom(port)
        chosen.mode = PUBLISH_MODE_HOST if port.mode == PUBLISH_MODE_HOST else PUBLISH_MODE_INGRESS
        if not chosen.published_port:
            probe = PortConfig(protocol=port.protocol)

            def is_taken(candidate: int, probe: PortConfig = probe) -> bool:
                probe.published_port = candidate
                key = port_key(probe)
                owner = snapshot.services.publishing(key)
                return (
                    key in SWARM_PORTS
                    or key in own_ports
                    or key in reserved
                    or not host_mode().get(key, set()) <= {service.id}
                    or (owner is not None and owner.id != service.id)
                )

            own = kept.get(_port_identity(port), [])
            found = next((number for number in own if not is_taken(number)), None)
            found = found or rotation.advance_to_next_free("port", *rotation.port_range, is_taken)
            if found is None:
                return None
            chosen.published_port = found
            own_ports.add(port_key(chosen))
        published.append(chosen)
    reserved.update(own_ports)
    return published


def host_mode_ports(snapshot: Snapshot) -> dict[PortKey, set[str]]:
    """Maps each port that is published in host mode to the ids of its services.

    This looks at all services, so call it only once in each run of the allocator."""
    found: dict[PortKey, set[str]] = {}
    for service in snapshot.services:
        if service.removing:
            continue
        for port in (*service.spec.ports, *service.published_ports):
            if port.published_port and not is_ingress_port(port):
                for key in port_keys([port]):
                    found.setdefault(key, set()).add(service.id)
    return found


def _current_port_numbers(service: Service, requested: set[PortKey]) -> dict[tuple[int, str, bool], list[int]]:
    """The published port numbers that the service has now, by `_port_identity`, without those in `requested`.

    The values are lists, because a target port may be published several times. Numbers in the allocator's range come first."""
    found: dict[tuple[int, str, bool], list[int]] = {}
    for port in sorted(service.published_ports, key=lambda port: not FIRST_PORT <= port.published_port <= LAST_PORT):
        if port_key(port) not in requested:
            found.setdefault(_port_identity(port), []).append(port.published_port)
    return found


def _port_identity(port: PortConfig) -> tuple[int, str, bool]:
    """Identifies a port across updates of the spec, so that it can keep its number."""
    return port.target_port, port_key(port)[0], is_ingress_port(port)
