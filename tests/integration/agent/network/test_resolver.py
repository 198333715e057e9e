"""The resolver on loopback, with the real HAProxy as its client, and with a name server that is silent."""

import csv
import socket
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest
from dnslib import DNSRecord

from agent.network.dns import server, upstream
from tests.support.agents.running_resolver import TEST_TIMEOUT, LocalContainer, LocalResolver
from tests.support.https.haproxy_task import haproxy_task
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
CONFIGURATION = """
defaults
    mode http
    timeout connect 30s
    timeout client 30s
    timeout server 30s
resolvers swarm
    nameserver own 127.0.0.1:{port}
    accepted_payload_size 8192
frontend statistics
    bind fd@0
    stats enable
    stats uri /
backend web
    server-template web 500 tasks.web:80 resolvers swarm resolve-prefer ipv4 init-addr none
"""


def servers_in_use(port: int) -> int:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/;csv") as page:
        rows = csv.DictReader(page.read().decode().splitlines())
        return sum(row["svname"].startswith("web") and not row["status"].startswith("MAINT") for row in rows)


@pytest.mark.parametrize("tasks", [80, 490])
def test_haproxy_finds_all_tasks_of_a_large_service(tasks: int, tmp_path: Path) -> None:
    """Without checks or requests, it never connects to these addresses."""
    names = {"tasks.web": [f"127.1.{number // 250}.{number % 250 + 1}" for number in range(tasks)]}
    with closing(LocalResolver(tmp_path, server.Limits())) as resolver:
        resolver.update({"networks": {"n": {"name": "n", "subnet": "127.1.0.0/16", "names": names, "reverse": {}}}})
        container = LocalContainer(resolver)
        with (
            resolver.running(),
            container.client() as client,
            haproxy_task(tmp_path, CONFIGURATION.format(port=client.getpeername()[1])) as port,
        ):
            eventually(lambda: servers_in_use(port) == tasks)


def test_a_server_that_is_silent_for_one_container_stays_first_for_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer(name_server: socket.socket, name: str) -> None:
        while True:
            query, sender = name_server.recvfrom(512)
            if (request := DNSRecord.parse(query)).q.qname == name:
                name_server.sendto(request.reply().pack(), sender)
                return

    def look_up(client: socket.socket, name: str, name_server: socket.socket) -> None:
        client.send(DNSRecord.question(name).pack())
        answer(name_server, name)
        assert DNSRecord.parse(client.recv(512)).header.rcode == 0

    monkeypatch.setattr(server, "is_asked_from_host", lambda *_: True)  # these containers have no namespaces
    with (
        closing(LocalResolver(tmp_path, server.Limits())) as resolver,
        socket.socket(type=socket.SOCK_DGRAM) as first,
        socket.socket(type=socket.SOCK_DGRAM) as second,
    ):
        first.bind(("127.0.0.2", 0))
        second.bind(("127.0.0.3", port := first.getsockname()[1]))
        first.settimeout(TEST_TIMEOUT)
        second.settimeout(TEST_TIMEOUT)
        monkeypatch.setattr(upstream, "PORT", port)
        one, other = (LocalContainer(resolver, namespace=name, nameservers=["127.0.0.2", "127.0.0.3"]) for name in "ab")
        with resolver.running(), one.client() as cut_off, other.client() as connected:
            look_up(cut_off, "a.test", second)
            look_up(connected, "b.test", first)
            second.setblocking(False)
            with pytest.raises(BlockingIOError):
                second.recv(512)
