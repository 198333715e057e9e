"""Handshakes with a real gRPC server show its clock, and whether large packets reach it."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest
from swarm.basics.clock import SystemClock
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsMaterial
from swarm.rpc import silence
from swarm.rpc.servers import RpcServer
from swarm.rpc.silence import SilenceCause, examine
from swarm.v1.types_pb2 import NODE_ROLE_WORKER

from orchestrator.core.identity.authority import RootAuthority
from tests.support.clock import ManualClock

DAY = 86400.0


@pytest.fixture
async def address() -> AsyncIterator[str]:
    authority, keys, server = RootAuthority.create("c1", time.time()), new_key_and_request("n1"), RpcServer()
    chain = authority.issue_node_certificate(keys.csr_pem, "n1", NODE_ROLE_WORKER, now=time.time())
    port = server.listen_tls("127.0.0.1:0", lambda: TlsMaterial(keys.key_pem, chain, authority.certificate_pem))
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(0)


@pytest.mark.parametrize("error", [0, 600])
async def test_nothing_is_found_if_certificates_allow_for_the_difference(address: str, error: float) -> None:
    assert not await examine(address, ManualClock(time.time() + error))


@pytest.mark.parametrize(("error", "said"), [(400 * DAY, "400 days behind"), (-DAY, "24.0 hours ahead of")])
async def test_the_servers_clock_is_read(address: str, error: float, said: str) -> None:
    """This also fails if a new version of gRPC no longer sends its time."""
    found = await examine(address, ManualClock(time.time() + error))
    assert found.explained("w1", "m1")[0] == f"the clock of w1 is {said} that of m1"


@pytest.mark.parametrize("losses", [1, 2])
async def test_a_single_lost_handshake_proves_nothing(
    address: str, losses: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`tests/cluster/test_silent_nodes.py` drops real packets."""
    real, lost = silence._handshake, [TimeoutError()] * losses

    async def handshake(address: str, *, is_large: bool) -> bytes:
        if is_large and lost:
            raise lost.pop()
        return await real(address, is_large=is_large)

    monkeypatch.setattr(silence, "_handshake", handshake)
    assert await examine(address, SystemClock()) == SilenceCause(loses_large_packets=losses == 2)


@pytest.mark.parametrize("response", [b"", b"SSH-2.0-other\r\n"])
async def test_another_program_explains_nothing(response: bytes) -> None:
    def serve(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        assert not await examine(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", SystemClock())
