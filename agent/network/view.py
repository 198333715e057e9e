"""All networks of the swarm as one node must set them up. A view is a pure function of the node's assignments."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types


@dataclass(frozen=True)
class OverlayView:
    """One network as this node must set it up. The protobuf messages are shared: never modify them."""

    network: types.Network
    endpoints: tuple[dispatcher.Endpoint, ...]
    services: tuple[dispatcher.ServiceEndpoint, ...]
    large: tuple[dispatcher.LargeService, ...] = ()  # `endpoints` may have only samples of these services

    def serving(self) -> dict[str, list[str]]:
        """The addresses of the serving tasks, by service id."""
        return _by_service(one for one in self.endpoints if one.serving)

    def backends(self) -> dict[str, list[str]]:
        """Like `serving`, but a service without a serving task has its starting ones."""
        return _by_service(one for one in self.endpoints if one.starting) | self.serving()


def _by_service(endpoints: Iterable[dispatcher.Endpoint]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for endpoint in endpoints:
        found.setdefault(endpoint.service_id, []).append(endpoint.address)
    return found


@dataclass(frozen=True)
class NetworkView:
    index: int  # index of the assignments behind this view
    node_id: str
    node_number: int
    address: str  # this node's own address, also if it is behind NAT
    peers: Mapping[str, dispatcher.NodePeer]  # the other nodes, by id
    overlays: tuple[OverlayView, ...]
    # Ports that tasks on this node publish in host mode.
    host_ports: tuple[HostPort, ...] = ()
    mesh: types.Mesh | None = None  # set while some network of the swarm is encrypted
    data_path_address: str = ""  # the local end of the tunnels, if that is not `address`
    behind_nat: bool = False
    confined: tuple[Confined, ...] = ()

    @property
    def tunnel_address(self) -> str:
        return self.data_path_address or self.address


@dataclass(frozen=True)
class HostPort:
    task_id: str
    port: types.PortConfig


@dataclass(frozen=True)
class Confined:
    """A task on this node that may not connect everywhere."""

    task_id: str
    service_id: str
    addresses: tuple[tuple[str, str], ...]  # each with the id of its network before it
    egress: types.Egress
