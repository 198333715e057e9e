"""A channel connects although the server is slow to answer the handshake: many agents turn to one manager at once."""

import asyncio
import time

import pytest
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import SLOW_HANDSHAKE, open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types

from orchestrator.core.identity.authority import RootAuthority

ATTEMPT_TIMEOUT = 1.5  # an attempt may take this long; on a slow host a second one may follow
DEADLINE = 20.0


@pytest.mark.parametrize(("options", "slowness"), [(None, 0.7), (SLOW_HANDSHAKE, 3.0)])
async def test_an_attempt_may_take_longer_than_a_quick_handshake(options, slowness: float) -> None:
    """`slowness`: the seconds before the first byte is forwarded."""
    authority = RootAuthority.create("c1", time.time())
    keys = new_key_and_request("n1")
    chain = authority.issue_node_certificate(keys.csr_pem, "n1", types.NODE_ROLE_MANAGER, now=time.time())
    tls = TlsMaterial(keys.key_pem, chain, authority.certificate_pem)
    server = RpcServer()
    port = server.listen_tls("127.0.0.1:0", lambda: tls)
    await server.start()
    attempts: list[float] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        attempts.append(time.monotonic() - began)
        await asyncio.sleep(slowness)
        onward_reader, onward_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, onward_writer), copy(onward_reader, writer))

    began = time.monotonic()
    proxy = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        async with open_channel(
            f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}", tls, MANAGER_TLS_NAME, options
        ) as channel:
            async with asyncio.timeout(DEADLINE):
                await channel.channel_ready()
        assert min(attempts[1:], default=ATTEMPT_TIMEOUT) >= ATTEMPT_TIMEOUT, "it was given up early"
    finally:
        proxy.close()
        await server.stop(0)


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()
