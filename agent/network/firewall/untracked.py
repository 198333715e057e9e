"""Keeps the tunnels' packets out of the host's connection table, while no other program has rules for packets.

Each connection between containers of two hosts has a tunnel flow in each direction, so busy peers could fill the table.
Our own rules need no state for these flows. But another firewall may accept only tracked packets, or translate them.
"""

from __future__ import annotations

import contextlib

from swarm.basics.errors import SwarmError

from agent.network.firewall import host
from agent.network.firewall.table import Access
from agent.network.kernel.ruleset import Chain, ElementSet, Table, difference, removal
from agent.network.layout import UNTRACKED_TABLE

_EMPTY = Table("ip", UNTRACKED_TABLE)


def untracked_table(access: Access) -> Table:
    """Other packets to the tunnels' port stay tracked: they may be replies to a container."""
    rules = {
        "prerouting": ("ip saddr @members fib daddr type local", "ip saddr @data_paths fib daddr type local"),
        "output": ("ip daddr @members", "ip daddr @data_paths"),
    }
    return Table(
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
        self._table: Table | None = None  # None: absent or unknown

    async def update(self, access: Access, *, ruleset_changed: bool) -> None:
        """The first call needs `ruleset_changed`. Raises SwarmError."""
        before, self._table = self._table, None
        if ruleset_changed:
            self._is_allowed, before = False, None
            with contextlib.suppress(SwarmError):  # a host may lack the program `nft`
                self._is_allowed = not await host.has_foreign_rules()
            if not self._is_allowed:
                await self.remove()
        if self._is_allowed:
            table = untracked_table(access)
            await host.run_nft(difference(before, table))
            self._table = table

    async def remove(self) -> None:
        """Raises SwarmError."""
        self._table = None
        await host.run_nft(removal(_EMPTY))
