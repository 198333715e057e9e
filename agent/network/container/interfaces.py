"""Creates and programs a container's namespace: interfaces, addresses, routes, sysctls, nftables.

This module decides nothing: it applies a `Wiring` and the commands for its `Table`s. The functions run on a thread of
`NamespaceThreads` that starts in the host's namespace.
"""

import contextlib
import logging
import os
import re
import socket
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import MARK_MASK, MARK_PREFIX
from swarm.specs.networking.options import INTERFACE

from agent.network.host.devices import enable_ipv6, remove_links, set_where_present
from agent.network.kernel import iproute, namespaces, rtnetlink
from agent.network.kernel.namespaces import NamespaceThreads, write_sysctl
from agent.network.kernel.netlink import NETLINK_NETFILTER, NetlinkRequest, NetlinkSocket, transact
from agent.network.kernel.nft import NftContexts
from agent.network.layout import INGRESS_ROUTES, INGRESS_RULE_PRIORITY, port_alias
from agent.network.wiring import Interface, Wiring

log = logging.getLogger(__name__)

# Set before any interface exists, so that every interface inherits them. Unprivileged programs may use low ports and
# ping, as in other container engines. rp_filter would drop packets to published ports, because the route back to the
# client uses another interface.
NAMESPACE_SYSCTLS = {
    "net.ipv6.conf.default.disable_ipv6": "1",
    "net.ipv4.conf.all.rp_filter": "0",
    "net.ipv4.conf.default.rp_filter": "0",
    "net.ipv4.ip_unprivileged_port_start": "0",
    "net.ipv4.ping_group_range": "0 2147483647",
}
_SYSCTL_NAME = re.compile(r"net\.[a-z0-9_.-]+")
LAST_RESORT_PRIORITY = 4096  # metric of a default route through the ingress network
_MAX_GATEWAY_PRIORITY = 1000  # for IPv6 routes; higher ones count as this, so that the metric fits 32 bits


@dataclass(frozen=True)
class Tools:
    """The threads and nftables contexts that the functions here use."""

    threads: NamespaceThreads
    contexts: NftContexts


def reserve(tools: Tools, path: Path) -> None:
    """Creates the namespace without any interface, unless it exists. Raises OSError."""
    if namespaces.is_namespace(path):
        return
    try:
        namespaces.create(path)
        for name, value in NAMESPACE_SYSCTLS.items():
            set_where_present(name, value)
    except BaseException:
        namespaces.delete(path)
        raise
    finally:
        tools.threads.leave()


def build(tools: Tools, path: Path, wiring: Wiring, sysctls: Mapping[str, str], rules: str) -> None:
    """Sets up the whole namespace, and creates it if it was not reserved.

    Cleans up after a failure. Raises OSError and SwarmError.
    """
    for name in sysctls:
        if not _SYSCTL_NAME.fullmatch(name) or ".." in name:
            raise InvalidArgument(f'sysctl "{name}": only net.… can be set in a container\'s network')
    try:
        reserve(tools, path)
        with contextlib.ExitStack() as sockets:
            with tools.threads.inside(path):
                inner = sockets.enter_context(NetlinkSocket())
                nft = sockets.enter_context(tools.contexts.open())
            _join(tools, path, wiring.interfaces, port_alias(wiring.task_id, wiring.owner))
            links = {link.name: link.index for link in rtnetlink.list_links(inner)}
            inner.execute(_inner_requests(wiring, links))
            nft.run(rules)
        _set_interface_sysctls(tools, path, wiring.interfaces)
        if sysctls:
            with tools.threads.inside(path):
                for name, value in sysctls.items():
                    _set_user_sysctl(name, value)
    except BaseException:
        tools.threads.leave()
        tear_down(path, [interface.port for interface in wiring.interfaces])
        raise


def _set_interface_sysctls(tools: Tools, path: Path, interfaces: Iterable[Interface]) -> None:
    for interface in interfaces:
        for sysctl in interface.sysctls:
            name, _, value = sysctl.partition("=")
            with tools.threads.inside(path):
                _set_user_sysctl(name.replace(INTERFACE, interface.name), value)


def _set_user_sysctl(name: str, value: str) -> None:
    try:
        write_sysctl(name, value)
    except OSError as error:
        raise InvalidArgument(f'sysctl "{name}" cannot be set to "{value}": {error.strerror}') from error


def _join(tools: Tools, path: Path, interfaces: Iterable[Interface], alias: str) -> None:
    """Creates the veth pairs, each with one end in the namespace."""
    namespace = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with NetlinkSocket() as outer:
            for interface in interfaces:
                pair = rtnetlink.add_veth(
                    interface.port,
                    peer=interface.name,
                    peer_mac=interface.mac,
                    peer_namespace=namespace,
                    mtu=interface.mtu,
                    master=socket.if_nametoindex(interface.bridge),
                )
                outer.execute([pair, rtnetlink.set_alias(interface.port, alias)])
        for interface in interfaces:
            set_where_present(f"net.ipv6.conf.{interface.port}.disable_ipv6", "1")
            if any(":" in cidr for cidr in (interface.cidr6, *interface.link_local)):
                with tools.threads.inside(path):
                    enable_ipv6(interface.name)
    finally:
        os.close(namespace)


