"""The lab's network: namespaces, the switch, the link to the machine's own namespace, and the routers of hosts behind NAT.

Every function may be called again if its result already exists. `unwire` also removes a lab of which only parts are
left. Links, addresses and routes are set up with pyroute2.
"""

import contextlib
import errno
import ipaddress
import os
import re
import socket
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from swarm.basics.errors import InternalError, SwarmError
from swarm.host import process
from swarm.host.mount_table import read_mounts
from swarm.network.subnets import SHORTEST_ROUTE

from orchestrator.lab.layout import CGROUP_ROOT, HOME, HOME_ROUTER, LabHost, LabLayout

if TYPE_CHECKING:
    from pyroute2 import AsyncIPRoute

NAMESPACES = Path("/run/netns")
RUN_BYTES = 256 << 20  # maximum size of a host's run directory
_NO_DAD = 2  # IFA_F_NODAD: an IPv6 address works at once
_UNICAST = 1  # RTN_UNICAST
_MAIN = 254  # RT_TABLE_MAIN
_MISSING = (errno.ENOENT, errno.ENODEV)
# A router drops packets that nobody asked for. Otherwise the kernel would track them, and their port would be taken when
# the host sends to that peer: two hosts behind NAT could never connect directly.
_ROUTER_RULES = """table ip router
delete table ip router
table ip router {{
 chain outside {{
  type nat hook postrouting priority srcnat;
  oifname "eth0" masquerade {ports}
 }}
 chain unasked {{
  type filter hook prerouting priority filter;
  iifname "eth0" ct state != {{ established, related }} drop
 }}
}}
"""


@contextlib.asynccontextmanager
async def _netlink(namespace: str = "") -> AsyncIterator[AsyncIPRoute]:
    """Netlink in a namespace. Without a name, this is the machine's own namespace."""
    from pyroute2 import AsyncIPRoute  # imported late, because it takes 0.2 s and only labs need it

    kind = socket.AF_NETLINK, socket.SOCK_DGRAM  # the default protocol is NETLINK_ROUTE
    descriptor = socket_in(namespace, *kind).detach() if namespace else None
    async with AsyncIPRoute(fileno=descriptor) as netlink:
        yield netlink


def socket_in(namespace: str, family: socket.AddressFamily, kind: socket.SocketKind) -> socket.socket:
    """Opens a socket in the namespace. Raises InternalError if that cannot be entered, or OSError.

    A short-lived thread opens the socket. pyroute2 would fork for this, and a fork can hang if gRPC is in use: gRPC
    first waits for its own threads, and never returns if one of them is busy.
    """
    from pyroute2 import netns

    def open_inside() -> socket.socket:
        try:
            netns.setns(namespace, flags=0, fork=False)
        except OSError as error:
            raise InternalError(f"the lab's network: cannot enter the namespace {namespace}: {error}") from error
        return socket.socket(family, kind)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(open_inside).result()


@contextlib.contextmanager
def _tolerating(what: str, *numbers: int) -> Iterator[None]:
    """Ignores kernel errors with one of these error numbers. Other kernel errors are raised as InternalError."""
    from pyroute2.netlink.exceptions import NetlinkError

    try:
        yield
    except NetlinkError as error:
        if error.code not in numbers:
            raise InternalError(f"the lab's network: cannot {what}: {error}") from error


async def _index(netlink: AsyncIPRoute, name: str) -> int | None:
    found = await netlink.link_lookup(ifname=name)
    return int(found[0]) if found else None


