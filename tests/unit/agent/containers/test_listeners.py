"""The kernel's tables of TCP sockets."""

from __future__ import annotations

import os
import socket
import sys
from ipaddress import IPv4Address, IPv6Address

from hypothesis import given
from hypothesis import strategies as st

from agent.containers.listeners import parse_table, read_listeners
from agent.network.dns.protocol import RESOLVER_ADDRESS


def test_a_real_listener_is_found_but_not_its_client_or_our_resolver() -> None:
    with (
        socket.create_server(("127.0.0.9", 0)) as server,
        socket.create_server((RESOLVER_ADDRESS, 0)) as resolver,
        socket.create_connection(server.getsockname()) as client,
    ):
        found = {(each.address, each.port) for each in read_listeners(os.getpid())}
        assert [each.getsockname() in found for each in (server, resolver, client)] == [True, False, False]


def test_a_process_that_is_gone_has_no_answer() -> None:
    assert read_listeners(0) is None


@given(st.ip_addresses(), st.integers(1, 65535), st.booleans())
def test_each_address_is_read_as_it_was_bound(address: IPv4Address | IPv6Address, port: int, mapped: bool) -> None:
    address = getattr(address, "ipv4_mapped", None) or address
    packed = (IPv6Address(f"::ffff:{address}") if mapped and address.version == 4 else address).packed
    words = "".join(f"{int.from_bytes(packed[at : at + 4], sys.byteorder):08X}" for at in range(0, len(packed), 4))
    lines = [
        "sl local_address rem_address st",
        f"0: {words}:{port:04X} 0:0 0A 0",
        f"1: {words}:0001 0:0 01 0",
        "unread",
    ]
    assert list(parse_table(lines)) == [(port, str(address))]
