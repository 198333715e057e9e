"""Finds the large services that this host sends traffic to.

On networks with large services, a rule on the tunnel device notes the destination of each new TCP connection and of all
other packets. The agent collects these addresses. An address that the view lacks may belong to any large service.
"""

import ipaddress
import re
from collections.abc import Collection, Iterable

from swarm.basics import names

from agent.network.kernel.nft import NftContexts
from agent.network.kernel.ruleset import Chain, ElementSet, NftTable, removal, replacement
from agent.network.layout import TABLE, tunnel_name
from agent.network.overlay_plan import Overlay
from agent.network.view import NetworkView

_SET = f"netdev {TABLE} called"
_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+")


def usage_table(overlays: Iterable[Overlay]) -> NftTable:
    """The host's table for these networks."""
    chains = {tunnel_name(overlay.vni): _chain(overlay) for overlay in overlays}
    return NftTable("netdev", TABLE, {"called": ElementSet("set", "ipv4_addr; flags dynamic")}, chains)


def installation(table: NftTable) -> str:
    """Commands that install the table. A host without large services has none."""
    return replacement(table) if table.chains else removal(table)


def _chain(overlay: Overlay) -> Chain:
    prefix = "0x" + names.endpoint_mac(overlay.subnet.partition("/")[0]).replace(":", "")[:8]
    rules = (
        # Other hosts learn the source MACs. Invented ones must not fill their memory.
        f"@ll,48,32 != {prefix} ether saddr != {overlay.mac} drop",
        # These are the flags SYN and ACK. Counting from the IP header needs no help from the kernel's egress hook.
        "ip protocol tcp @nh,264,8 & 0x12 != 0x02 accept",
        f"ip daddr {overlay.subnet} @ll,0,32 {prefix} add @called {{ ip daddr }}",
    )
    return Chain(rules, f'type filter hook egress device "{tunnel_name(overlay.vni)}" priority 0; policy accept;')


def take_called(contexts: NftContexts) -> set[str]:
    """The addresses that were noted since the last call. Runs on a thread."""
    with contexts.open() as nft:
        addresses = set(_ADDRESS.findall(nft.run(f"list set {_SET}")))
        if addresses:
            nft.run(f"delete element {_SET} {{ {', '.join(addresses)} }}")
        return addresses


def services_at(addresses: Collection[str], view: NetworkView) -> set[str]:
    """The large services that have or may have these addresses, as `NETWORK/SERVICE`."""
    found: set[str] = set()
    for overlay in view.overlays:
        if not overlay.large or not addresses:
            continue
        subnet = ipaddress.IPv4Network(overlay.network.subnet)
        known = {endpoint.address: endpoint.service_id for endpoint in overlay.endpoints}
        called = {known.get(one) for one in addresses if one in known or ipaddress.IPv4Address(one) in subnet}
        found.update(
            f"{large.network_id}/{large.service_id}"
            for large in overlay.large
            if large.service_id in called or (None in called and not large.whole)
        )
    return found
