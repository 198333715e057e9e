"""Removes our interfaces, routes, nftables tables and firewall rules, and sets the sysctls back."""

import asyncio
from contextlib import closing, suppress
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.process import run

from agent.network import layout
from agent.network.firewall.host import remove_rules
from agent.network.host import devices, routes, unreachable, verification
from agent.network.host.forwarding import Forwarding
from agent.network.kernel.namespaces import write_sysctl
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.nft import NftContexts, remove_tables


async def remove(run_directory: Path) -> list[str]:
    """Returns a sentence for each thing that stays."""
    await remove_rules()
    notes = await asyncio.to_thread(_remove_own, run_directory)
    if run_directory.exists():
        # `swarmd` turns this off. The kernel's default returns, and then what the host's own settings say.
        with suppress(OSError, SwarmError):  # the module is not loaded, or there is no systemd
            write_sysctl(devices.BRIDGE_FILTER, "1")
            await run(["/lib/systemd/systemd-sysctl", f"--prefix={devices.BRIDGE_FILTER}"])
    return notes


def _remove_own(run_directory: Path) -> list[str]:
    routes.keep_local("")
    with NetlinkSocket() as netlink:
        devices.remove_links(netlink, (link.index for link in devices.our_links()))
    with closing(NftContexts()) as contexts:

        def delete(*patterns: str) -> bool:
            with contexts.open() as nft:
                return remove_tables(nft, *patterns)

        verification.remove_copies(contexts)
        delete(layout.TABLE, layout.STANDALONE_TABLE, rf"{layout.BUILD_TABLE_PREFIX}\d+")
        delete(layout.HANDOVER_TABLE, layout.VRRP_TABLE, layout.UNTRACKED_TABLE)
        unreachable.keep_only(frozenset())
        Forwarding(run_directory, contexts).release()
        if delete(layout.FORWARDING_TABLE):
            return ["IP forwarding stays on until the next boot, because another program has a bridge or NAT rules."]
    return []
