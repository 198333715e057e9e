"""Sets up bridges and tunnel devices with pyroute2, in the calling thread's namespace.

Use this module for work that is done once per network. Work that is done for each container or endpoint uses `rtnetlink`.

Each function opens its own socket. pyroute2 runs an event loop on the calling thread, so call them only on threads that have
none. They raise OSError.
"""

import contextlib
import errno
import os
import socket
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Literal

from agent.network.kernel import rtnetlink
from agent.network.kernel.netlink import GONE, KernelRefused, NetlinkSocket

_LOCAL_TABLE = 255


@contextlib.contextmanager
def as_os_error(what: str, *, ignore: Collection[int] = ()) -> Iterator[None]:
    """Raises pyroute2's errors as KernelRefused, unless `ignore` has their number."""
    from pyroute2 import NetlinkError

    try:
        yield
    except NetlinkError as error:
        if error.code not in ignore:
            raise KernelRefused(error.code, what, error.args[1]) from error


@contextlib.contextmanager
def opened(what: str, *, ignore: Collection[int] = ()) -> Iterator[Any]:
    """pyroute2's `IPRoute`, with errors as `as_os_error` raises them."""
    from pyroute2 import IPRoute  # imported late: an agent that only adopts its networks does not need it

    with as_os_error(what, ignore=ignore), IPRoute(ext_ack=True) as iproute:
        yield iproute


def add_bridge(name: str, *, alias: str, mac: str, mtu: int) -> None:
    """Creates a bridge, which is down, or updates the existing one."""
    what = f"create the bridge {name}"
    with opened(what) as iproute:
        with as_os_error(what, ignore={errno.EEXIST}):
            iproute.link("add", ifname=name, kind="bridge", address=mac, mtu=mtu)
        iproute.link("set", ifname=name, ifalias=alias, address=mac, mtu=mtu)  # "add" ignores an alias


def start_bridge(name: str, cidrs: Collection[str]) -> None:
    """Gives a bridge these addresses, removes its other IPv4 addresses, and brings it up."""
    index = socket.if_nametoindex(name)
    with NetlinkSocket() as netlink:  # pyroute2 fails a dump if a container gets an interface meanwhile
        # The kernel restores a lost route only for an address that is added again.
        intact = {cidr for owner, cidr in rtnetlink.list_routed_addresses(netlink) if owner == index and cidr in cidrs}
        stale = [cidr for owner, cidr in rtnetlink.list_addresses(netlink) if owner == index and cidr not in intact]
    with opened(f"start the bridge {name}") as iproute:
        for cidr in stale:
            with as_os_error(f"remove the address {cidr} from {name}", ignore=GONE):
                iproute.addr("del", index=index, address=cidr)
        for cidr in cidrs:
            iproute.addr("replace", index=index, address=cidr, flags=rtnetlink.IFA_F_NODAD if ":" in cidr else 0)
        iproute.link("set", index=index, state="up")


def remove_address(name: str, cidr: str) -> None:
    with opened(f"remove the address {cidr} from {name}", ignore={*GONE, errno.EADDRNOTAVAIL}) as iproute:
        iproute.addr("del", index=socket.if_nametoindex(name), address=cidr)


def filter_bridges(indexes: Iterable[int]) -> None:
    """Makes the IPv4 firewall filter the frames of these bridges, whatever `bridge-nf-call-iptables` says."""
    for index in indexes:
        with opened("keep the firewall of another program's bridge", ignore=GONE) as iproute:
            iproute.link("set", index=index, kind="bridge", br_nf_call_iptables=1)


def connect_port(name: str, bridge: str) -> None:
    with opened(f"connect {name} to {bridge}") as iproute:
        iproute.link("set", ifname=name, master=socket.if_nametoindex(bridge), state="up")


def start_link(name: str, mtu: int) -> None:
    with opened(f"start the interface {name}") as iproute:
        iproute.link("set", ifname=name, mtu=mtu, state="up")


def move_link(name: str, namespace: Path) -> None:
    with opened(f"move the interface {name} to {namespace}") as iproute, namespace.open("rb") as target:
        iproute.link("set", ifname=name, net_ns_fd=target.fileno())


def add_vxlan(name: str, *, mac: str, vni: int, local: str, port: int, mtu: int) -> None:
    """Creates a VXLAN device in the host's namespace, which is down. Its socket is in that of the calling thread.

    It answers ARP from its neighbour table and sends UDP checksums. `local`: the source address; may be empty.
    udev replaces a MAC that the kernel chose, and the kernel then drops the device's neighbour entries. So it gets `mac`."""
    options = {"vxlan_id": vni, "vxlan_port": port, "vxlan_learning": 0, "vxlan_proxy": 1, "vxlan_udp_csum": 1}
    source = {"vxlan_local": local} if local else {}
    with opened(f"create the tunnel device {name} (VNI {vni})") as iproute:
        iproute.link(
            "add", ifname=name, kind="vxlan", address=mac, mtu=mtu, net_ns_pid=os.getpid(), **options, **source
        )


def start_tunnel(name: str, *, alias: str, bridge: str) -> None:
    """Makes a VXLAN device a port of `bridge`, and brings it up. Neither learns MACs through it."""
    with opened(f"connect {name} to {bridge}") as iproute:
        iproute.link("set", ifname=name, ifalias=alias, master=socket.if_nametoindex(bridge), state="up")
        iproute.brport("set", index=socket.if_nametoindex(name), learning=0)


def set_tunnel_learning(name: str, learning: bool, ageing_seconds: int) -> None:
    """Sets whether a VXLAN device learns tunnel ends from arriving packets, and how long it keeps unused ones."""
    with opened(f"set up the tunnel device {name}") as iproute:
        iproute.link("set", ifname=name, kind="vxlan", vxlan_learning=int(learning), vxlan_ageing=ageing_seconds)


def change_local_route(command: Literal["replace", "del"], address: str, protocol: int) -> None:
    """Sets or deletes the local route of an address.

    With this route the host receives its own packets to the address, although no interface has it."""
    with opened(f"change the local route of {address}", ignore={errno.ESRCH}) as iproute:
        place = {"table": _LOCAL_TABLE, "oif": socket.if_nametoindex("lo")}
        iproute.route(command, dst=f"{address}/32", type="local", scope="host", proto=protocol, **place)
