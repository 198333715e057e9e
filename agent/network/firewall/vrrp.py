"""Keeps containers out of the election of floating addresses.

A container's packets leave with its host's address, so its VRRP could take the addresses from their holder. Users run
keepalived too, so the filter exists only while the swarm has a floating address. The file STATE/vrrp exists just as long.
It brings the filter back after a reboot without a manager.
"""

import asyncio
import contextlib
from pathlib import Path

from swarm.host import durable

from agent.network.firewall import host
from agent.network.kernel import conntrack
from agent.network.kernel.ruleset import Chain, NftTable, removal, replacement
from agent.network.layout import BRIDGE_PREFIX, VRRP, VRRP_TABLE

_DROP = f'meta l4proto {VRRP} iifname "{BRIDGE_PREFIX}*" meta iifkind "bridge" drop'
_TO_CONTAINERS = f'oifname "{BRIDGE_PREFIX}*" meta oifkind "bridge" accept'
_TABLE = NftTable(
    "inet",
    VRRP_TABLE,
    chains={
        "local_input": Chain((_DROP,), "type filter hook input priority -10; policy accept;"),
        "forwarding": Chain((_TO_CONTAINERS, _DROP), "type filter hook forward priority -10; policy accept;"),
    },
)


class VrrpFilter:
    """Drops the VRRP packets that leave a network of containers."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / "vrrp"
        self.is_on = self._path.exists()
        self._is_programmed = False  # by this process

    async def turn_on(self, *, verify: bool) -> list[str]:
        """Returns a sentence if another program had changed the rules. Raises SwarmError and OSError."""
        was_changed = self._is_programmed and verify and await asyncio.to_thread(host.differs, _TABLE)
        if was_changed or not self._is_programmed:
            self.is_on = True
            with contextlib.suppress(OSError):  # a full disk must not keep the rules away
                await asyncio.to_thread(durable.write_atomically, self._path, b"")
            await host.run_nft(replacement(_TABLE))
            # VRRP has no ports. So a node's adverts would count as replies to a container, and keep its flow alive.
            await asyncio.to_thread(conntrack.flush_masqueraded, VRRP)
            self._is_programmed = True
        return ["the rules that protect the floating addresses were gone or changed"] if was_changed else []

    async def turn_off(self) -> None:
        """Removes the filter. Raises SwarmError and OSError."""
        if self.is_on:
            self._is_programmed = False
            await host.run_nft(removal(_TABLE))
            self._path.unlink(missing_ok=True)
            self.is_on = False
