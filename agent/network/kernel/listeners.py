"""Finds the programs of this host that use ports. Run it on a thread in the host's namespace."""

import errno
import itertools
import socket
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from swarm.specs.networking.ports import PortKey

from agent.network.ipv6.listeners import MODULE as RELAY
from agent.network.kernel.iproute import as_os_error
from agent.network.kernel.tcp_sockets import LISTEN

_PROTOCOLS = {"tcp": (socket.IPPROTO_TCP, LISTEN), "udp": (socket.IPPROTO_UDP, 7)}  # 7: UDP sockets without a peer
_FAMILIES = (socket.AF_INET, socket.AF_INET6)


def find_programs(ports: Collection[PortKey]) -> dict[PortKey, str]:
    """Maps those of the ports that are in use to the programs that use them, as in `sshd (pid 812)`.

    Our IPv6 relay does not count."""
    from pyroute2 import DiagSocket

    sockets: list[tuple[int, PortKey]] = []
    with as_os_error("list the listening sockets"), DiagSocket() as diag:
        for protocol, family in itertools.product({protocol for protocol, _ in ports}, _FAMILIES):
            number, state = _PROTOCOLS[protocol]
            for listener in diag.get_sock_stats(family=family, protocol=number, states=1 << state):
                if (port := (protocol, listener["idiag_sport"])) in ports:
                    sockets.append((listener["idiag_inode"], port))
    owners = _owners(frozenset(inode for inode, _ in sockets))
    unnamed = {port: "another program" for inode, port in sockets if inode not in owners}
    return unnamed | {port: owners[inode] for inode, port in sockets if owners.get(inode)}


@lru_cache(maxsize=8)
def _owners(inodes: frozenset[int]) -> Mapping[int, str]:
    """The programs that hold these sockets; "" for our IPv6 relay. Cached, because it looks at all open files of the host."""
    wanted = {f"socket:[{inode}]": inode for inode in inodes if inode}
    found: dict[int, str] = {}
    if not wanted:
        return found
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has just exited
            for descriptor in (process / "fd").iterdir():
                with suppress(OSError):
                    inode = wanted.get(str(descriptor.readlink()))
                    if inode is not None and inode not in found:
                        found[inode] = _program(process)
    return found


def _program(process: Path) -> str:
    if RELAY.encode() in (process / "cmdline").read_bytes().split(b"\0"):
        return ""
    return f"{(process / 'comm').read_text().strip()} (pid {process.name})"


def can_listen(protocol: str, number: int, address: str) -> bool:
    """Whether a program could use the port now. Raises OSError if this host does not have the address."""
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as trying:
        if protocol == "tcp":
            trying.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # closed connections do not count
        try:
            trying.bind((address, number))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
    return True
