"""How long the kernel waits for a silent host, at both ends of a real connection."""

import asyncio
import socket

import pytest
from swarm.rpc.channels import open_channel, open_link_channel
from swarm.rpc.keepalive import DEAD_PEER_TIMEOUT, GAP_TIMEOUT, _tcp_sockets, probe_servers
from swarm.rpc.servers import RpcServer
from swarm.v1.control_pb2 import GetInfoRequest
from swarm.v1.control_pb2_grpc import ControlStub, add_ControlServicer_to_server

from tests.support.managers.certificates import TestAuthority
from tests.support.servicers import WhoCalls


def is_established(connection: socket.socket) -> bool:
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\x01"


def timeouts(port: int) -> tuple[list[float], list[float]]:
    """Of the clients' and of the server's ends of the connections to this port."""
    clients, accepted = [], []
    for each in _tcp_sockets():
        seconds = each.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) / 1000
        if is_established(each):
            clients += [seconds] * (each.getpeername()[1] == port)
            accepted += [seconds] * (each.getsockname()[1] == port)
    return sorted(clients), sorted(accepted)


@pytest.mark.parametrize("is_allowed", [True, False])
async def test_only_a_patient_connection_outlasts_a_gap(is_allowed: bool) -> None:
    tls, server = TestAuthority().node("n1"), RpcServer(waits_for=lambda _: is_allowed)
    add_ControlServicer_to_server(WhoCalls(), server.server)
    port = server.listen_tls("127.0.0.1:0", lambda: tls)
    await server.start()
    try:
        async with (
            open_channel(f"127.0.0.1:{port}", tls, "n1") as usual,
            open_channel(f"127.0.0.1:{port}", tls, "n1", patient=True) as patient,
        ):
            for channel in (usual, patient):
                await ControlStub(channel).GetInfo(GetInfoRequest())
            accepted = [DEAD_PEER_TIMEOUT, GAP_TIMEOUT if is_allowed else DEAD_PEER_TIMEOUT]
            assert timeouts(port) == ([1.5, GAP_TIMEOUT], accepted)
    finally:
        await server.stop(0)


async def test_the_kernel_probes_the_server_of_a_link_and_of_no_other_channel() -> None:
    tls, server = TestAuthority().node("n1"), RpcServer()
    add_ControlServicer_to_server(WhoCalls(), server.server)
    port = server.listen_tls("127.0.0.1:0", lambda: tls)
    await server.start()
    try:
        with open_link_channel(f"127.0.0.1:{port}", tls, "n1") as link:
            async with open_channel(f"127.0.0.1:{port}", tls, "n1") as usual:
                await ControlStub(usual).GetInfo(GetInfoRequest())
                await asyncio.to_thread(ControlStub(link).GetInfo, GetInfoRequest())
                probe_servers()
                probed = {
                    each.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) / 1000: each.getsockopt(
                        socket.SOL_SOCKET, socket.SO_KEEPALIVE
                    )
                    for each in _tcp_sockets()
                    if is_established(each) and each.getpeername()[1] == port
                }
        assert probed == {1.5: False, DEAD_PEER_TIMEOUT: True}
    finally:
        await server.stop(0)
