"""Which networks the tasks of a service join."""

from collections.abc import Sequence

from swarm.basics.names import DEFAULT_NETWORK, PREDEFINED_NETWORKS
from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, PortConfig, Service, TaskSpec

from orchestrator.core.store.snapshot import Snapshot


def networks_of(snapshot: Snapshot, spec: TaskSpec) -> list[tuple[str, Sequence[str]]]:
    """The id and the aliases for each network that a task of `spec` joins, without the ingress network."""
    if spec.networks:
        return [
            (config.network, list(config.aliases))
            for config in spec.networks
            if config.network not in PREDEFINED_NETWORKS
        ]
    default = snapshot.networks.by_name(DEFAULT_NETWORK)
    return [] if default is None else [(default.id, [])]


def is_ingress_port(port: PortConfig) -> bool:
    return port.mode != PUBLISH_MODE_HOST


def needs_ingress(service: Service) -> bool:
    """Whether the service's tasks need an address on the ingress network: for published ports, or for proxies."""
    return bool(service.spec.routes) or any(is_ingress_port(port) for port in service.spec.ports)
