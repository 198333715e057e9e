"""Standalone containers on the bridge networks of a `network_lab`."""

from typing import Any

from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.networks import StandaloneAttachment
from tests.support.labs.network_lab import Host


def container_id(name: str) -> str:
    return name.encode().hex().ljust(64, "0")


async def start(
    host: Host, name: str, *networks: str, ports: tuple[containers.LocalPort, ...] = (), **more: Any
) -> Any:
    """Attaches a container as the engine does."""
    id_ = container_id(name)
    await host.call("local.reserve", id_)
    endpoints = [containers.LocalEndpointSpec(network=network) for network in networks or ("bridge",)]
    attached: StandaloneAttachment = await host.call(
        "local.attach", id_, name=name, hostname=id_[:12], endpoints=endpoints, ports=ports, **more
    )
    return attached


def published(number: int, target: int = 80, protocol: str = "tcp", host_ip: str = "") -> containers.LocalPort:
    return containers.LocalPort(protocol=protocol, container_port=target, host_port=number, host_ip=host_ip)
