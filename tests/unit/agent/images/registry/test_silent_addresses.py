"""A registry has several addresses, and the first ones drop all packets, as with broken IPv6."""

import socket

import pytest

from agent.images.pulls import unreachable
from agent.images.registry.lookups import Registries, Timeouts
from tests.support.images.fake_registry import INDEX, Reply, digest_of, look_up, site

SILENT = "127.0.0.2"


@pytest.fixture
def registry(monkeypatch):
    resolve = socket.getaddrinfo

    def both(host, *arguments, **options):
        addresses = (SILENT, "127.0.0.1") if host == "localhost" else (host,)
        return [found for address in addresses for found in resolve(address, *arguments, **options)]

    with site(lambda _: Reply(body=INDEX)) as hub:
        silent = (SILENT, hub.server.server_port)
        # Linux drops further connection requests while the queue is full.
        with socket.create_server(silent, backlog=0), socket.create_connection(silent):
            monkeypatch.setattr(socket, "getaddrinfo", both)
            yield f"localhost:{hub.server.server_port}"


async def test_a_lookup_does_not_wait_for_the_silent_address(registry):
    found = await look_up(f"{registry}/web:1", registries=Registries(Timeouts(idle=3600, digest=30)))
    assert found.digest == digest_of(INDEX)


async def test_a_slow_pull_is_not_aborted(registry):
    assert await unreachable(registry) == ""
