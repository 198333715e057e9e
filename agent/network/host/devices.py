"""Writes a host's overlays to the kernel and reads them back.

`read` turns dumps into a `HostState` and ignores interfaces without our alias. `apply_changes` turns `HostChanges` into
netlink requests. All functions run on a thread in the host's namespace.
"""

import contextlib
import errno
import socket
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from swarm.basics.names import BRIDGE_MAC_PREFIX

from agent.host.kernel_files import PROC
from agent.host.kernel_limits import sysctl_file
from agent.network.ipv6 import addresses as ipv6
from agent.network.kernel import iproute, rtnetlink
from agent.network.kernel.namespaces import write_sysctl
from agent.network.kernel.netlink import NetlinkRequest, NetlinkSocket
from agent.network.kernel.rtnetlink import NTF_SELF, NUD_NOARP, NUD_PERMANENT, Link
from agent.network.layout import ALIAS, REMOVAL_GROUP, bridge_name, ours, overlay_alias, tunnel_name, vni_of
from agent.network.overlay_plan import LEARNED, HostChanges, HostState, Overlay

LEARNED_SECONDS = 20 * 86_400  # idle connections need learned entries; more would overflow 32 bits of kernel ticks
LOOPBACK_INDEX = 1
BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"

type InNamespace = Callable[[], contextlib.AbstractContextManager[None]]


@dataclass(frozen=True)
class Underlay:
    """The network below the tunnels: its MTU, and whether the node's address is an IPv4 address that belongs to this host."""

    mtu: int
    local: bool


def underlay(address: str) -> Underlay:
    """Finds the interface that carries the tunnels: the one with the address, else the one of the default route.

    The host may lack the address because of address translation. If the address is on the loopback interface, that
    interface's MTU says nothing about the network.
    """
    with NetlinkSocket() as netlink:
        link, local = _carrier(netlink, address)
    return Underlay(link.mtu if link else 0, local)


def uplinks(address: str) -> list[str]:
    """The names of the interface that carries the tunnels, and of that of the default route."""
    with NetlinkSocket() as netlink:
        found = [_carrier(netlink, each)[0] for each in (address, "")]
    return list(dict.fromkeys(link.name for link in found if link)) or ["lo"]


def _carrier(netlink: NetlinkSocket, address: str) -> tuple[Link | None, bool]:
    own = [index for index, cidr in rtnetlink.list_addresses(netlink) if cidr.partition("/")[0] == address]
    carrier = next((index for index in own if index != LOOPBACK_INDEX), 0) or _carrier_of_ipv6(address)
    carrier = carrier or rtnetlink.default_route_link(netlink)
    if not carrier and (routes := ipv6.default_routes()):
        carrier = socket.if_nametoindex(min(routes)[1])
    return rtnetlink.get_link(netlink, carrier) if carrier else None, bool(own)


def _carrier_of_ipv6(address: str) -> int:
    own = ipv6.stable_addresses() if ":" in address else ()
    return next((socket.if_nametoindex(name) for each, name in own if each == address and name != "lo"), 0)


def our_links() -> list[Link]:
    """The interfaces that carry our alias."""
    with NetlinkSocket() as netlink:
        return [link for link in rtnetlink.list_links(netlink) if ours(link.alias)]


def filters_all_bridges() -> bool:
    """Whether the host's IPv4 firewall filters the frames of all bridges. Docker turns this on."""
    setting = PROC / sysctl_file(BRIDGE_FILTER)
    return setting.exists() and int(setting.read_text()) != 0


def unfilter_our_bridges() -> None:
    """Moves the filtering of bridged frames from the whole host to each bridge of another program.

    On our bridges, a firewall that drops forwarded packets would cut every overlay, and a container could not reach itself
    through a published port of its host. Docker needs the filter on its own bridges, to isolate containers.
    """
    if filters_all_bridges():
        _filter_other_bridges()
        write_sysctl(BRIDGE_FILTER, "0")
        _filter_other_bridges()  # those that were created meanwhile


def _filter_other_bridges() -> None:
    with NetlinkSocket() as netlink:
        links = rtnetlink.list_links(netlink)
    iproute.filter_bridges(link.index for link in links if link.kind == "bridge" and not ours(link.alias))


