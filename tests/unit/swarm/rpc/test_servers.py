"""Real TLS on loopback: who is let in, as whom, and for how long."""

import asyncio
import itertools
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from swarm.basics.errors import (
    Conflict,
    InternalError,
    ManagerDemoted,
    PermissionDenied,
    SwarmError,
    Unauthenticated,
    Unavailable,
    from_rpc,
)
from swarm.identity.peers import Peer, Role, TlsMaterial
from swarm.rpc import servers
from swarm.rpc.channels import SMALL_RESPONSES, open_channel, open_enrolment_channel, open_local
from swarm.rpc.servers import RpcServer, current_peer, forwarded_peer_metadata
from swarm.v1 import control_pb2, enrolment_pb2
from swarm.v1.control_pb2_grpc import ControlStub, add_ControlServicer_to_server
from swarm.v1.enrolment_pb2_grpc import (
    CertificatesServicer,
    CertificatesStub,
    EnrolmentServicer,
    EnrolmentStub,
    add_CertificatesServicer_to_server,
    add_EnrolmentServicer_to_server,
)

from tests.support.managers.certificates import WORKER, TestAuthority
from tests.support.servicers import WhoCalls

CALL_TIMEOUT = 20.0


class _Enrolment(EnrolmentServicer):
    async def Join(self, request, context):  # type: ignore[no-untyped-def]
        return enrolment_pb2.JoinResponse(node_id=current_peer().role.value)


class _Certificates(CertificatesServicer):
    async def Renew(self, request, context):  # type: ignore[no-untyped-def]
        return enrolment_pb2.RenewResponse(certificate_pem=current_peer().name.encode())


@asynccontextmanager
async def serving(
    source: Callable[[], TlsMaterial],
    *,
    anonymous: bool = False,
    is_revoked: Callable[[Peer], bool] = lambda _: False,
    is_demoted: Callable[[Peer], bool] = lambda _: False,
    **timeouts: float,
) -> AsyncIterator[tuple[str, WhoCalls]]:
    control = WhoCalls()
    server = RpcServer(
        anonymous=anonymous,
        is_revoked=is_revoked,
        is_demoted=is_demoted,
        check_period=0.05,
        **timeouts,
    )
    add_ControlServicer_to_server(control, server.server)
    add_EnrolmentServicer_to_server(_Enrolment(), server.server)
    add_CertificatesServicer_to_server(_Certificates(), server.server)
    port = server.listen_tls("127.0.0.1:0", source)
    await server.start()
    try:
        yield f"127.0.0.1:{port}", control
    finally:
        await server.stop(0)


async def info(
    address: str, tls: TlsMaterial, *, name: str = "swarm-manager", metadata: tuple[tuple[str, str], ...] = ()
) -> control_pb2.GetInfoResponse:
    async with open_channel(address, tls, name) as channel:
        try:
            return await ControlStub(channel).GetInfo(
                control_pb2.GetInfoRequest(), timeout=CALL_TIMEOUT, metadata=metadata
            )
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error) from error


@pytest.fixture(scope="module")
def authority() -> TestAuthority:
    return TestAuthority()


@pytest.mark.slow
async def test_messages_of_every_size_arrive(authority: TestAuthority) -> None:
    """With a smaller TLS frame, gRPC corrupted the responses that just filled one."""
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _), open_channel(address, tls, "swarm-manager") as channel:
        for size in (*range(1700, 2100), *range(3700, 4100), *range(7600, 7900), *range(16_100, 16_400)):
            request = control_pb2.GetRequest(reference=str(size))
            assert (await ControlStub(channel).GetService(request, timeout=CALL_TIMEOUT)).notices == ["x" * size]


async def test_a_caller_is_who_its_certificate_says(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _):
        answer = await info(address, authority.person("Ann", Role.VIEWER))
        assert (answer.node_id, answer.leader_id) == ("Ann", "swarm-viewer")


async def test_a_server_must_carry_the_expected_name(authority: TestAuthority) -> None:
    tls = authority.node("w1", WORKER)
    async with serving(lambda: tls) as (address, _):
        with pytest.raises(Unavailable):
            await info(address, authority.node("m2"))  # expects swarm-manager
        assert (await info(address, authority.node("m2"), name="w1")).node_id == "m2"


