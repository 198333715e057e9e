"""Gives out addresses, VNIs and ports in round-robin order, so that freed numbers are reused as late as possible.

A *cursor* is the last number that was given out from one range. Cursors are only hints. They stay in the leader's memory and
are not replicated. In each network, a new leader continues after the address of the newest task.
"""

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass, field

from swarm.basics.names import CHOSEN_PORTS

from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import bare_address

FIRST_PORT, LAST_PORT = CHOSEN_PORTS


@dataclass
class Rotation:
    """Remembers the last number that was given out from each range: each network's addresses, the VNIs and the ports."""

    cursors: dict[str, int] = field(default_factory=dict)
    port_range: tuple[int, int] = (FIRST_PORT, LAST_PORT)  # inclusive

    def advance_to_next_free(self, cursor: str, first: int, last: int, taken: Callable[[int], bool]) -> int | None:
        """Returns the next free number after the cursor and moves the cursor there. None if all are taken.

        The search covers `first` to `last` and wraps around."""
        size = last - first + 1
        if size <= 0:
            return None
        start = self.cursors.get(cursor, first - 1) + 1
        if not first <= start <= last:
            start = first
        for step in range(size):
            candidate = first + (start - first + step) % size
            if not taken(candidate):
                self.cursors[cursor] = candidate
                return candidate
        return None

    def begin_after_newest_address(self, snapshot: Snapshot, network_id: str) -> None:
        """Sets a network's cursor to the address of its newest task, unless the cursor is set already."""
        if network_id in self.cursors:
            return
        newest, found = -1, 0
        for task in snapshot.tasks.on_network(network_id):
            for attachment in task.attachments:
                if attachment.network_id == network_id:
                    address = int(ipaddress.IPv4Address(bare_address(attachment.address)))
                    newest, found = max((newest, found), (task.meta.created_index, address))
        if found:
            self.cursors[network_id] = found
