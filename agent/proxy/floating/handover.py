"""Lets the active proxy finish its connections before a planned move of the addresses.

A connection cannot move to another host, and clients keep opening new ones. So the active proxy drops their first packets for
a moment. TCP sends these again after 1 s and 3 s, and then they reach the new active proxy.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from ipaddress import ip_address

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import run_shielded

from agent.network.kernel.nft import Nft
from agent.network.kernel.ruleset import NftTable, removal
from agent.network.layout import HANDOVER_TABLE

log = logging.getLogger(__name__)

DRAIN_PERIOD = 2.0  # seconds for open requests; the move must be over before the third attempt of a waiting client
TAKEOVER_PERIOD = 1.0  # seconds in which clients still send to this host, whose firewall might reject them
_EXPIRY = 10  # seconds after which the kernel admits connections again, in case swarmd was killed
_TABLE = NftTable("inet", HANDOVER_TABLE)


@contextlib.asynccontextmanager
async def new_connections_delayed(addresses: Sequence[str]) -> AsyncIterator[None]:
    """Delays new TCP connections to the addresses while they move, also those to published ports.

    A failure is only logged, because the addresses must move anyway."""
    try:
        await run_shielded(_run(removal(_TABLE) + _rules(addresses)))
        yield
        await asyncio.sleep(TAKEOVER_PERIOD)
    finally:
        await run_shielded(_run(removal(_TABLE)))


def _rules(addresses: Sequence[str]) -> str:
    table = _TABLE.identity
    lines = [f"add table {table}", f"add chain {table} delay {{ type filter hook prerouting priority raw; }}"]
    for version, protocol in ((4, "ip"), (6, "ip6")):
        name = f"held{version}"
        lines += [
            f"add set {table} {name} {{ type ipv{version}_addr; timeout {_EXPIRY}s; }}",
            f"add rule {table} delay {protocol} daddr @{name} tcp flags & (syn | ack) == syn drop",
            *(f"add element {table} {name} {{ {each} }}" for each in addresses if ip_address(each).version == version),
        ]
    return "".join(f"{line}\n" for line in lines)


async def _run(commands: str) -> None:
    def run() -> None:
        with contextlib.closing(Nft()) as nft:
            nft.run(commands)

    try:
        await asyncio.to_thread(run)
    except (SwarmError, OSError) as error:
        log.warning("connections may break while the floating addresses move: %s", error)
