"""The network namespace of the mesh: its addresses, its routes and its link to the host.

The VXLAN devices of encrypted networks have their sockets here. Only WireGuard leads from here to other hosts, so they cannot
send or receive a plain packet, whatever happens to the host's firewall or routes.

The functions run on a thread of `NamespaceThreads` that starts in the host's namespace, and raise OSError.
"""

import errno
import socket
from collections.abc import Mapping
from pathlib import Path

from swarm.basics import names
from swarm.concurrency.task_groups import first_of
from swarm.network.mesh import HOSTS, TUNNELS, address_in

from agent.host.processes import readable
from agent.network.container import interfaces
from agent.network.container.interfaces import Tools
from agent.network.host.devices import bridge_works, remove_links, set_where_present
from agent.network.host.notifications import has_unread, subscribe_to_interfaces
from agent.network.kernel import iproute, namespaces, rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.kernel.rtnetlink import Link
from agent.network.kernel.ruleset import Chain, NftTable, replacement
from agent.network.layout import MESH_ALIAS, MESH_LINK, TABLE
from agent.network.mesh.plan import PROBES

TO_HOST = "host"  # the end of `MESH_LINK` in this namespace
RELAY_ROUTES = 100  # plus the slot: the routing table of packets that arrived through that slot's device
_MAC = "02:53:57:00:00:00"  # of both ends, which therefore need no ARP
_SYSCTLS = {
    "net.ipv4.ip_forward": "1",
    **{
        f"net.{setting.format(which)}": value
        for which in ("all", "default")
        for setting, value in (
            ("ipv6.conf.{}.disable_ipv6", "1"),
            ("ipv4.conf.{}.rp_filter", "0"),  # in a rotation, packets arrive through both devices
            ("ipv4.conf.{}.send_redirects", "0"),  # the relay sends packets out where they came in
        )
    },
}
# Other nodes reach only the agent's ports on the host, and the host and its containers nothing but the other hosts.
_FILTER = NftTable(
    "ip",
    TABLE,
    chains={
        "local_input": Chain((f'iifname "{TO_HOST}" drop',), "type filter hook input priority 0; policy accept;"),
        "forwarding": Chain(
            (
                f'iifname != "{TO_HOST}" oifname != "{TO_HOST}" accept',
                f"ip daddr {HOSTS} tcp dport {{ {names.AGENT_PORT}, {names.AGENT_METRICS_PORT} }} accept",
                f"ip daddr {HOSTS} tcp flags & (syn | ack) != syn accept",
            ),
            "type filter hook forward priority 0; policy drop;",
        ),
    },
)


def provide(tools: Tools, path: Path, node_number: int, mtu: int) -> None:
    """Creates the namespace without WireGuard devices, or completes it."""
    if not namespaces.is_namespace(path):
        namespaces.create(path)
        tools.threads.leave()
    with tools.threads.inside(path):
        for name, value in _SYSCTLS.items():
            set_where_present(name, value)
    interfaces.program(tools, path, replacement(_FILTER))
    if TO_HOST not in links(tools, path):
        interfaces.remove_ports([MESH_LINK])  # it may lead to an earlier namespace
        with iproute.opened(f"create the interface {MESH_LINK}") as host, path.open("rb") as target:
            peer = {"ifname": TO_HOST, "address": _MAC, "net_ns_fd": target.fileno()}
            host.link("add", ifname=MESH_LINK, kind="veth", address=_MAC, peer=peer)
    own = address_in(HOSTS, node_number)
    set_where_present(f"net.ipv6.conf.{MESH_LINK}.disable_ipv6", "1")
    with iproute.opened(f"start the interface {MESH_LINK}") as host:
        host.link("set", ifname=MESH_LINK, ifalias=MESH_ALIAS, mtu=mtu, arp=False, state="up")
        host.addr("replace", index=socket.if_nametoindex(MESH_LINK), address=f"{own}/{HOSTS.partition('/')[2]}")
    with tools.threads.inside(path), iproute.opened("set up the namespace of the mesh") as mesh:
        mesh.link("set", ifname="lo", state="up")
        mesh.link("set", ifname=TO_HOST, mtu=mtu, arp=False, state="up")
        for subnet in (TUNNELS, *PROBES):
            mesh.addr("replace", index=socket.if_nametoindex("lo"), address=f"{address_in(subnet, node_number)}/32")
        for table in (rtnetlink.RT_TABLE_MAIN, *(RELAY_ROUTES + slot for slot in range(len(PROBES)))):
            mesh.route("replace", dst=f"{own}/32", oif=socket.if_nametoindex(TO_HOST), table=table)


def route(devices: Mapping[int, str], sending: int, node_number: int) -> None:
    """Runs inside the namespace. `devices`: their names by slot. `sending`: the slot for this node's own packets."""
    with iproute.opened("set the routes of the mesh") as mesh:
        for slot, name in devices.items():
            # The relay keeps a packet in its slot, because a pair of nodes may have a direct path in the other one.
            table, index = RELAY_ROUTES + slot, socket.if_nametoindex(name)
            with iproute.as_os_error(f"add the routing rule of {name}", ignore={errno.EEXIST}):
                mesh.rule("add", iifname=name, table=table, priority=table)
            mesh.route("replace", dst=PROBES[slot], oif=index, prefsrc=address_in(PROBES[slot], node_number))
            source = address_in(TUNNELS, node_number)
            for each in (table, rtnetlink.RT_TABLE_MAIN) if slot == sending else (table,):
                for subnet in (HOSTS, TUNNELS):
                    mesh.route("replace", dst=subnet, oif=index, prefsrc=source, table=each)


def links(tools: Tools, path: Path) -> dict[str, Link]:
    """The interfaces of the namespace by name. Empty if it does not exist."""
    if not namespaces.is_namespace(path):
        return {}
    with tools.threads.inside(path), NetlinkSocket() as netlink:
        return {link.name: link for link in rtnetlink.list_links(netlink)}


def link_works(node_number: int) -> bool:
    """Whether the host's end of the link is up and has its address."""
    return bridge_works(MESH_LINK, f"{address_in(HOSTS, node_number)}/{HOSTS.partition('/')[2]}")


class LinkChanges:
    """Tells whether an interface of the host or of the mesh may have changed since `renew`. Call `close` when done."""

    def __init__(self, tools: Tools, path: Path) -> None:
        self._tools, self._path = tools, path
        self._sources: list[socket.socket] = []
        self._inode: int | None = None  # of the namespace in which it has subscribed

    def are_possible(self) -> bool:
        """This is quick, so the event loop can ask."""
        try:
            return self._path.stat().st_ino != self._inode or has_unread(*self._sources)
        except FileNotFoundError:
            return True

    async def wait(self) -> None:
        """Returns when a change is possible."""
        if not self.are_possible():
            await first_of(*(readable(each.fileno()) for each in self._sources))

    def renew(self) -> None:
        self.close()
        if namespaces.is_namespace(self._path):
            self._sources.append(subscribe_to_interfaces())
            with self._tools.threads.inside(self._path):
                self._sources.append(subscribe_to_interfaces())
            self._inode = self._path.stat().st_ino

    def close(self) -> None:
        self._inode = None
        while self._sources:
            self._sources.pop().close()


def remove(tools: Tools, path: Path) -> None:
    """Deletes the interfaces first, because the kernel frees a namespace only some time later."""
    doomed = [link.index for link in links(tools, path).values() if link.name != "lo"]
    if doomed:
        with tools.threads.inside(path), NetlinkSocket() as netlink:
            remove_links(netlink, doomed)
    namespaces.delete(path)
