"""Puts local networks into the kernel and the resolver: bridges, the host's table of them, and names.

The table and the names follow from the networks and from the containers that are attached. Nothing exists on a host
before its first container.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from swarm.specs.ports import PortKey

from agent.network.bridge import devices
from agent.network.bridge.rules import local_records, local_table, local_table6
from agent.network.bridge_plan import LocalBridge
from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.container.sandboxes import Containers, as_swarm_error, verify_table
from agent.network.dns.client import ResolverClient
from agent.network.host.forwarding import Forwarding
from agent.network.kernel import conntrack
from agent.network.kernel.ruleset import Table, difference, removal
from agent.network.layout import LOCAL_TABLE
from agent.network.wiring import OpenPort


class LocalPlane:
    """`networks` has the local networks of this host by id."""

    def __init__(self, tools: Tools, containers: Containers, resolver: ResolverClient, forwarding: Forwarding) -> None:
        self.networks: dict[str, LocalBridge] = {}
        self._tools = tools
        self._containers = containers
        self._resolver = resolver
        self._forwarding = forwarding
        self._table: Table | None = None  # None: unknown, write all of it
        self._table6: Table | None = None  # None: there is none; its content is known only if `_table` is
        self._published: dict[OpenPort, str] = {}  # published ports, and the addresses that they lead to
        self._refreshing = asyncio.Lock()

    async def provide(self, network_ids: set[str]) -> None:
        """Creates the bridges of those networks that are local, if they are missing."""
        for network_id in network_ids & self.networks.keys():
            network = self.networks[network_id]
            with as_swarm_error(f"network {network.name} cannot be set up"):
                await self._tools.threads.run(devices.provide, network, self._forwarding)

    async def remove(self, network_id: str) -> None:
        network = self.networks.pop(network_id, None)
        if network is not None:
            with as_swarm_error(f"network {network.name} cannot be removed"):
                await self._tools.threads.run(devices.remove, network_id)
            if self._table is not None:
                await self.refresh()

    async def refresh(self) -> None:
        """Programs the host's table, then the names."""
        async with self._refreshing:
            wirings = self._containers.local_wirings().values()
            rewritten = self._table is None
            table = local_table(self.networks.values(), wirings)
            commands = difference(self._table, table)
            table6 = local_table6(self.networks.values())
            if table6 is not None:
                commands += difference(None if self._table is None else self._table6, table6)
            elif self._table6 is not None:
                commands += removal(self._table6)
            if commands:
                self._table = None
                with as_swarm_error("the local networks of this host cannot be programmed"):
                    await self._tools.threads.run(interfaces.program_host, self._tools, commands)
                self._table, self._table6 = table, table6
            published = {port: wiring.host_port_address for wiring in wirings for port in wiring.ports}
            await self._forget_flows(published, rewritten=rewritten)
            await self._resolver.set_local_networks(local_records(self.networks.values(), wirings))

    async def _forget_flows(self, published: dict[OpenPort, str], *, rewritten: bool) -> None:
        """UDP clients that go on sending reach the port's next container, not whoever has the address of the last one."""
        before, self._published = self._published, published
        gone = set(before.values()) - set(published.values())
        opened = {port.number for port in published if port.protocol == "udp" and (rewritten or port not in before)}
        if gone or opened:
            with as_swarm_error("the last connections of a container cannot be forgotten"):
                await self._tools.threads.run(conntrack.forget, gone, opened)

    async def repair(self) -> None:
        """Programs everything anew, if there is something."""
        if self._table is not None:
            self._table = None
            await self.provide(set(self.networks))
            await self.refresh()

    async def differences(self) -> list[str]:
        """A sentence for each part of the host's table that another program changed."""
        if self._table is None:
            return []
        parts = await self._tools.threads.run(verify_table, self._tools, None, self._table)
        if self._table6 is not None:
            parts += await self._tools.threads.run(verify_table, self._tools, None, self._table6)
        return [f"{part} of the host's nftables table {LOCAL_TABLE} was changed" for part in parts]

    def ports(self) -> Mapping[PortKey, str]:
        """The ports of this host that lead to containers of people, and the containers' names."""
        return {
            (port.protocol, port.number): f"container {wiring.name}"
            for wiring in self._containers.local_wirings().values()
            for port in wiring.ports
        }
