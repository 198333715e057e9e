"""Tells from the kernel's notifications whether another program changed the host's network.

The answer may be a false alarm, so the caller compares the kernel with what it wants. The common changes of this process
raise none: nftables names the thread behind each transaction, and we move an interface to `REMOVAL_GROUP` before we delete it.

Polling would copy each table every second, and the generation number of nftables also counts our own changes.
"""

import contextlib
import enum
import errno
import select
import socket
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path

from swarm.concurrency.task_groups import first_of

from agent.host.processes import readable
from agent.network.kernel import rtnetlink
from agent.network.kernel.netlink import NETLINK_NETFILTER, NETLINK_ROUTE, RECEIVE_BYTES, attributes, messages
from agent.network.layout import COPY_SUFFIX, REMOVAL_GROUP, ROUTE_PROTOCOL, TABLE, ours

BUFFER_BYTES = 4 << 20  # the kernel uses it only for unread messages
MAX_READS = 10_000  # of one socket in one call

# From linux/rtnetlink.h, linux/netfilter/nfnetlink.h and nf_tables.h
_LINKS_AND_ADDRESSES, _NFTABLES = 0x1 | 0x10, 1 << 6
_ALL_ADDRESSES = 0x10 | 0x100
_ROUTES, _ROUTING_RULES, _IPV6_ROUTES = 0x40, 0x80, 0x400
_IPV4_SETTINGS, _IPV6_SETTINGS = 1 << 23, 1 << 24
_NEW_SETTINGS, _INTERFACE, _FORWARDING = 80, 1, 2  # RTM_NEWNETCONF, and its attributes in linux/netconf.h
_ALL_INTERFACES = (-1).to_bytes(4, signed=True)
_SO_RCVBUFFORCE = 33
_NEW_GENERATION = 10 << 8 | 15  # the last message of a transaction
_TABLE_NAME, _THREAD_NAME = 1, 3


class HostChange(enum.Flag):
    NONE = 0
    OURS = enum.auto()  # our tables, interfaces or routes
    RULESET = enum.auto()  # any table
    ANY = OURS | RULESET


class Notifications:
    """Subscribes in the calling thread's namespace. Raises OSError. Call `close` when done."""

    def __init__(self) -> None:
        self._tables: set[str] = set()  # of the transaction whose last message is still to come
        self._devices: dict[int, rtnetlink.Link] = {}  # our bridges and tunnels, as last notified
        with contextlib.ExitStack() as opened:
            groups = _LINKS_AND_ADDRESSES | _ROUTES | _IPV4_SETTINGS | _IPV6_SETTINGS
            self._links = opened.enter_context(_subscribe(NETLINK_ROUTE, groups))
            self._rules = opened.enter_context(_subscribe(NETLINK_NETFILTER, _NFTABLES))
            self.close = opened.pop_all().close

    async def wait(self) -> None:
        """Returns when a notification is unread, or the kernel has dropped some."""
        await first_of(readable(self._links.fileno()), readable(self._rules.fileno()))

    def take(self) -> HostChange:
        """What was changed since the last call. Does not wait."""
        found, of_rules = HostChange.NONE, partial(self._of_rules, cache(_thread_names))
        for source, judge in ((self._links, self._of_link), (self._rules, of_rules)):
            for message in _unread(source):
                found |= HostChange.ANY if message is None else judge(*message)
        return found

    def _of_rules(self, own_threads: Callable[[], set[bytes]], kind: int, body: bytes) -> HostChange:
        values = attributes(body[4:])
        if kind != _NEW_GENERATION:
            self._tables.add(values.get(_TABLE_NAME, b"").rstrip(b"\0").decode(errors="replace"))
            return HostChange.NONE
        # Our own comparisons may come from the `nft` binary, and must not cause the next one.
        tables, self._tables = [name for name in self._tables if not name.endswith(COPY_SUFFIX)], set()
        if not tables or values.get(_THREAD_NAME, b"").rstrip(b"\0") in own_threads():
            return HostChange.NONE
        return HostChange.ANY if any(name.startswith(TABLE) for name in tables) else HostChange.RULESET

    def _of_link(self, kind: int, body: bytes) -> HostChange:
        if kind == _NEW_SETTINGS:
            return _of_settings(attributes(body[4:]))
        is_our_route = kind == rtnetlink.RTM_DELROUTE and rtnetlink.route_protocol(body) == ROUTE_PROTOCOL
        if is_our_route or kind == rtnetlink.RTM_DELADDR:
            return HostChange.OURS
        if kind not in (rtnetlink.RTM_NEWLINK, rtnetlink.RTM_DELLINK) or body[0] == socket.AF_BRIDGE:
            return HostChange.NONE
        return self._of_device(kind, rtnetlink.decode_link(body))

    def _of_device(self, kind: int, link: rtnetlink.Link) -> HostChange:
        before = self._devices.pop(link.index, None)
        if not ours(link.alias) or link.group == REMOVAL_GROUP:
            return HostChange.NONE
        if kind == rtnetlink.RTM_DELLINK:
            return HostChange.OURS
        if link.kind == "veth":
            return HostChange.NONE if link.up and link.master else HostChange.OURS
        self._devices[link.index] = link  # a bridge also sends a notification for each port that comes or goes
        return HostChange.NONE if link == before else HostChange.OURS


