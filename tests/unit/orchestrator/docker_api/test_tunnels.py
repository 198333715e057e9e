"""gRPC over a connection that is already open."""

import asyncio
import socket
from contextlib import closing
from functools import partial

import pytest
from swarm.http.messages import RawStream
from swarm.v1.control_pb2_grpc import add_ControlServicer_to_server

from orchestrator.docker_api.buildkit import tunnels
from tests.support.servicers import Lingering
from tests.support.waiting import TIMEOUT


async def test_cancelled_calls_end_before_their_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.rpc.open_calls.CLEAN_UP_TIMEOUT", TIMEOUT)
    service = Lingering(turns=10_000)
    ours, theirs = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    with closing(ours[1]), closing(theirs[1]):
        serving = asyncio.create_task(tunnels.serve(RawStream(*ours), partial(add_ControlServicer_to_server, service)))
        async with asyncio.timeout(TIMEOUT), tunnels.calling(RawStream(*theirs)) as (channel, _):
            call = channel.unary_unary("/swarm.v1.Control/UpdateService")(b"")
            await service.called.wait()
            theirs[1].close()
            await serving
            assert service.has_ended
            call.cancel()