def read(expected: Iterable[Overlay]) -> HostState:
    """Reads the host's state from the kernel.

    An overlay whose devices differ from `expected` gets an empty description, so that `changes` repairs it.
    """
    wanted = {overlay.vni: overlay for overlay in expected}
    with NetlinkSocket() as netlink:
        links = {link.name: link for link in rtnetlink.list_links(netlink) if link.alias.startswith(ALIAS)}
        addresses = rtnetlink.list_routed_addresses(netlink)
        tunnel_entries = rtnetlink.list_neighbours(netlink, socket.AF_BRIDGE)
        neighbours = rtnetlink.list_neighbours(netlink, socket.AF_INET)
    overlays: dict[int, Overlay] = {}
    vnis: dict[int, int] = {}
    for link in links.values():
        if link.kind not in ("bridge", "vxlan") or not link.alias.startswith(overlay_alias("")):
            continue
        vni = vni_of(link.name)
        if vni is None:  # another program renamed the interface
            continue
        if link.kind == "vxlan":
            vnis[link.index] = vni
        overlay = wanted.get(vni)
        overlays[vni] = overlay if overlay and _as_wanted(overlay, links, addresses) else _unknown(vni)
    own: dict[tuple[int, str], str] = {}
    port: set[tuple[int, str]] = set()
    for entry in tunnel_entries:
        if entry.index not in vnis:
            continue
        if entry.flags & NTF_SELF:
            if entry.state & (NUD_NOARP | NUD_PERMANENT):
                own[vnis[entry.index], entry.mac] = entry.address
        elif entry.state & NUD_NOARP:  # not the port's own MAC, nor one that the bridge learned while the port was new
            port.add((vnis[entry.index], entry.mac))
    # If the bridge's entry is missing, the empty destination makes `changes` repair it.
    forwards = {key: own.get(key, LEARNED) if key in port else "" for key in {*own, *port}}
    return HostState(
        overlays,
        forwards,
        {
            (vnis[one.index], one.address): one.mac
            for one in neighbours
            if one.index in vnis and one.state & NUD_PERMANENT and one.address
        },
        frozenset(vnis[link.index] for link in links.values() if link.learning and link.index in vnis),
    )


def _unknown(vni: int) -> Overlay:
    return Overlay("", "", vni, "", "", "", 0, "", False, False)


def _as_wanted(overlay: Overlay, links: dict[str, Link], addresses: list[tuple[int, str]]) -> bool:
    bridge, tunnel = links.get(bridge_name(overlay.vni)), links.get(tunnel_name(overlay.vni))
    if bridge is None or tunnel is None or not (bridge.up and tunnel.up):
        return False
    given = {cidr for index, cidr in addresses if index == bridge.index}
    return (
        tunnel.master == bridge.index
        and bridge.mac == overlay.mac
        and tunnel.local == overlay.local
        and bridge.mtu == tunnel.mtu == overlay.mtu
        and given == ({overlay.gateway} if overlay.gateway else set())
    )


def apply_changes(changes: HostChanges, in_mesh: InNamespace) -> None:
    """Applies the changes to the kernel. Raises OSError or its subclass KernelRefused.

    `in_mesh` enters the namespace of the mesh. The tunnels of encrypted networks have their sockets there."""
    with NetlinkSocket() as netlink:
        reshaped = changes.removed_overlays or changes.changed_overlays or changes.added_overlays
        links = {link.name: link for link in rtnetlink.list_links(netlink)} if reshaped else {}
        removed = [
            links[name].index
            for vni in changes.removed_overlays
            for name in (tunnel_name(vni), bridge_name(vni))
            if name in links
        ]
        remove_links(netlink, removed)
        for overlay in (*changes.changed_overlays, *changes.added_overlays):
            _provide_overlay(netlink, overlay, links, in_mesh if overlay.encrypted else contextlib.nullcontext)
        for vni, learning in changes.learning:
            iproute.set_tunnel_learning(tunnel_name(vni), learning, LEARNED_SECONDS)
        netlink.execute(_entry_requests(changes, {name: index for index, name in socket.if_nameindex()}))


def remove_links(netlink: NetlinkSocket, indexes: Iterable[int]) -> None:
    """Removes the interfaces in one step, so that the kernel waits only once."""
    chosen = list(indexes)
    if chosen:
        netlink.execute(
            [*(rtnetlink.set_group(index, REMOVAL_GROUP) for index in chosen), rtnetlink.delete_group(REMOVAL_GROUP)]
        )