def _inner_requests(wiring: Wiring, links: Mapping[str, int]) -> Iterable[NetlinkRequest]:
    yield rtnetlink.set_up(links["lo"], "lo")
    for interface in wiring.interfaces:
        index = links[interface.name]
        if interface.ingress and wiring.primary is not None:
            yield rtnetlink.set_up(index, interface.name)
            # `rules` redirects packets that arrive here to the primary address, so replies must also come from it.
            yield rtnetlink.add_address(index, interface.cidr, interface.name, route=False)
            yield rtnetlink.add_route(interface.cidr, index=index, source=wiring.primary.address)
        else:
            yield from _address_requests(interface, index)
    leading = wiring.default_route
    if leading is not None:
        priority = LAST_RESORT_PRIORITY if leading.ingress else 0
        yield rtnetlink.add_route("", gateway=leading.gateway, index=links[leading.name], priority=priority)
    ingress = wiring.ingress
    if ingress is not None and ingress.gateway:
        yield rtnetlink.add_route("", gateway=ingress.gateway, index=links[ingress.name], table=INGRESS_ROUTES)
        yield rtnetlink.add_mark_rule(rtnetlink.MarkRule(MARK_PREFIX, MARK_MASK, INGRESS_ROUTES, INGRESS_RULE_PRIORITY))


def rewire(tools: Tools, path: Path, old: Wiring, new: Wiring) -> None:
    """Removes, adds and resizes interfaces, so that the namespace fits `new` instead of `old`. Raises OSError."""
    before, after = {one.port for one in old.interfaces}, {one.port for one in new.interfaces}
    removed, added = before - after, [one for one in new.interfaces if one.port not in before]
    with tools.threads.inside(path):
        inner = NetlinkSocket()
    with inner:
        remove_ports(removed)
        mtus = {one.port: one.mtu for one in old.interfaces}
        if resized := [one for one in new.interfaces if mtus.get(one.port, one.mtu) != one.mtu]:
            inner.execute(rtnetlink.set_mtu(one.name, one.mtu) for one in resized)
            with NetlinkSocket() as outer:
                outer.execute(rtnetlink.set_mtu(one.port, one.mtu) for one in resized)
        try:
            _join(tools, path, added, port_alias(new.task_id, new.owner))
            links = {link.name: link.index for link in rtnetlink.list_links(inner)}
            inner.execute([request for one in added for request in _address_requests(one, links[one.name])])
            _set_interface_sysctls(tools, path, added)  # may fail, so it comes before the default route moves
            leading, earlier = new.default_route, old.default_route
            if leading is not None and (earlier is None or earlier.port != leading.port):
                inner.execute([rtnetlink.add_route("", gateway=leading.gateway, index=links[leading.name])])
        except BaseException:
            remove_ports(one.port for one in added)
            raise


def reconnect(tools: Tools, path: Path, wiring: Wiring) -> None:
    """Puts the container's interfaces on their bridges again, and creates those that are gone. Raises OSError."""
    current = {name for _, name in socket.if_nameindex()}
    for interface in wiring.interfaces:
        if interface.port in current:
            iproute.connect_port(interface.port, interface.bridge)
    if gone := [interface for interface in wiring.interfaces if interface.port not in current]:
        with tools.threads.inside(path):
            inner = NetlinkSocket()
        with inner:
            try:
                _join(tools, path, gone, port_alias(wiring.task_id, wiring.owner))
                inner.execute(_inner_requests(wiring, {link.name: link.index for link in rtnetlink.list_links(inner)}))
                _set_interface_sysctls(tools, path, gone)
            except BaseException:
                remove_ports(one.port for one in gone)
                raise


def _address_requests(interface: Interface, index: int) -> Iterable[NetlinkRequest]:
    yield rtnetlink.set_up(index, interface.name)
    for cidr in filter(None, (interface.cidr, interface.cidr6, *interface.link_local)):
        yield rtnetlink.add_address(index, cidr, interface.name)
    if interface.gateway6:  # each network has a default route; the highest priority wins, then the oldest interface
        rank = min(max(_MAX_GATEWAY_PRIORITY - interface.gateway_priority, 0), 2 * _MAX_GATEWAY_PRIORITY)
        yield rtnetlink.add_route("", gateway=interface.gateway6, index=index, priority=(rank << 16) + index)


def program(tools: Tools, path: Path, commands: str) -> None:
    """Runs nftables commands inside the namespace, as one transaction."""
    with tools.threads.inside(path), tools.contexts.open() as nft:
        nft.run(commands)


def rebalance(tools: Tools, transactions: Mapping[Path, bytes]) -> set[Path]:
    """Runs a transaction of `nft_messages` in each namespace. Returns the namespaces in which it failed."""
    failed = set()
    with contextlib.ExitStack() as sockets:  # closing waits for the kernel, but only once for all
        for path, messages in transactions.items():
            try:
                with tools.threads.inside(path):
                    inner = sockets.enter_context(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER))
                transact(inner, messages, "change its virtual IPs")
            except OSError as error:
                log.warning("the tables in %s are rewritten: %s", path, error)
                failed.add(path)
    return failed


def program_host(tools: Tools, commands: str) -> None:
    """Runs nftables commands in the host's namespace, as one transaction."""
    with tools.contexts.open() as nft:
        nft.run(commands)


def tear_down(path: Path, ports: Iterable[str]) -> None:
    """Removes the interfaces and the namespace. Does nothing if they are gone."""
    remove_ports(ports)
    namespaces.delete(path)


def remove_ports(ports: Iterable[str]) -> None:
    """Removes the host's ends of veth pairs in one step. The containers' ends go with them."""
    indexes = []
    for port in ports:
        with contextlib.suppress(OSError):  # gone already
            indexes.append(socket.if_nametoindex(port))
    if indexes:
        with NetlinkSocket() as netlink:
            remove_links(netlink, indexes)
