"""Compares our netlink encoder with pyroute2 and libnftables: `python -m tests.bench.netlink`, as root.

Everything happens in network namespaces that end with this process. The two sides alternate, and each run opens its own socket,
as the agent does. It prints the medians of the thread's CPU time, in user space and kernel.
"""

import os
import resource
import socket
import statistics
import time
from collections.abc import Callable
from contextlib import closing
from itertools import pairwise

from pyroute2 import DiagSocket, IPRoute, NFCTSocket
from swarm.host.linux import libc

from agent.network.container.rules import rebalancing, task_tables
from agent.network.host import devices
from agent.network.kernel import conntrack, iproute, namespaces, rtnetlink, tcp_sockets
from agent.network.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket, transact
from agent.network.kernel.nft import Nft
from agent.network.kernel.ruleset import difference, replacement
from agent.network.wiring import Interface, Wiring

MAC = "02:00:00:00:00:01"
ENDPOINTS = [(f"10.200.{n >> 8}.{n & 255}", f"02:42:00:00:{n >> 8:02x}:{n & 255:02x}") for n in range(1, 1001)]


def compare(name: str, ours: Callable[[int], object], theirs: Callable[[int], object], runs: int = 7) -> None:
    """Each call gets the next number."""
    times: tuple[list[float], list[float]] = ([], [])
    for number in range(2 * runs):
        start = time.thread_time()
        (ours, theirs)[number % 2](number)
        times[number % 2].append(1000 * (time.thread_time() - start))
    print(f"{name:50}", *(f"{statistics.median(each):9.1f} ms" for each in times), flush=True)


def unshare() -> int:
    if libc.unshare(os.CLONE_NEWNET):
        raise SystemExit("this benchmark needs root")
    return namespaces.current_namespace()


def containers() -> None:
    inner = [unshare() for _ in range(50)]
    host = unshare()
    devices.provide_bridge("br", alias="", mac=MAC, mtu=1450, cidr="10.0.0.1/16")
    bridge = socket.if_nametoindex("br")

    def attach(number: int) -> None:
        with NetlinkSocket() as netlink:
            for n in (0, 1):
                port, peer = f"v{number}-{n}", f"eth{n}"
                pair = rtnetlink.add_veth(
                    port, peer=peer, peer_mac=MAC, peer_namespace=inner[number], mtu=1450, master=bridge
                )
                netlink.execute([pair, rtnetlink.set_alias(port, "alias")])
        namespaces.enter(inner[number])
        with NetlinkSocket() as netlink:
            links = {link.name: link.index for link in rtnetlink.list_links(netlink)}
            requests = [rtnetlink.set_up(1, "lo"), rtnetlink.add_mark_rule(rtnetlink.MarkRule(1, 255, 100, 100))]
            for n in (0, 1):
                index = links[f"eth{n}"]
                requests += [rtnetlink.set_up(index, ""), rtnetlink.add_address(index, f"10.{n}.0.2/16", "")]
                requests.append(rtnetlink.add_route("", gateway=f"10.{n}.0.1", index=index, table=100 + n))
            netlink.execute(requests)
        namespaces.enter(host)

    def attach_with_pyroute2(number: int) -> None:
        with IPRoute() as route:
            for n in (0, 1):
                peer = {"ifname": f"eth{n}", "address": MAC, "mtu": 1450, "net_ns_fd": inner[number]}
                route.link("add", ifname=f"v{number}-{n}", kind="veth", mtu=1450, master=bridge, state="up", peer=peer)
                route.link("set", ifname=f"v{number}-{n}", ifalias="alias")
        namespaces.enter(inner[number])
        with IPRoute() as route:
            route.link("set", index=1, state="up")
            route.rule("add", fwmark=1, fwmask=255, table=100, priority=100)
            for n in (0, 1):
                index = socket.if_nametoindex(f"eth{n}")
                route.link("set", index=index, state="up")
                route.addr("replace", index=index, address=f"10.{n}.0.2/16")
                route.route("replace", gateway=f"10.{n}.0.1", oif=index, table=100 + n)
        namespaces.enter(host)

    def links_with_pyroute2(_: int) -> object:
        with IPRoute() as route:
            return [
                (link.get("ifname"), link.get("ifalias"), link.get(("linkinfo", "kind"))) for link in route.link("dump")
            ]

    def underlay_with_pyroute2(_: int) -> object:
        with IPRoute() as route:
            own = next(one for one in route.addr("dump", family=socket.AF_INET) if one.get("local") == "10.0.0.1")
            return route.link("get", index=own["index"])[0].get("mtu")

    def detach(number: int) -> None:
        with NetlinkSocket() as netlink:
            devices.remove_links(netlink, [socket.if_nametoindex(f"v{number}-{n}") for n in (0, 1)])

    def detach_with_pyroute2(number: int) -> None:
        with IPRoute() as route:
            for n in (0, 1):
                route.link("set", index=socket.if_nametoindex(f"v{number}-{n}"), group=1)
            route.link("del", group=1)

    compare("attach a container with two networks", attach, attach_with_pyroute2, 25)
    compare("list 100 interfaces", lambda _: devices.our_links(), links_with_pyroute2)
    compare("read the host's MTU", lambda _: devices.underlay("10.0.0.1"), underlay_with_pyroute2)
    compare("detach a container", detach, detach_with_pyroute2)