def _provide_overlay(netlink: NetlinkSocket, overlay: Overlay, links: dict[str, Link], underlying: InNamespace) -> None:
    bridge, tunnel = bridge_name(overlay.vni), tunnel_name(overlay.vni)
    alias = overlay_alias(overlay.network_id)
    # Replace the tunnel device, because its address may have changed. This interrupts the network for a moment.
    if tunnel in links:
        remove_links(netlink, [links[tunnel].index])
    provide_bridge(
        bridge, alias=alias, mac=overlay.mac, mtu=overlay.mtu, cidr=overlay.gateway, localnet=bool(overlay.gateway)
    )
    with underlying():
        iproute.add_vxlan(
            tunnel, mac=overlay.mac, vni=overlay.vni, local=overlay.local, port=overlay.port, mtu=overlay.mtu
        )
    iproute.start_tunnel(tunnel, alias=alias, bridge=bridge)
    set_where_present(f"net.ipv6.conf.{tunnel}.disable_ipv6", "1")


def provide_bridge(
    name: str, *, alias: str, mac: str, mtu: int, cidr: str, cidr6: str = "", localnet: bool = False
) -> None:
    """Creates or updates a bridge, and brings it up. Either address may be empty.

    `localnet` lets clients on the host reach published ports at 127.0.0.1. Firewall rules must deny this to containers."""
    iproute.add_bridge(name, alias=alias, mac=mac, mtu=mtu)
    if cidr6:
        enable_ipv6(name)
    else:
        set_where_present(f"net.ipv6.conf.{name}.disable_ipv6", "1")
    if localnet:
        set_where_present(f"net.ipv4.conf.{name}.route_localnet", "1")
    iproute.start_bridge(name, [one for one in (cidr, cidr6) if one])


def bridge_works(name: str, cidr: str) -> bool:
    """Whether the bridge exists, is up and has the address."""
    with contextlib.suppress(OSError), NetlinkSocket() as netlink:  # it does not exist
        index = socket.if_nametoindex(name)
        return rtnetlink.get_link(netlink, index).up and (index, cidr) in rtnetlink.list_addresses(netlink)
    return False


def enable_ipv6(interface: str) -> None:
    """Turns IPv6 on for an interface. Its addresses work at once, and no container can advertise itself as its router."""
    for name in ("accept_ra", "accept_dad", "disable_ipv6"):
        set_where_present(f"net.ipv6.conf.{interface}.{name}", "0")


def set_where_present(name: str, value: str) -> None:
    with contextlib.suppress(FileNotFoundError):  # the kernel has no IPv6 or no br_netfilter
        write_sysctl(name, value)


def _entry_requests(changes: HostChanges, indexes: dict[str, int]) -> Iterable[NetlinkRequest]:
    for vni, mac, end in changes.released_forwards:
        what = f"release the entry of {mac} on {tunnel_name(vni)}"
        yield rtnetlink.add_tunnel_entry(_index(indexes, vni), mac, end, what, static=False)
    for vni, mac in changes.removed_forwards:
        index = indexes.get(tunnel_name(vni))
        if index:
            what = f"remove the entry of {mac} from {tunnel_name(vni)}"
            yield rtnetlink.delete_tunnel_entry(index, mac, what)
            yield rtnetlink.delete_port_entry(index, mac, what)
    for vni, address in changes.removed_neighbours:
        index = indexes.get(tunnel_name(vni))
        if index:
            yield rtnetlink.delete_neighbour(index, address, f"remove the neighbour {address} from {tunnel_name(vni)}")
    for vni, mac, end in changes.added_forwards:
        index = _index(indexes, vni)
        what = f"add an entry for {mac} via {end} to {tunnel_name(vni)}"
        if end != LEARNED:
            yield rtnetlink.add_tunnel_entry(index, mac, end, what)
        # A container that forges the MAC of another host's bridge must not get the frames for that host.
        yield rtnetlink.add_port_entry(index, mac, what, sticky=mac.startswith(BRIDGE_MAC_PREFIX))
    for vni, address, mac in changes.added_neighbours:
        index = _index(indexes, vni)
        yield rtnetlink.add_neighbour(index, address, mac, f"add the neighbour {address} to {tunnel_name(vni)}")


def _index(indexes: dict[str, int], vni: int) -> int:
    """The index of the network's tunnel device.

    Raises OSError if another program removed the device. The next attempt then reads the kernel and creates the device again.
    """
    index = indexes.get(tunnel_name(vni))
    if index is None:
        raise OSError(errno.ENODEV, f"the tunnel device {tunnel_name(vni)} is gone")
    return index