def _of_settings(values: Mapping[int, bytes]) -> HostChange:
    """Only the forwarding of the whole host matters. Each new interface announces its own settings."""
    return HostChange.ANY if _FORWARDING in values and values.get(_INTERFACE) == _ALL_INTERFACES else HostChange.NONE


def subscribe_to_routes() -> socket.socket:
    """A socket that gets a message if an interface or anything about IPv4 routing changes. Raises OSError."""
    return _subscribe(NETLINK_ROUTE, _LINKS_AND_ADDRESSES | _ROUTES | _ROUTING_RULES | _IPV4_SETTINGS, buffer_bytes=0)


def subscribe_to_interfaces() -> socket.socket:
    """A socket that gets a message if an interface, an address or a route changes, on IPv4 or IPv6. Raises OSError."""
    return _subscribe(NETLINK_ROUTE, _LINKS_AND_ADDRESSES | _ALL_ADDRESSES | _ROUTES | _IPV6_ROUTES, buffer_bytes=0)


def subscribe_to_addresses() -> socket.socket:
    """A socket that gets a message if an IPv4 or IPv6 address changes. Raises OSError."""
    return _subscribe(NETLINK_ROUTE, _ALL_ADDRESSES, buffer_bytes=0)


def discard_unread(source: socket.socket) -> None:
    for _ in _unread(source):
        pass


def has_unread(*sources: socket.socket) -> bool:
    poll = select.poll()
    for source in sources:
        poll.register(source, select.POLLIN)
    return bool(poll.poll(0))


def _thread_names() -> set[bytes]:
    """Returns the kernel's names of this process's threads. Python gives each thread its own."""
    names = set()
    for thread in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):  # it has exited
            names.add((thread / "comm").read_bytes().removesuffix(b"\n"))
    return names


def _subscribe(protocol: int, groups: int, buffer_bytes: int = BUFFER_BYTES) -> socket.socket:
    source = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
    try:
        with contextlib.suppress(PermissionError):  # in a user namespace
            source.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, buffer_bytes)
        source.bind((0, groups))
    except OSError:
        source.close()
        raise
    return source


def _unread(source: socket.socket) -> Iterator[tuple[int, bytes] | None]:
    """The type and payload of each message. None stands for messages that the kernel dropped."""
    for _ in range(MAX_READS):
        try:
            yield from ((kind, body) for kind, _, _, body in messages(source.recv(RECEIVE_BYTES)))
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            yield None
