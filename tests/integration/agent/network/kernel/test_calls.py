"""What a container's rules record of its calls."""

import socket
import subprocess
from contextlib import closing

import pytest

from agent.network.container import calls
from agent.network.container.rules import task_tables
from agent.network.host.verification import differing_parts
from agent.network.kernel.conntrack import Backend
from agent.network.kernel.nft import Nft
from agent.network.kernel.ruleset import replacement
from agent.network.wiring import wire
from tests.support.agents.network_views import BACKEND, attachment, overlay, realised, view

pytestmark = pytest.mark.root

WEB, DNS, IDLE = "127.0.1.1", "127.0.1.2", "127.0.1.3"
VIRTUAL_IPS = {"127.0.2.1": (WEB,), "127.0.2.2": (DNS,), "127.0.2.3": (IDLE,)}
ALL = {Backend(one, protocol) for one in (WEB, DNS, IDLE) for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)}


def test_connection_attempts_and_udp_packets_of_either_direction_are_recorded():
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    assert calls.called(ALL) == ALL, "without a record, any backend may have flows"
    wiring = wire("t1", (attachment(BACKEND, "10.0.16.5"),), realised(view(overlay(BACKEND))), hostname="t1")
    (table,) = task_tables(wiring, {BACKEND.id: VIRTUAL_IPS}, {})
    with (
        closing(Nft()) as nft,
        socket.create_server((WEB, 80)),
        socket.socket(type=socket.SOCK_DGRAM) as server,
        socket.socket(type=socket.SOCK_DGRAM) as client,
    ):
        nft.run(replacement(table))
        assert calls.called(ALL) == set()
        server.bind((DNS, 5000))
        server.settimeout(30)
        client.sendto(b"subscribe", ("127.0.2.2", 5000))
        client.sendto(b"not through a virtual IP", (IDLE, 5000))
        socket.create_connection(("127.0.2.1", 80), 30).close()
        assert calls.called(ALL) == {Backend(WEB, socket.IPPROTO_TCP), Backend(DNS, socket.IPPROTO_UDP)}
        assert not differing_parts(nft, table)

        nft.run(replacement(table))
        server.sendto(b"update", server.recvfrom(100)[1])
        assert calls.called(ALL) == {Backend(DNS, socket.IPPROTO_UDP)}
