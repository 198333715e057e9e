"""What the withdrawal of a backend does to the kernel's conntrack entries."""

import re
import select
import socket
import subprocess

import pytest

from agent.network.kernel import conntrack
from agent.network.kernel.netlink import NetlinkSocket

pytestmark = pytest.mark.root

VIP, BACKEND = "127.0.0.9", "127.0.0.2"
WAIT = 30  # seconds
RULES = f"""
table ip test {{
    chain balancer {{ type nat hook output priority -100; ip daddr {VIP} dnat to {BACKEND}; }}
    chain loss {{ type filter hook input priority 0; }}
    chain replies {{ type nat hook input priority 100; ct status dnat snat to 127.0.0.1; }}
}}
"""


def nft(commands):
    subprocess.run(["nft", "-f", "-"], input=commands, text=True, check=True)


@pytest.fixture(params=["quiet", "busy"])
def backend(request, namespace):
    """A server behind a virtual IP."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    nft(RULES)
    with socket.create_server((BACKEND, 80)) as server:
        server.settimeout(WAIT)
        for _ in range(3 * conntrack.MANY_FLOWS if request.param == "busy" else 0):
            with socket.create_connection((VIP, 80), WAIT), server.accept()[0]:
                pass
        yield server


def flush(*addresses, opened=frozenset()):
    protocols = socket.IPPROTO_TCP, socket.IPPROTO_UDP
    backends = {conntrack.Backend(address, protocol) for address in addresses for protocol in protocols}
    if attempts := conntrack.flush(backends, opened):
        conntrack.flush_attempts(attempts)


def destinations(protocol, *conditions):
    listing = subprocess.check_output(["conntrack", "-L", "-p", protocol, *conditions], text=True)
    return set(re.findall(r"dst=(\S+).*", listing))


def after_each_listing(monkeypatch, call):
    dump = NetlinkSocket.dump

    def watched(*arguments):
        entries = dump(*arguments)
        call(entries)
        return entries

    monkeypatch.setattr(NetlinkSocket, "dump", watched)


def test_udp_flows_and_unanswered_attempts_leave_only_a_withdrawn_backend(backend):
    with socket.create_connection((VIP, 80), WAIT), socket.socket() as attempt:
        nft("add rule ip test loss drop")
        attempt.setblocking(False)
        attempt.connect_ex((VIP, 81))
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            for address in ((VIP, 53), ("127.0.0.3", 53), ("127.0.0.4", 54)):
                client.sendto(b"?", address)
        nft("flush chain ip test balancer")
        flush("127.0.0.8", opened={54})
        assert destinations("udp") == {VIP, "127.0.0.3"}
        assert destinations("tcp", "--dport", "81", "--reply-src", BACKEND) == {VIP}
        flush(BACKEND)
        assert destinations("udp") == {"127.0.0.3"}
        assert destinations("tcp", "--dport", "81", "--reply-src", BACKEND) == set()
        assert destinations("tcp", "--state", "ESTABLISHED") == {VIP}


@pytest.mark.parametrize("opened", [{5353}, set(range(1, 5354))], ids=["port", "range"])
def test_a_port_that_opens_loses_its_untranslated_flows(backend, opened):
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        for address in ((VIP, 5353), ("127.0.0.3", 5353), ("127.0.0.4", 5354)):
            client.sendto(b"?", address)
    flush(opened=opened)
    assert destinations("udp") == {VIP, "127.0.0.4"}


@pytest.mark.slow
def test_a_handshake_that_finishes_during_the_flush_keeps_its_connection(backend, monkeypatch):
    def finish_handshake(entries):
        if entries:
            nft("flush chain ip test loss")
            assert select.select([], [client], [], WAIT)[1]

    with socket.socket() as client:
        nft("add rule ip test loss drop")
        client.setblocking(False)
        client.connect_ex((VIP, 80))
        nft("flush chain ip test balancer")
        after_each_listing(monkeypatch, finish_handshake)
        flush(BACKEND)
        client.settimeout(WAIT)
        client.sendall(b"request")
        with backend.accept()[0] as served:
            served.sendall(b"response")
            assert client.recv(100) == b"response"


@pytest.mark.parametrize("backend", ["busy"], indirect=True)
def test_a_flush_does_not_read_the_connections_of_a_busy_host(backend, monkeypatch):
    """That takes so long that the backend stops before this host has confirmed its withdrawal."""
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.sendto(b"translated", (VIP, 53))
        client.sendto(b"direct", ("127.0.0.3", 53))
        nft("insert rule ip test balancer udp dport 55 dnat to 127.0.0.5")
        client.sendto(b"to another backend", (VIP, 55))
    listed = []
    after_each_listing(monkeypatch, listed.extend)
    flush(BACKEND)
    flush(BACKEND, opened={54})
    conntrack.flush_masqueraded(socket.IPPROTO_GRE)
    assert len(listed) == 1, "the UDP flow to the backend, which the first flush removes"


def test_only_masqueraded_flows_of_the_protocol_are_flushed(backend):
    nft("add chain ip test out { type nat hook postrouting priority 100; }")
    nft("add rule ip test out ip daddr 127.0.0.4 snat to 127.0.0.7")
    for protocol in (112, 113):
        with socket.socket(type=socket.SOCK_RAW, proto=protocol) as client:
            for address in ("127.0.0.3", "127.0.0.4"):
                client.sendto(b"advert", (address, 0))
    conntrack.flush_masqueraded(112)
    assert destinations("112") == {"127.0.0.3"}
    assert destinations("113") == {"127.0.0.3", "127.0.0.4"}
