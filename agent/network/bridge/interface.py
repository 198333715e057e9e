"""The contract between the bridge networks and the data plane."""

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Protocol

from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.host.layout import ContainerOwner
from agent.network.attachments import SwarmAttachments
from agent.network.interface import ContainerNetwork
from agent.network.overlay_plan import Overlay
from agent.network.wiring import BridgeNetwork, OpenPort, Wiring


class StandalonePlane(Protocol):
    """What `LinuxDataPlane` does for standalone containers."""

    async def restore_bridge_networks(self, networks: Iterable[BridgeNetwork]) -> Mapping[str, Wiring]:
        """Takes over the networks of this host. Returns the containers that an earlier process attached, by id."""
        ...

    async def add_bridge_network(self, network: BridgeNetwork) -> None: ...

    async def remove_bridge_network(self, network_id: str) -> None: ...

    async def used_subnets(self) -> Collection[str]:
        """The subnets of this host's interfaces, routes and overlays, and the other nodes' addresses. No bridge networks."""
        ...

    async def link_mtu(self) -> int:
        """The MTU of the way out of this host."""
        ...

    async def port_users(self, ports: Collection[OpenPort]) -> Mapping[OpenPort, str]:
        """Maps those of the ports that no container can get to the reason, as in `nginx (pid 812) uses it`."""
        ...

    @property
    def attachments(self) -> SwarmAttachments: ...

    def overlays(self) -> Collection[Overlay]:
        """The networks of the swarm that are set up here."""
        ...

    async def start(self) -> None: ...

    async def reserve(self, task_id: str, owner: ContainerOwner) -> Path: ...

    async def attach(
        self,
        task_id: str,
        attachments: tuple[types.NetworkAttachment, ...],
        *,
        hostname: str,
        extra_hosts: tuple[str, ...] = (),
        dns: types.DnsConfig | None = None,
        sysctls: dict[str, str] | None = None,
        ports: tuple[OpenPort, ...] = (),
        endpoints: Iterable[containers.LocalEndpoint] = (),
        owner: ContainerOwner,
    ) -> ContainerNetwork: ...

    async def detach(self, task_id: str) -> None: ...

    async def connect(
        self, container_id: str, attachment: types.NetworkAttachment, endpoint: containers.LocalEndpoint
    ) -> None: ...

    async def disconnect(self, container_id: str, network_id: str) -> None: ...

    async def rename(self, container_id: str, old: str, new: str) -> None: ...