async def _configure(netlink: AsyncIPRoute, name: str, *, address: str = "", route: str = "", master: str = "") -> None:
    """Sets a link up. Also sets its address (CIDR), default route and bridge if they are given."""
    index = await _index(netlink, name)
    if index is None:
        raise InternalError(f"the lab's network: there is no link {name}")
    settings: dict[str, Any] = {"state": "up"}
    if master:
        settings["master"] = await _index(netlink, master)
    await netlink.link("set", index=index, **settings)
    if address:
        local, prefix = address.split("/")
        with _tolerating(f"give {name} the address {address}", errno.EEXIST):
            await netlink.addr(
                "add", index=index, address=local, prefixlen=int(prefix), flags=_NO_DAD if ":" in local else 0
            )
    if route:
        with _tolerating(f"route {name} through {route}", errno.EEXIST):
            await netlink.route("add", dst="::/0" if ":" in route else "0.0.0.0/0", gateway=route)


def _mac(address: str) -> str:
    """A fixed hardware address for an address of the lab, like that of a real machine.

    The kernel would choose a new address for each restarted host, and for the switch whenever a link changes. Other
    hosts would then use the old address for up to a minute.
    """
    return f"02:00:{ipaddress.ip_address(address).packed[-4:].hex(':')}"


async def _add_veth(netlink: AsyncIPRoute, name: str, *, far_name: str, far_namespace: str, far_mac: str = "") -> None:
    """Creates a veth pair: `name` in this namespace and `far_name` in another one."""
    peer = {"ifname": far_name, "net_ns_fd": far_namespace, **({"address": far_mac} if far_mac else {})}
    with _tolerating(f"create the link {name}", errno.EEXIST):
        await netlink.link("add", ifname=name, kind="veth", peer=peer)


def namespace_exists(namespace: str) -> bool:
    """Whether the namespace exists. Its file alone proves nothing: if /run is on a disk, the file survives a reboot."""
    try:
        return (NAMESPACES / namespace).stat().st_dev == Path("/proc/self/ns/net").stat().st_dev
    except FileNotFoundError:
        return False


def namespaces_of(lab: str) -> list[str]:
    """The namespaces of a lab, including leftover files. Those of lab `a-b` do not belong to lab `a`."""
    mine = re.compile(rf"lab-{re.escape(lab)}-(switch|[mw][0-9]+(-router)?)")
    if not NAMESPACES.is_dir():
        return []
    return sorted(entry.name for entry in NAMESPACES.iterdir() if mine.fullmatch(entry.name))


async def _add_namespace(namespace: str) -> None:
    if not namespace_exists(namespace):
        (NAMESPACES / namespace).unlink(missing_ok=True)
        await process.run(["ip", "netns", "add", namespace])  # pyroute2 would fork: see `socket_in`


class HostRoute(NamedTuple):
    subnet: ipaddress.IPv4Network
    interface: str  # empty for a route over several interfaces

    @property
    def is_default(self) -> bool:
        """Whether this is the default route, or one of the parts into which a VPN splits it."""
        return self.subnet.prefixlen < SHORTEST_ROUTE


async def routes(namespace: str = "") -> list[HostRoute]:
    """The IPv4 routes in all tables of a namespace, or of the machine."""
    async with _netlink(namespace) as netlink:
        names = {link["index"]: link.get("ifname") async for link in await netlink.get_links()}
        return [
            HostRoute(
                ipaddress.IPv4Network((route.get("dst") or 0, route["dst_len"]), strict=False),
                names.get(route.get("oif"), ""),
            )
            async for route in await netlink.get_routes(family=socket.AF_INET)
            if route["type"] == _UNICAST
        ]


async def taken_subnets() -> list[ipaddress.IPv4Network]:
    """Every IPv4 network to which this machine has a route, except for the default route."""
    return [route.subnet for route in await routes() if not route.is_default]


