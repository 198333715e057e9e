"""Reads and changes the firewalls of this host. The functions raise SwarmError."""

import asyncio
from collections.abc import Sequence
from contextlib import closing

from swarm.host.firewalls import FORWARD, INPUT, LIST_RULESET, BaseChain, Packet, base_chains, has_rules
from swarm.host.process import run

from agent.host.disk import text_or_empty
from agent.network.firewall import firewalld, openings
from agent.network.firewall.table import EMPTY, Access
from agent.network.host import verification
from agent.network.kernel.nft import Nft
from agent.network.kernel.ruleset import NftTable, removal
from agent.network.layout import LEGACY_TABLES


async def foreign_chains(hooks: Sequence[str] = (INPUT, FORWARD)) -> list[BaseChain]:
    """Runs the program, because the library would load the extensions of iptables into this process."""
    listing = await run(LIST_RULESET)
    return await asyncio.to_thread(base_chains, listing.text, hooks)


async def has_foreign_rules() -> bool:
    """Whether another program has rules for IP packets, at any hook."""
    return bool(text_or_empty(LEGACY_TABLES)) or await asyncio.to_thread(has_rules, (await run(LIST_RULESET)).text)


async def open_chains(chains: Sequence[BaseChain], packets: Sequence[Packet], access: Access) -> list[str]:
    """Lets the packets pass the chains. Returns the names of the firewalls that had to be changed."""
    changed = []
    for chain in chains:
        commands = await asyncio.to_thread(openings.opening, chain, packets)  # a chain may have thousands of rules
        if commands and not chain.owned:
            for command in commands:
                await run(command)
            changed.append(chain.firewall)
        elif commands and chain.table == "firewalld" and await firewalld.open_to(access):
            changed.append("firewalld")
    return list(dict.fromkeys(changed))


async def remove_rules() -> None:
    """Removes all our rules. Needs no daemon, and can be repeated."""
    for chain in await foreign_chains():
        for command in openings.closing(chain):
            await run(command)
    await firewalld.close()
    await run_nft(removal(EMPTY))  # last, because it alone keeps other machines from the ports that firewalld opened


async def run_nft(commands: str) -> str:
    """Runs nftables commands as one transaction, and returns their output."""

    def in_thread() -> str:
        with closing(Nft()) as nft:
            return nft.run(commands)

    return await asyncio.to_thread(in_thread)


async def has_table() -> bool:
    return f"table {EMPTY.identity}" in (await run_nft("list tables")).splitlines()


def differs(table: NftTable) -> bool:
    """Whether the kernel's table is not this one. Blocks."""
    with closing(Nft()) as nft:
        return bool(verification.differing_parts(nft, table))
