"""Reads on which TCP ports a container listens.

The kernel's tables show this without a connection, so the program logs nothing and its image needs no tools. They do
not show whether a socket on `::` refuses IPv4.
"""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path

from swarm.v1.types_pb2 import Listener

from agent.network.dns.protocol import RESOLVER_ADDRESS

_LISTEN = "0A"


def read_listeners(pid: int) -> list[Listener] | None:
    """Those in the network namespace of the process, by port. None if it has exited. Blocks, and raises OSError."""
    found: set[tuple[int, str]] = set()
    for name, counts in (("tcp6", "sockstat6"), ("tcp", "sockstat")):
        try:
            if f"{name.upper()}: inuse 0" in Path(f"/proc/{pid}/net/{counts}").read_text():
                continue  # much cheaper than the table, for which the kernel walks the connections of the whole host
            with Path(f"/proc/{pid}/net/{name}").open() as table:
                found.update(parse_table(table))
        except (FileNotFoundError, ProcessLookupError):
            if name == "tcp":  # a kernel without IPv6 lacks the other
                return None
    return [Listener(address=address, port=port) for port, address in sorted(found) if address != RESOLVER_ADDRESS]


def parse_table(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Port and address of each listening socket. These come first, so a busy server's connections are never read."""
    for line in lines:
        number, local, _, state, *_ = line.split()
        if number == "sl":
            continue
        if state != _LISTEN:
            return
        words, port = local.split(":")
        # The kernel prints each four bytes as a number in the host's byte order.
        packed = b"".join(struct.pack("=I", *word) for word in struct.iter_unpack("!I", bytes.fromhex(words)))
        address = ipaddress.ip_address(packed)
        yield int(port, 16), str(getattr(address, "ipv4_mapped", None) or address)