async def wire_switch(layout: LabLayout) -> None:
    """Creates the switch and its link to the machine."""
    switch, link = layout.switch_namespace, layout.uplink
    await _add_namespace(switch)
    async with _netlink(switch) as inside, _netlink() as outside:
        with _tolerating("create the switch", errno.EEXIST):
            await inside.link("add", ifname="br0", kind="bridge", address=_mac(layout.registry_address))
        await _add_veth(outside, link, far_name="uplink", far_namespace=switch)
        await _configure(inside, "lo")
        await _configure(outside, link, address=f"{layout.gateway}/24")
        if layout.options.ipv6:
            await _configure(outside, link, address=f"{layout.gateway6}/64")
        await _configure(inside, "uplink", master="br0")
        await _configure(inside, "br0", address=f"{layout.registry_address}/24", route=layout.gateway)


async def wire_host(layout: LabLayout, host: LabHost) -> None:
    """Creates a host's namespace and its link to the switch. A host behind NAT gets a router in between."""
    await _plug_in(layout, host)
    if not host.behind_nat:
        return
    await _add_namespace(host.namespace)
    async with _netlink(host.router_namespace) as router, _netlink(host.namespace) as inside:
        await _add_veth(router, "lan", far_name="eth0", far_namespace=host.namespace)
        await _configure(router, "lan", address=f"{HOME_ROUTER}/{HOME.prefixlen}")
        await _configure(inside, "lo")
        await _configure(inside, "eth0", address=f"{host.address}/{HOME.prefixlen}", route=HOME_ROUTER)
    rules = _ROUTER_RULES.format(ports="fully-random" if layout.options.random_ports else "")
    await _in_router(host, "nft", "-f", "-", stdin=rules.encode())
    await _in_router(host, "sysctl", "-w", "net.ipv4.ip_forward=1")


async def _plug_in(layout: LabLayout, host: LabHost) -> None:
    """Creates the namespace whose `eth0` leads to the switch."""
    namespace, mac = host.plugged_namespace, _mac(host.first_address or host.switch_address)
    await _add_namespace(namespace)
    async with _netlink(layout.switch_namespace) as switch, _netlink(namespace) as inside:
        await _add_veth(switch, host.name, far_name="eth0", far_namespace=namespace, far_mac=mac)
        await _configure(switch, host.name, master="br0")
        await _configure(inside, "lo")
        length, gateway = _length_and_gateway(layout)
        await _configure(inside, "eth0", address=f"{host.switch_address}/{length}", route=gateway)


def _length_and_gateway(layout: LabLayout) -> tuple[int, str]:
    return (64, layout.gateway6) if layout.options.ipv6 else (24, layout.gateway)


async def _in_router(host: LabHost, *command: str, stdin: bytes | None = None) -> None:
    await process.run(["nsenter", f"--net={NAMESPACES / host.router_namespace}", *command], stdin=stdin)


async def change_address(layout: LabLayout, host: LabHost, address: str) -> None:
    """Replaces the address of the host, or of its router, as a DHCP client does.

    The kernel removes the default route with the old address. It is restored only if the host had one."""
    length, gateway = _length_and_gateway(layout)
    async with _netlink(host.plugged_namespace) as inside:
        lengths = [route["dst_len"] async for route in await inside.get_routes(family=socket.AF_INET, table=_MAIN)]
        with _tolerating(f"remove the address of {host.name}", errno.EADDRNOTAVAIL):
            await inside.addr("del", index=await _index(inside, "eth0"), address=host.switch_address, prefixlen=length)
        await _configure(inside, "eth0", address=f"{address}/{length}", route=gateway if 0 in lengths else "")


async def set_link(layout: LabLayout, host: LabHost, *, up: bool) -> None:
    """Connects or disconnects the host's link at the switch."""
    async with _netlink(layout.switch_namespace) as switch:
        index = await _index(switch, host.name)
        if index is None:
            raise InternalError(f"the lab's switch has no link to {host.name}")
        await switch.link("set", index=index, state="up" if up else "down")


async def link_is_up(layout: LabLayout, host: LabHost) -> bool:
    if not namespace_exists(layout.switch_namespace):
        return False
    async with _netlink(layout.switch_namespace) as switch:
        async for link in await switch.get_links():
            if link.get("ifname") == host.name:
                return bool(link["state"] == "up")
    return False


