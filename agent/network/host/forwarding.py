"""Turns IP forwarding on without making the host a router between its own networks.

The kernel forwards between all interfaces or none. So if forwarding was off, a table first drops the forwarded packets
that no program asked for. It passes those from and to our bridges. It also passes those that another program translates
or marks, because Docker, libvirt or a VPN may start after us, and cannot overrule a drop in our table.

A file in `RUN/forwarding` records that we turned forwarding on. The file, the table and the sysctl all last until the next
boot. The methods run on a thread in the host's namespace, and raise OSError and SwarmError.
"""

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.basics.names import MARK_PREFIX
from swarm.host.networking import has_source_nat

from agent.network.host import verification
from agent.network.kernel import rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.nft import Nft, NftContexts
from agent.network.kernel.ruleset import Chain, NftTable, removal, replacement
from agent.network.layout import BRIDGE_PREFIX, FORWARDING_TABLE

IPV4, IPV6 = "ip", "ip6"  # families of nftables
_SETTINGS = {IPV4: Path("/proc/sys/net/ipv4/conf"), IPV6: Path("/proc/sys/net/ipv6/conf")}
_SYSCTLS = {IPV4: "net.ipv4.ip_forward", IPV6: "net.ipv6.conf.all.forwarding"}
_switching = threading.Lock()  # a comparison must not see half of a change; builds have a `Forwarding` of their own
_FOREIGN = f"{MARK_PREFIX:#x}"  # a packet mark that lasts from the forward hook to the postrouting hook


def guard(family: str) -> NftTable:
    """The table. It decides after source NAT, and a mark identifies the forwarded packets there."""
    ours = f'"{BRIDGE_PREFIX}*"'
    return NftTable(
        family,
        FORWARDING_TABLE,
        chains={
            "forwarded": Chain(
                (f"iifname != {ours} oifname != {ours} meta mark 0 meta mark set {_FOREIGN}",),
                "type filter hook forward priority 1000; policy accept;",
            ),
            "leaving": Chain(
                (
                    f"meta mark != {_FOREIGN} accept",
                    "meta mark set 0",
                    "meta iif 0 accept",  # frames within one bridge, if the host filters them
                    "ct status snat,dnat accept",
                    "drop",
                ),
                "type filter hook postrouting priority 1000; policy accept;",
            ),
        },
    )


class Forwarding:
    """The forwarding of one host."""

    def __init__(self, run_dir: Path, contexts: NftContexts) -> None:
        self._records = run_dir / "forwarding"
        self._contexts = contexts
        self._enabled: set[str] = set()  # the families that must stay on

    def enable(self, family: str) -> None:
        """Turns forwarding on. A host that already routed keeps doing so."""
        with _switching:
            if not _routes(family):
                self._records.mkdir(parents=True, exist_ok=True)
                (self._records / family).touch()
            self._write_tables()
            if not _is_on(_SETTINGS[family] / "all"):
                if family == IPV6:
                    _keep_routers()
                (_SETTINGS[family] / "all" / "forwarding").write_text("1")
            self._enabled.add(family)

    def repair(self) -> None:
        """Undoes the `differences`."""
        with _switching:
            self._write_tables()
        for family in sorted(self._enabled):
            self.enable(family)

    def _write_tables(self) -> None:
        for table in self._missing_tables():
            with self._contexts.open() as nft:
                nft.run(replacement(table))

    def release(self) -> None:
        """Turns forwarding off again if we turned it on. If others may need it by now, it stays on, with the table."""
        self._enabled.clear()
        families = self._guarded()
        if families:
            with _switching, self._contexts.open() as nft:
                if not _is_needed(nft):
                    for family in families:
                        (_SETTINGS[family] / "all" / "forwarding").write_text("0")
                        nft.run(removal(guard(family)))
                shutil.rmtree(self._records)

    def differences(self) -> list[str]:
        """A sentence for each thing that another program changed."""
        with _switching:
            off = [family for family in sorted(self._enabled) if not _is_on(_SETTINGS[family] / "all")]
            return [f"the sysctl {_SYSCTLS[family]} is 0 instead of 1" for family in off] + [
                f"the nftables table {table.identity} is gone or was changed, so the host may route between its own networks"
                for table in self._missing_tables()
            ]

    def _missing_tables(self) -> Iterator[NftTable]:
        for table in map(guard, self._guarded()):
            with self._contexts.open() as nft:
                changed = verification.differing_parts(nft, table)
            if changed:
                yield table

    def _guarded(self) -> list[str]:
        return [family for family in _SETTINGS if (self._records / family).exists()]


def _is_needed(nft: Nft) -> bool:
    """Whether the host has a bridge or a rule for source NAT."""
    with NetlinkSocket() as netlink:
        has_bridge = any(link.kind == "bridge" for link in rtnetlink.list_links(netlink))
    return has_bridge or has_source_nat(nft.run("list ruleset"))


def _is_on(settings: Path) -> bool:
    try:
        return int((settings / "forwarding").read_text()) != 0
    except FileNotFoundError:  # the interface has just gone
        return False


def _routes(family: str) -> bool:
    """Whether the host forwards packets of this family. IPv4 can also forward the packets of single interfaces."""
    interfaces = [name for _, name in socket.if_nameindex()] if family == IPV4 else []
    return any(_is_on(_SETTINGS[family] / name) for name in ("all", *interfaces))


def _keep_routers() -> None:
    """A host that forwards IPv6 ignores its routers and loses its default route, unless `accept_ra` is 2."""
    for _, name in socket.if_nameindex():
        settings = _SETTINGS[IPV6] / name
        with suppress(FileNotFoundError):  # the interface has just gone
            if int((settings / "accept_ra").read_text()) == 1 and not _is_on(settings):
                (settings / "accept_ra").write_text("2")
