"""The contract between the agent and the data plane.

The agent passes one immutable `NetworkView` of all networks on this node and attaches containers to them. Applying a
view twice changes nothing. The kernel's tables and the resolver
hold everything that traffic needs, so traffic continues while the agent is down.
"""

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from swarm.specs.networking.ports import PortKey
from swarm.v1 import types_pb2 as types

from agent.network.attachments import SwarmAttachments
from agent.network.ipv6.listeners import PortListener
from agent.network.view import NetworkView


@dataclass(frozen=True)
class ContainerNetwork:
    """The network settings that a container's runtime and root filesystem need."""

    namespace: Path | None  # path of the network namespace; None if the container uses the host's
    resolv_conf: str  # contents of /etc/resolv.conf
    hosts: str  # contents of /etc/hosts
    addresses: tuple[str, ...]


class DataPlane(Protocol):
    @property
    def attachments(self) -> SwarmAttachments:
        """The requests of standalone containers for addresses on the swarm's networks."""
        ...

    async def start(self) -> None:
        """Adopts the containers of an earlier agent process. Starts the resolver if it is not running.

        Does nothing if that is done already. Call it before the first view or container."""
        ...

    async def apply(self, view: NetworkView) -> None:
        """Applies the view to the kernel and the resolver. Returns when it is programmed.

        Only the newest view counts; older ones may be skipped. Raises SwarmError; the next call retries the failed
        part.
        """
        ...

    def after_clean_up(self, callback: Callable[[], None]) -> None:
        """Calls back when no flow leads to a backend that the applied views have withdrawn. That may be at once."""
        ...

    def mesh_status(self) -> types.MeshStatus:
        """This node's part in the encrypted mesh. The message is shared: never modify it."""
        ...

    async def watch_mesh(self, report: Callable[[], None]) -> None:
        """Keeps up the mesh until it is cancelled. Calls `report` when `mesh_status` has changed."""
        ...

    async def used_services(self) -> set[str]:
        """Waits up to half a second. Returns the large services that were used since the last call, as `NETWORK/SERVICE`.

        Raises SwarmError."""
        ...

    async def refused_destinations(self) -> set[tuple[str, str]]:
        """The ids of services, each with a private ADDRESS:PORT that it could not reach lately. Raises SwarmError."""
        ...

    async def reserve(self, task_id: str) -> Path:
        """Creates an empty network namespace for the task, or returns the existing one. Raises InternalError.

        The runtime can create the container in it while `attach` sets up the network. `detach` removes it.
        """
        ...

    async def attach(
        self,
        task_id: str,
        attachments: tuple[types.NetworkAttachment, ...],
        *,
        hostname: str,
        stack: str = "",
        extra_hosts: tuple[str, ...] = (),
        dns: types.DnsConfig | None = None,
        sysctls: dict[str, str] | None = None,
    ) -> ContainerNetwork:
        """Connects the task's namespace to its networks: interfaces, addresses, routes, virtual IPs, resolver.

        Creates the namespace if it was not reserved. The last applied view must contain the networks. Cleans up after a
        failure. `stack`: the names of its services mean those, if other stacks have services of the same name.
        """
        ...

    async def detach(self, task_id: str) -> None:
        """Removes the task's namespace and interfaces. Does nothing if they are gone."""
        ...

    async def attached(self) -> set[str]:
        """Returns the ids of the attached tasks. Leaves out standalone containers."""
        ...

    def ipv6_ports(self) -> tuple[PortListener, ...]:
        """The published ports that are open on IPv6."""

    async def port_conflicts(self, ports: Collection[PortKey] | None = None) -> dict[PortKey, str]:
        """Maps ports to the programs of this host that use them, as in `sshd (pid 812)`.

        Services do not get these ports here. Checks the given ports, or else all published ports. Raises SwarmError.
        """
        ...

    async def silenced_programs(self) -> dict[PortKey, str]:
        """Maps published ports to the programs of this host that began to use them later, and get no connections."""
        ...

    async def verify(self, *, repair: bool, containers: bool = True) -> list[str]:
        """Compares the kernel with the applied view, and returns a sentence for each difference.

        With `repair`, programs everything again. `containers`: also compare the tables in each container, which is slow.
        Raises SwarmError.
        """
        ...

    async def connections(self, task_id: str) -> int:
        """Counts the TCP connections that others made to the task, except idle ones. Draining waits for them."""
        ...

    async def tracked_connections(self) -> dict[str, int]:
        """Counts the conntrack entries of each container, by what messages call it. Raises SwarmError."""
        ...

    async def called(self, task_id: str) -> Counter[str]:
        """Counts the task's open TCP connections by their remote address. For a virtual IP, this is the virtual IP."""
        ...

    async def clear(self) -> None:
        """Removes everything of the swarm that this node left. Standalone containers keep their bridge networks. After
        that, another membership can begin."""
        ...

    async def stop(self) -> None:
        """Stops managing the data plane because the agent exits; traffic continues."""
        ...