async def unwire_host(host: LabHost) -> None:
    """Removes the host's link, then its namespace and its router.

    The kernel removes a namespace in the background. Until then, the link's end in the switch would look like a
    working one.
    """
    switch = f"lab-{host.lab}-switch"
    if namespace_exists(switch):
        async with _netlink(switch) as inside:
            index = await _index(inside, host.name)
            if index is not None:
                with _tolerating(f"remove the link of {host.name}", *_MISSING):
                    await inside.link("del", index=index)
    _delete_namespace(host.namespace)
    _delete_namespace(host.router_namespace)


async def unwire(lab: str, layout: LabLayout | None) -> None:
    """Removes every namespace and link of the lab."""
    for namespace in namespaces_of(lab):
        _delete_namespace(namespace)
    if layout is not None:
        async with _netlink() as outside:
            index = await _index(outside, layout.uplink)
            if index is not None:
                with _tolerating(f"remove {layout.uplink}", *_MISSING):
                    await outside.link("del", index=index)


def _delete_namespace(namespace: str) -> None:
    from pyroute2 import netns

    if (NAMESPACES / namespace).exists():
        netns.remove(namespace)


async def provide_run_directory(directory: Path) -> None:
    """Mounts a tmpfs as the host's run directory, because a real host loses /run at a power loss. A directory in use
    stays as it is."""
    directory.mkdir(parents=True, exist_ok=True)
    if not any(directory.iterdir()) and str(directory) not in mounts_below(directory):
        await process.run(["mount", "-t", "tmpfs", "-o", f"mode=0755,size={RUN_BYTES}", "tmpfs", directory])


async def unmount_below(*directories: Path) -> None:
    """Detaches every mount below the directories, the innermost first."""
    for _ in range(3):  # a mount may hide another one
        mounts = mounts_below(*directories)
        if not mounts:
            return
        for point in mounts:
            await process.run(["umount", "-l", point], check=False)
    left = mounts_below(*directories)
    if left:
        raise SwarmError(f"cannot unmount {left[0]}; `umount -l` it and repeat")


def mounts_below(*directories: Path) -> list[str]:
    """The mount points below the directories, the deepest first."""
    found = [each.point for each in read_mounts() if any(map(Path(each.point).is_relative_to, directories))]
    return sorted(found, key=len, reverse=True)


def cgroups_of(path: str) -> list[Path]:
    """The directories of a cgroup and its children in every mounted hierarchy (v1, hybrid, v2), children first."""
    return [directory for top in _tops(path) for directory in _with_children(top)]


def _tops(path: str) -> list[Path]:
    roots = [Path(each.point) for each in read_mounts() if each.kind in ("cgroup", "cgroup2")]
    return [root / path.lstrip("/") for root in roots if (root / path.lstrip("/")).is_dir()]


def _with_children(top: Path) -> list[Path]:
    try:
        entries = [Path(entry) for entry in os.scandir(top) if entry.is_dir()]
    except FileNotFoundError:  # the container's cgroup was just removed
        return []
    return [*(child for entry in entries for child in _with_children(entry)), top]


def thaw_cgroups(path: str) -> None:
    """Thaws a cgroup and its children. In version 1, frozen processes do not exit, even after SIGKILL."""
    for directory in cgroups_of(path):
        with contextlib.suppress(OSError), (directory / "freezer.state").open("r+") as state:
            state.write("THAWED")


def remove_cgroups(path: str) -> None:
    """Removes a cgroup with its children and parents. Cgroups that still have processes or other children stay."""
    while path:
        for directory in cgroups_of(path):
            with contextlib.suppress(OSError):  # EBUSY: not empty
                directory.rmdir()
        path = path.rsplit("/", 1)[0]
        if not path.startswith(CGROUP_ROOT) or any(len(_with_children(top)) > 1 for top in _tops(path)):
            return