def tables() -> None:
    unshare()
    iproute.add_bridge("br", alias="", mac=MAC, mtu=1450)
    iproute.add_vxlan("vx", mac="02:00:00:00:00:01", vni=1, local="", port=4789, mtu=1450)
    iproute.start_tunnel("vx", alias="", bridge="br")
    index, families = socket.if_nametoindex("vx"), (socket.AF_BRIDGE, socket.AF_INET)

    def write(_: int) -> None:
        requests = []
        for address, mac in ENDPOINTS:
            requests += [
                rtnetlink.add_tunnel_entry(index, mac, "10.0.0.9", ""),
                rtnetlink.add_port_entry(index, mac, ""),
            ]
            requests.append(rtnetlink.add_neighbour(index, address, mac, ""))
        with NetlinkSocket() as netlink:
            netlink.execute(requests)

    def write_with_pyroute2(_: int) -> None:
        static = {"family": socket.AF_BRIDGE, "ifindex": index, "state": rtnetlink.NUD_NOARP | rtnetlink.NUD_REACHABLE}
        with IPRoute() as route:
            for address, mac in ENDPOINTS:
                route.neigh("replace", lladdr=mac, dst="10.0.0.9", flags=rtnetlink.NTF_SELF, **static)
                route.neigh("replace", lladdr=mac, flags=rtnetlink.NTF_MASTER, **static)
                route.neigh("replace", ifindex=index, dst=address, lladdr=mac, state=rtnetlink.NUD_PERMANENT)

    def read(_: int) -> object:
        with NetlinkSocket() as netlink:
            return [rtnetlink.list_neighbours(netlink, family) for family in families]

    def read_with_pyroute2(_: int) -> object:
        with IPRoute() as route:
            return [
                (one.get("lladdr"), one.get("dst")) for each in families for one in route.neigh("dump", family=each)
            ]

    compare("write 1,000 endpoints", write, write_with_pyroute2, 3)
    compare("read 1,000 endpoints", read, read_with_pyroute2, 3)


def virtual_ips() -> None:
    unshare()
    wiring = Wiring("t", "", (Interface("n", "eth0", "", "", 1, "10.0.0.2/16", MAC, 1450, "", False),))
    others = {address: ("10.0.0.3", "10.0.0.4") for address, _ in ENDPOINTS[:99]}
    states = [{**others, "10.6.0.1": ("10.0.0.3", f"10.0.1.{n}")} for n in range(15)]
    rulesets = [task_tables(wiring, {"n": state}, {})[0] for state in states]
    commands = [difference(old, new) for old, new in pairwise(rulesets)]

    def run(text: str) -> None:
        with closing(Nft()) as nft:
            nft.run(text)

    def change(number: int) -> None:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as connection:
            transact(connection, rebalancing(states[number], states[number + 1], 0), "")

    run(replacement(rulesets[0]))
    compare("change one of 100 virtual IPs (libnftables)", change, lambda number: run(commands[number]))


def connections() -> None:
    """Uses the namespace of `virtual_ips`, whose rules turn conntrack on."""
    with NetlinkSocket() as netlink:
        netlink.execute([rtnetlink.set_up(1, "lo")])
    server = socket.create_server(("127.0.0.1", 80))
    _open = [(socket.create_connection(("127.0.0.1", 80)), server.accept()) for _ in range(500)]

    def sockets_with_pyroute2(_: int) -> object:
        with DiagSocket() as diag:
            return [
                one["idiag_dst"] for family in (socket.AF_INET, socket.AF_INET6) for one in diag.get_sock_stats(family)
            ]

    def flows_with_pyroute2(_: int) -> object:
        with NFCTSocket() as table:
            return [flow.get_nested("CTA_TUPLE_REPLY", "CTA_TUPLE_IP", "CTA_IP_V4_SRC") for flow in table.dump()]

    compare("list 1,000 TCP sockets", lambda _: tcp_sockets.list_tcp(), sockets_with_pyroute2)
    gone = {conntrack.Backend("10.9.9.9", protocol) for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)}
    compare("search 500 conntrack entries", lambda _: conntrack.flush(gone), flows_with_pyroute2)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(f"{'':50} {'ours':>12} {'library':>12}")
    for scenario in (containers, tables, virtual_ips, connections):
        scenario()
