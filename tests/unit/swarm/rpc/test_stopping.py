"""A process exits right after its server has stopped."""

import asyncio
from pathlib import Path

import grpc
import pytest
from swarm.rpc.servers import RpcServer
from swarm.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server

from tests.support.servicers import Lingering


def test_cancelled_calls_end_before_the_event_loop(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def serve(service: Lingering) -> None:
        server = RpcServer()
        add_ControlServicer_to_server(service, server.server)
        server.listen_unix(tmp_path / "s")
        await server.start()
        with grpc.insecure_channel(f"unix:{tmp_path}/s") as channel:
            call = channel.unary_unary("/swarm.v1.Control/UpdateService").future(b"", timeout=60)
            await asyncio.wait_for(service.called.wait(), 60)
            await server.stop(grace=0)
            assert call.exception()

    services = [Lingering(turns) for turns in range(20)]
    for service in services:
        asyncio.run(serve(service))
    assert not caplog.text
    assert all(service.has_ended for service in services)


async def test_a_write_to_a_lost_caller_logs_no_error(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    class Writing(ControlServicer):
        async def UpdateService(self, request, context):
            raise grpc.aio.InternalError('Failed "execute_batch"')

    server = RpcServer()
    add_ControlServicer_to_server(Writing(), server.server)
    server.listen_unix(tmp_path / "s")
    await server.start()
    async with grpc.aio.insecure_channel(f"unix:{tmp_path}/s") as channel:
        code = await channel.unary_unary("/swarm.v1.Control/UpdateService")(b"", timeout=60).code()
    await server.stop(grace=0)
    assert code == grpc.StatusCode.UNAVAILABLE and not caplog.text
