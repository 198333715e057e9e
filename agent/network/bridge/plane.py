"""Puts bridge networks into the kernel and the resolver: bridges, the host's table of them, and names.

The table and the names follow from the networks and from the containers that are attached. Nothing exists on a host
before its first container.
"""

import asyncio
from collections.abc import Mapping

from swarm.specs.networking.ports import PortKey

from agent.network.bridge import devices
from agent.network.bridge.rules import bridge_records, bridge_table, bridge_table6, icc_table, standalone_ports
from agent.network.container.interfaces import Tools
from agent.network.container.sandboxes import Sandboxes, as_swarm_error
from agent.network.dns.client import ResolverClient
from agent.network.flows import FlowCleaner
from agent.network.host.devices import bridge_works
from agent.network.host.forwarding import Forwarding
from agent.network.host.published import relayed_ports
from agent.network.ipv6.client import CONTAINERS, RelayClient
from agent.network.tables import HostTables
from agent.network.wiring import BridgeNetwork, OpenPort


class BridgePlane:
    """Sets up the bridge networks in the kernel. `networks` has the bridge networks of this host by id."""

    def __init__(
        self,
        tools: Tools,
        containers: Sandboxes,
        resolver: ResolverClient,
        forwarding: Forwarding,
        ipv6: RelayClient,
        *,
        flows: FlowCleaner,
    ) -> None:
        self._flows = flows
        self.ipv6 = ipv6
        self.networks: dict[str, BridgeNetwork] = {}
        self._tools = tools
        self._containers = containers
        self._resolver = resolver
        self._forwarding = forwarding
        self._tables = HostTables(tools)
        self._has_tables = False  # from the first `refresh` on, even if it failed
        self._published: dict[OpenPort, str] = {}  # published ports, and the addresses that they lead to
        self._refreshing = asyncio.Lock()

    async def provide(self, network_ids: set[str]) -> None:
        """Creates the bridges of these networks, if they are missing."""
        for network_id in network_ids & self.networks.keys():
            network = self.networks[network_id]
            with as_swarm_error(f"network {network.name} cannot be set up"):
                await self._tools.threads.run(devices.provide, network, self._forwarding)

    async def remove(self, network_id: str) -> None:
        network = self.networks.pop(network_id, None)
        if network is not None:
            with as_swarm_error(f"network {network.name} cannot be removed"):
                await self._tools.threads.run(devices.remove, network_id)
            if self._has_tables:
                await self.refresh()

    async def refresh(self) -> None:
        """Programs the host's table, then the names."""
        async with self._refreshing:
            wirings = self._containers.standalone_wirings().values()
            self._has_tables = True
            rewritten = not self._tables.known
            networks = self.networks.values()
            tables = bridge_table(networks, wirings), bridge_table6(networks), icc_table(networks, wirings)
            with as_swarm_error("the bridge networks of this host cannot be programmed"):
                await self._tables.program(*filter(None, tables))
            published = {port: wiring.host_port_address for wiring in wirings for port in wiring.ports}
            self._withdraw(published, rewritten=rewritten)
            await self.ipv6.publish(CONTAINERS, relayed_ports(standalone_ports(wirings)))
            await self._resolver.set_bridge_networks(bridge_records(self.networks.values(), wirings))

    def _withdraw(self, published: dict[OpenPort, str], *, rewritten: bool) -> None:
        """Has the flows of changed published ports cleaned up.

        UDP clients that keep sending must reach the port's next container, not the next user of the old address."""
        before, self._published = self._published, published
        gone = {(to, port.protocol) for port, to in before.items() if to and published.get(port) != to}
        opened = {port.number for port in published if port.protocol == "udp" and (rewritten or port not in before)}
        self._flows.withdraw_from_ports(gone, opened)

    async def repair(self) -> None:
        """Programs everything again, if anything was programmed."""
        await self.provide({network.network_id for network in self._in_use()})
        async with self._refreshing:
            self._tables.forget()
        if self._has_tables or self._containers.standalone_wirings():
            await self.refresh()

    async def differences(self) -> list[str]:
        """A sentence for each bridge and table that another program changed."""
        run = self._tools.threads.run
        found = [
            f"the bridge of network {network.name} is missing or was changed"
            for network in self._in_use()
            if not await run(bridge_works, network.bridge, network.host) and network in self._in_use()
        ]
        async with self._refreshing:
            return found + await self._tables.differences()

    def _in_use(self) -> list[BridgeNetwork]:
        used = {interface.network_id for interface in self._containers.interfaces()}
        return [network for network in self.networks.values() if network.network_id in used]

    def ports(self) -> Mapping[PortKey, str]:
        """The ports of this host that lead to standalone containers, and the containers' names."""
        return {
            (port.protocol, port.number): f"container {wiring.name}"
            for wiring in self._containers.standalone_wirings().values()
            for port in wiring.ports
        }