async def test_a_certificate_of_another_cluster_is_refused(authority: TestAuthority) -> None:
    tls, foreign = authority.node("m1"), TestAuthority("cluster2")
    async with serving(lambda: tls) as (address, _):
        intruder = foreign.node("m1")
        with pytest.raises(Unavailable):
            await info(address, intruder)  # does not even trust the server
        with pytest.raises(Unavailable):
            await info(address, replace(intruder, ca=tls.ca))  # the server does not trust it


async def test_an_expired_certificate_is_refused(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _):
        with pytest.raises((Unavailable, Unauthenticated)):
            await info(address, authority.node("m2", validity=10, age=100))


async def test_a_role_may_call_only_what_the_table_says(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _):
        with pytest.raises(PermissionDenied, match=r"swarm-worker of 'w1' may not call /swarm.v1.Control/GetInfo"):
            await info(address, authority.node("w1", WORKER))
        async with open_channel(address, authority.person("Vic", Role.VIEWER), "swarm-manager") as channel:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await ControlStub(channel).CreateService(control_pb2.CreateServiceRequest(), timeout=CALL_TIMEOUT)
            assert isinstance(from_rpc(caught.value), PermissionDenied)


async def test_only_a_manager_may_speak_for_another(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    metadata = forwarded_peer_metadata(Peer("Zoë 1", Role.VIEWER, "cluster1"))
    async with serving(lambda: tls) as (address, _):
        answer = await info(address, authority.node("m2"), metadata=metadata)
        assert (answer.node_id, answer.leader_id, answer.version) == ("Zoë 1", "swarm-viewer", "forwarded")
        with pytest.raises(PermissionDenied, match="may not speak for others"):
            await info(address, authority.person("Eve", Role.ADMIN), metadata=metadata)
        with pytest.raises(Unauthenticated, match="unknown role"):
            await info(address, authority.node("m2"), metadata=((servers.FORWARDED_PEER_KEY, "emperor x"),))


async def test_a_revoked_person_is_refused_by_the_manager_that_a_call_is_forwarded_to(authority: TestAuthority) -> None:
    tls, ann = authority.node("m1"), authority.person("Ann", Role.ADMIN).peer

    def is_revoked(peer: Peer) -> bool:
        return peer.serial == ann.serial

    async with serving(lambda: tls, is_revoked=is_revoked) as (address, _):
        await info(address, authority.node("m2"))
        with pytest.raises(Unauthenticated):
            await info(address, authority.node("m2"), metadata=forwarded_peer_metadata(ann))


async def test_a_removed_manager_cannot_forward(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    metadata = forwarded_peer_metadata(Peer("Ann", Role.ADMIN, "cluster1"))
    async with serving(lambda: tls, is_revoked=lambda peer: peer.name == "m2") as (address, _):
        with pytest.raises(Unauthenticated, match="'m2' is not, or no longer, a member"):
            await info(address, authority.node("m2"), metadata=metadata)


async def test_errors_keep_their_kind_and_defects_do_not_leak(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _), open_channel(address, tls, "m1") as channel:
        stub = ControlStub(channel)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.CreateService(control_pb2.CreateServiceRequest(), timeout=CALL_TIMEOUT)
        error = from_rpc(caught.value)
        assert isinstance(error, Conflict)
        assert str(error) == "service web: changed"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await stub.RemoveService(control_pb2.RemoveRequest(), timeout=CALL_TIMEOUT)
        error = from_rpc(caught.value)
        assert isinstance(error, InternalError)
        assert "secret detail" not in str(error)


async def test_a_handler_runs_in_one_task_and_its_end_and_failure_reach_the_caller(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, control), open_channel(address, tls, "m1") as channel:
        stub = ControlStub(channel)
        call = stub.WatchService(control_pb2.WatchServiceRequest(reference="ends"), timeout=CALL_TIMEOUT)
        assert [answer.converged async for answer in call] == [False, True]
        assert len(control.tasks) == 1
        call = stub.WatchService(control_pb2.WatchServiceRequest(reference="fails"), timeout=CALL_TIMEOUT)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            _ = [answer async for answer in call]
        assert isinstance(from_rpc(caught.value), Conflict)


async def _end_of_stream(
    address: str, tls: TlsMaterial, reference: str = "", metadata: tuple[tuple[str, str], ...] = ()
) -> SwarmError:
    async with open_channel(address, tls, "swarm-manager") as channel:
        request = control_pb2.WatchServiceRequest(reference=reference)
        call = ControlStub(channel).WatchService(request, timeout=CALL_TIMEOUT, metadata=metadata)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            _ = [answer async for answer in call]
        return from_rpc(caught.value)


async def test_a_stream_ends_when_the_certificate_expires(
    authority: TestAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, control):
        ending = asyncio.create_task(_end_of_stream(address, authority.node("m2")))
        await asyncio.wait_for(control.stream_began.wait(), CALL_TIMEOUT)
        monkeypatch.setattr(servers, "time", SimpleNamespace(time=lambda: time.time() + 3600))
        error = await ending
        assert isinstance(error, Unauthenticated)
        assert "has expired" in str(error)
        await asyncio.wait_for(control.stream_ended.wait(), CALL_TIMEOUT)


async def test_a_stream_ends_when_its_caller_is_removed(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    removed: set[str] = set()
    async with serving(lambda: tls, is_revoked=lambda peer: peer.name in removed) as (address, control):
        ending = asyncio.create_task(_end_of_stream(address, authority.node("m2")))
        await asyncio.wait_for(control.stream_began.wait(), CALL_TIMEOUT)
        removed.add("m2")
        assert "'m2' is not, or no longer, a member" in str(await ending)
        await asyncio.wait_for(control.stream_ended.wait(), CALL_TIMEOUT)


async def test_a_handler_ends_although_its_removed_caller_reads_nothing(authority: TestAuthority) -> None:
    tls, checks = authority.node("m1"), itertools.count()
    async with (  # the window is full long before so many checks
        serving(lambda: tls, is_revoked=lambda _: next(checks) > 20) as (address, control),
        open_channel(address, authority.node("m2"), "m1", SMALL_RESPONSES) as channel,
    ):
        call = ControlStub(channel).WatchService(control_pb2.WatchServiceRequest(reference="floods"))
        await asyncio.wait_for(control.stream_ended.wait(), CALL_TIMEOUT)
        with pytest.raises(grpc.aio.AioRpcError, match="no longer, a member"):
            _ = [each async for each in call]


async def test_a_demoted_manager_has_the_rights_of_a_worker(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    demoted: set[str] = set()
    async with serving(lambda: tls, is_demoted=lambda peer: peer.name in demoted) as (address, control):
        ending = asyncio.create_task(_end_of_stream(address, authority.node("m2")))
        await asyncio.wait_for(control.stream_began.wait(), CALL_TIMEOUT)
        demoted.add("m2")
        assert "the role swarm-worker of 'm2' may not call" in str(await ending)
        with pytest.raises(PermissionDenied, match="the role swarm-worker of 'm2' may not call"):
            await info(address, authority.node("m2"))
        for_another = forwarded_peer_metadata(Peer("Ann", Role.ADMIN, "c1"))
        with pytest.raises(PermissionDenied, match="'m2' is no manager and may not speak for others"):
            await info(address, authority.node("m2"), metadata=for_another)
        assert (await info(address, authority.node("m3"))).node_id == "m3"


async def test_a_forwarded_stream_ends_when_its_manager_is_demoted(authority: TestAuthority) -> None:
    tls, for_ann = authority.node("m1"), forwarded_peer_metadata(Peer("Ann", Role.ADMIN, "c1"))
    demoted: set[str] = set()
    async with serving(lambda: tls, is_demoted=lambda peer: peer.name in demoted) as (address, control):
        ending = asyncio.create_task(_end_of_stream(address, authority.node("m2"), metadata=for_ann))
        await asyncio.wait_for(control.stream_began.wait(), CALL_TIMEOUT)
        demoted.add("m2")
        error = await ending
        assert isinstance(error, ManagerDemoted) and "'m2' is no manager any more" in str(error)
        await asyncio.wait_for(control.stream_ended.wait(), CALL_TIMEOUT)


@pytest.mark.parametrize(
    ("reference", "error"),
    [("times out", "failed unexpectedly (TimeoutError)"), ("is interrupted", "interrupted; try again")],
)
async def test_a_timeout_or_cancellation_inside_a_handler_ends_its_stream(
    authority: TestAuthority, reference: str, error: str
) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, _):
        assert error in str(await _end_of_stream(address, tls, reference))


async def test_a_port_that_is_taken_is_named(authority: TestAuthority) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(InternalError, match=f"^cannot listen on {address}; check that no other process uses it"):
            RpcServer().listen_tls(address, lambda: authority.node("m1"))


async def test_a_handler_is_cancelled_when_the_caller_goes(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls) as (address, control):
        async with open_channel(address, tls, "m1") as channel:
            call = ControlStub(channel).WatchService(control_pb2.WatchServiceRequest(), timeout=CALL_TIMEOUT)
            await call.read()
            call.cancel()
        await asyncio.wait_for(control.stream_ended.wait(), CALL_TIMEOUT)


async def test_a_renewed_server_certificate_is_used_by_new_connections(authority: TestAuthority) -> None:
    current = authority.node("m1")
    async with serving(lambda: current) as (address, _):
        assert (await info(address, authority.node("m2"), name="m1")).node_id == "m2"
        current = authority.node("renamed")
        assert (await info(address, authority.node("m2"), name="renamed")).node_id == "m2"
        with pytest.raises(Unavailable):
            await info(address, authority.node("m2"), name="m1")


async def test_the_server_keeps_its_certificate_while_the_source_fails(authority: TestAuthority) -> None:
    material = authority.node("m1")
    broken = False

    def source() -> TlsMaterial:
        if broken:
            raise InternalError("the disk is gone")
        return material

    async with serving(source) as (address, _):
        broken = True
        assert (await info(address, authority.node("m2"), name="m1")).node_id == "m2"


async def test_the_enrolment_port_takes_callers_without_a_certificate_for_joining_only(
    authority: TestAuthority,
) -> None:
    tls = authority.node("m1")
    async with (
        serving(lambda: tls, anonymous=True) as (address, _),
        open_enrolment_channel(address, tls.ca, "swarm-manager") as channel,
    ):
        answer = await EnrolmentStub(channel).Join(enrolment_pb2.JoinRequest(), timeout=CALL_TIMEOUT)
        assert answer.node_id == "anonymous"
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await ControlStub(channel).GetInfo(control_pb2.GetInfoRequest(), timeout=CALL_TIMEOUT)
        assert isinstance(from_rpc(caught.value), Unauthenticated)


async def test_the_local_socket_is_local(tmp_path: Path) -> None:
    server = RpcServer()
    add_ControlServicer_to_server(WhoCalls(), server.server)
    path = tmp_path / "control.sock"
    server.listen_unix(path)
    assert path.stat().st_mode & 0o077 == 0, "before it has its group, nobody else may connect"
    await server.start()
    try:
        assert path.stat().st_mode & 0o777 == 0o660
        async with open_local(path) as channel:
            answer = await ControlStub(channel).GetInfo(control_pb2.GetInfoRequest(), timeout=CALL_TIMEOUT)
        assert answer.leader_id == "local"
    finally:
        await server.stop(0)
    assert not path.exists()


def test_a_peer_knows_when_its_certificate_was_issued(authority: TestAuthority) -> None:
    before = time.time()
    peer = authority.node("m1", validity=100).peer
    assert before - 1 <= peer.issued_at <= time.time()
    assert before + 99 <= peer.expires_at <= time.time() + 100


async def unfinished(channel: grpc.aio.Channel, method: str, number: int) -> list[Any]:
    """Calls whose request never comes. Returns once each was refused or waits."""

    async def never() -> AsyncIterator[bytes]:
        await asyncio.Event().wait()
        yield b""

    await channel.channel_ready()
    return [channel.stream_unary(method)(never()) for _ in range(number)]


@pytest.mark.slow
async def test_a_stranger_who_leaves_calls_unfinished_gets_few_and_not_for_long(authority: TestAuthority) -> None:
    """gRPC kept all of them, for ever."""
    tls, method = authority.node("m1"), "/swarm.v1.Enrolment/Join"
    async with (
        serving(lambda: tls, anonymous=True, request_timeout=0.5) as (address, _),
        open_enrolment_channel(address, tls.ca, "swarm-manager") as channel,
    ):
        calls = await unfinished(channel, method, servers.MAX_CALLS_PER_PEER)
        async with asyncio.timeout(CALL_TIMEOUT):
            assert {await call.code() for call in calls} == {grpc.StatusCode.DEADLINE_EXCEEDED}
        calls = await unfinished(channel, method, 1)
        assert await calls[0].code() == grpc.StatusCode.DEADLINE_EXCEEDED, "the slots are free again"
    async with serving(lambda: tls, anonymous=True) as (address, _), AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(open_enrolment_channel(address, tls.ca, "swarm-manager")) for _ in range(3)
        ]
        calls = [call for each in channels for call in await unfinished(each, method, servers.MAX_CALLS_PER_PEER)]
        ended = asyncio.as_completed([call.code() for call in calls], timeout=CALL_TIMEOUT)
        refused = [await next(ended) for _ in range(servers.MAX_CALLS_PER_PEER)]
        assert set(refused) == {grpc.StatusCode.UNAVAILABLE}


async def test_a_node_that_leaves_calls_unfinished_blocks_no_other_caller(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with (
        serving(lambda: tls) as (address, _),
        open_channel(address, authority.node("w1", WORKER), "swarm-manager") as flooding,
        open_channel(address, authority.node("w2", WORKER), "swarm-manager") as other,
    ):
        calls = await unfinished(flooding, "/swarm.v1.Certificates/Renew", 2 * servers.MAX_CALLS_PER_PEER)
        ended = asyncio.as_completed([call.code() for call in calls], timeout=CALL_TIMEOUT)
        refused = [await next(ended) for _ in range(servers.MAX_CALLS_PER_PEER)]
        assert set(refused) == {grpc.StatusCode.UNAVAILABLE}
        answer = await CertificatesStub(other).Renew(enrolment_pb2.RenewRequest(), timeout=CALL_TIMEOUT)
        assert answer.certificate_pem == b"w2"


@pytest.mark.slow
async def test_a_viewer_who_opens_calls_without_end_blocks_no_other_caller(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    async with (
        serving(lambda: tls) as (address, _),
        open_channel(address, authority.person("Vic", Role.VIEWER), "swarm-manager") as flooding,
    ):
        calls = await unfinished(flooding, "/swarm.v1.Control/WatchService", servers.MAX_CALLS_PER_USER + 3)
        ended = asyncio.as_completed([call.code() for call in calls], timeout=CALL_TIMEOUT)
        assert {await next(ended) for _ in range(3)} == {grpc.StatusCode.UNAVAILABLE}
        assert (await info(address, authority.person("Ann", Role.VIEWER))).leader_id
        with pytest.raises(Unavailable, match="512 calls of viewer 'Vic' are being served already; end some"):
            await info(address, authority.person("Vic", Role.VIEWER))


async def test_a_stranger_sends_small_messages_only(authority: TestAuthority) -> None:
    tls = authority.node("m1")
    request = enrolment_pb2.JoinRequest(csr_pem=bytes(64 << 10))
    async with (
        serving(lambda: tls, anonymous=True) as (address, _),
        open_enrolment_channel(address, tls.ca, "swarm-manager") as channel,
    ):
        with pytest.raises(grpc.aio.AioRpcError, match="larger than max"):
            await EnrolmentStub(channel).Join(request, timeout=CALL_TIMEOUT)


@pytest.mark.parametrize("anonymous", [True, False])
async def test_a_connection_without_a_tls_handshake_ends(authority: TestAuthority, anonymous: bool) -> None:
    tls = authority.node("m1")
    async with serving(lambda: tls, anonymous=anonymous, handshake_timeout=0.5) as (address, _):
        reader, writer = await asyncio.open_connection(*address.split(":"))
        async with asyncio.timeout(CALL_TIMEOUT):
            assert await reader.read() == b""
        writer.close()
