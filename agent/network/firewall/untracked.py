"""Keeps the tunnels' packets out of the host's connection table, while no other program has rules for packets.

Each connection between containers of two hosts has a tunnel flow in each direction, so busy peers could fill the table.
Our own rules need no state for these flows. But another firewall may accept only tracked packets, or translate them.
"""

import asyncio
import contextlib

from swarm.basics.errors import SwarmError

from agent.network.firewall import host
from agent.network.firewall.table import Access
from agent.network.kernel.ruleset import Chain, ElementSet, NftTable, difference, removal
from agent.network.layout import UNTRACKED_TABLE

_EMPTY = NftTable("ip", UNTRACKED_TABLE)


def untracked_table(access: Access) -> NftTable:
    """The table that exempts the tunnels between nodes from connection tracking.

    Other packets to the tunnels' port stay tracked: they may be replies to a container."""
    rules = {
        "prerouting": ("ip saddr @members fib daddr type local", "ip saddr @data_paths fib daddr type local"),
        "output": ("ip daddr @members", "ip daddr @data_paths"),
    }
    return NftTable(
        _EMPTY.family,
        _EMPTY.name,
        sets={
            "members": ElementSet("set", "ipv4_addr", access.members.ip),
            "data_paths": ElementSet("set", "ipv4_addr", access.data_paths.ip),
        },
        chains={
            f"{hook}_tunnels": Chain(
                tuple(f"udp dport {access.tunnel_port} {condition} notrack" for condition in conditions),
                f"type filter hook {hook} priority -300; policy accept;",
            )
            for hook, conditions in rules.items()
        },
    )


class UntrackedTunnels:
    """Installs and removes the table. Call one method at a time."""

    def __init__(self) -> None:
        self._is_allowed = False
        self._table: NftTable | None = None  # None: absent or unknown
        self._may_exist = True  # an earlier process may have left it

    async def update(self, access: Access, *, ruleset_changed: bool) -> None:
        """Writes only what differs, because a write may count as a change of the ruleset. Raises SwarmError."""
        before, self._table = self._table, None
        if ruleset_changed:
            self._is_allowed = False
            with contextlib.suppress(SwarmError):  # a host may lack the program `nft`
                self._is_allowed = not await host.has_foreign_rules()
        if not self._is_allowed:
            await self.remove()
            return
        if ruleset_changed and before is not None and await asyncio.to_thread(host.differs, before):
            before = None
        table, self._may_exist = untracked_table(access), True
        if commands := difference(before, table):
            await host.run_nft(commands)
        self._table = table

    async def remove(self) -> None:
        """Removes the table, if it may exist. Raises SwarmError."""
        if self._may_exist:
            self._table = None
            await host.run_nft(removal(_EMPTY))
            self._may_exist = False
