"""Users with a certificate of the swarm use a node's API over the network, with the rights of their role."""

import asyncio
import socket
import ssl
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.errors import Unavailable
from swarm.http.messages import Document, RawStream
from swarm.http.server import HttpServer
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsFiles
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import GetClusterResponse
from swarm.v1.users_pb2 import Credential, User

from orchestrator.client.target import Endpoint
from orchestrator.core.identity.authority import Subject
from orchestrator.core.identity.certificates import revoke_certificates
from orchestrator.core.identity.users.credentials import DAY, new_credential
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import LocalDaemon, RemoteManagers
from orchestrator.docker_api.router import DockerApi, HttpRoutes, raw_stream
from orchestrator.docker_api.tls import DEFAULT_TIMES, CheckTimes, TlsListener
from tests.support.managers.api import ServedApi
from tests.support.managers.certificates import TestAuthority

routes = HttpRoutes()


@routes.add("GET", "/_ping")
async def ping(call: Call) -> str:
    """Needs no manager."""
    return "OK"


@routes.add("GET", "/nodes")
async def read(call: Call) -> int:
    from swarm.v1.control_pb2 import ListRequest

    return len((await call.managers.control.ListNodes(ListRequest())).nodes)


@routes.add("GET", "/swarm")
async def tokens(call: Call) -> str:
    from swarm.v1.control_pb2 import GetJoinTokensRequest

    return (await call.managers.control.GetJoinTokens(GetJoinTokensRequest())).worker


@routes.add("DELETE", "/containers/{name}")
async def change(call: Call) -> None:
    from swarm.v1.containers_pb2 import RemoveContainerRequest

    await call.node.containers.Remove(RemoveContainerRequest())


@routes.add("POST", "/attach")
async def attach(call: Call) -> Document:
    async def carry(stream: RawStream) -> None:
        typed = b""
        while part := await stream.read():
            typed += part
        await stream.write(b"%d bytes" % len(typed))

    return raw_stream(call, carry, terminal=False)


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as served:
        yield served


class Served:
    def __init__(self, directory: Path, port: int) -> None:
        self._directory, self._port = directory, port
        self.authority = TestAuthority()

    def certificate(self, name: str, role: Role) -> TlsFiles:
        files, made = TlsFiles(self._directory / name), self.authority.person(name, role)
        files.write(made.key, made.certificate, made.ca)
        return files

    async def send(self, client: TlsFiles, request: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = ssl.create_default_context(cafile=client.ca)
        context.load_cert_chain(client.certificate, client.key)
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", self._port, ssl=context, server_hostname="localhost"
        )
        writer.write(f"{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
        return reader, writer

    async def ask(self, client: TlsFiles, request: str) -> bytes:
        reader, writer = await self.send(client, request)
        try:
            return await reader.read()
        finally:
            writer.close()


@asynccontextmanager
async def serving(
    managers: ServedApi, directory: Path, times: CheckTimes = DEFAULT_TIMES, checker: Any = None
) -> AsyncIterator[Served]:
    """`checker` replaces the managers for the checks of certificates."""
    endpoint = Endpoint("m1", managers.host.removeprefix("unix://"))
    known = RemoteManagers(lambda: [endpoint])
    listening = socket.create_server(("127.0.0.1", 0))
    served = Served(directory, listening.getsockname()[1])
    served.authority.root = managers.api.authority
    node, made = TlsFiles(directory / "node"), served.authority.node("n1")
    node.write(made.key, made.certificate, made.ca)
    api = DockerApi([routes], known, LocalDaemon(Endpoint("swarmd", str(directory / "none"))))
    listener = TlsListener(HttpServer(api.answer), checker or known, node, node.ca, times)
    await listener.start(listening)
    try:
        async with asyncio.timeout(30):
            yield served
    finally:
        listener.stop()
        await known.caller.close()


async def test_viewers_read_and_administrators_do_everything(served: ServedApi, tmp_path: Path) -> None:
    async with serving(served, tmp_path) as api:
        viewer, admin = api.certificate("vic", Role.VIEWER), api.certificate("ann", Role.ADMIN)
        assert (await api.ask(viewer, "GET /nodes")).endswith(b"\r\n\r\n1\n")
        assert b" 403 Forbidden" in await api.ask(viewer, "DELETE /containers/web")
        assert b" 403 Forbidden" in await api.ask(viewer, "GET /swarm")
        assert b"SWMTKN-1-" in await api.ask(admin, "GET /swarm")


async def test_a_revoked_certificate_is_refused(served: ServedApi, tmp_path: Path) -> None:
    async with serving(served, tmp_path) as api:
        admin = api.certificate("ann", Role.ADMIN)
        cluster: Any = served.api.snapshot.cluster
        changed: types.Cluster = copy_of(cluster)
        changed.lists_all_certificates = False
        revoke_certificates(changed, "ann", served.api.clock.wall())
        served.commit([Update(changed)])
        answer = await api.ask(admin, "GET /nodes")
        assert b" 401 Unauthorized" in answer and b"was revoked" in answer


async def test_clients_are_refused_while_the_managers_have_no_leader(served: ServedApi, tmp_path: Path) -> None:
    served.run(served.api.log.stop())
    async with serving(served, tmp_path, CheckTimes(timeout=0.3)) as api:
        response = await api.ask(api.certificate("ann", Role.ADMIN), "GET /_ping")
        assert b" 503 " in response and b"whether the certificate was revoked" in response


class Checker:
    """Managers that fail at once while they have no leader."""

    def __init__(self, served: ServedApi) -> None:
        self.control, self._cluster = self, served.api.snapshot.cluster
        self.has_leader = True
        self.failures: asyncio.Queue[None] = asyncio.Queue()

    async def GetCluster(self, request: Any) -> GetClusterResponse:
        if not self.has_leader:
            self.failures.put_nowait(None)
            raise Unavailable("no leader")
        return GetClusterResponse(cluster=self._cluster)


async def test_an_earlier_check_admits_no_request_while_there_is_no_leader(served: ServedApi, tmp_path: Path) -> None:
    checker = Checker(served)
    async with serving(served, tmp_path, checker=checker) as api:
        admin = api.certificate("ann", Role.ADMIN)
        for checker.has_leader, status in ((True, b" 200 "), (False, b" 503 "), (True, b" 200 ")):
            assert status in await api.ask(admin, "GET /_ping")


@pytest.mark.parametrize(("grace_period", "survives"), [(3600, True), (0, False)])
async def test_without_a_leader_an_open_connection_lasts_for_the_grace_period(
    served: ServedApi, tmp_path: Path, grace_period: float, survives: bool
) -> None:
    checker = Checker(served)
    async with serving(served, tmp_path, CheckTimes(period=0.01, grace_period=grace_period), checker) as api:
        reader, writer = await api.send(api.certificate("ann", Role.ADMIN), "POST /attach")
        with closing(writer):
            assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
            checker.has_leader = False
            if survives:
                for _ in range(3):
                    await checker.failures.get()
            else:
                with suppress(ConnectionError):
                    await reader.read()
            assert (reader.at_eof() or reader.exception() is not None) != survives


async def test_strangers_cannot_connect(served: ServedApi, tmp_path: Path) -> None:
    async with serving(served, tmp_path) as api:
        known = api.certificate("ann", Role.ADMIN)
        stranger = TestAuthority("cluster2").person("ann", Role.ADMIN)
        files = TlsFiles(tmp_path / "stranger")
        files.write(stranger.key, stranger.certificate, known.ca.read_bytes())
        with pytest.raises(OSError):
            assert not await api.ask(files, "GET /nodes")
            raise ConnectionResetError


async def test_a_client_may_half_close_its_connection(served: ServedApi, tmp_path: Path) -> None:
    """As `docker run -i` does it, with TLS's close_notify."""
    async with serving(served, tmp_path) as api:
        files = api.certificate("ann", Role.ADMIN)

        def typed() -> bytes:
            context = ssl.create_default_context(cafile=files.ca)
            context.load_cert_chain(files.certificate, files.key)
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
            with socket.create_connection(("127.0.0.1", api._port), timeout=20) as plain:

                def step(do: Any) -> Any:
                    while True:
                        try:
                            return do()
                        except ssl.SSLWantReadError:
                            plain.sendall(outgoing.read())
                            incoming.write(plain.recv(65536))

                step(tls.do_handshake)
                tls.write(b"POST /attach HTTP/1.1\r\nHost: x\r\n\r\n" + b"typed " * 10_000)
                with pytest.raises(ssl.SSLWantReadError):
                    tls.unwrap()
                plain.sendall(outgoing.read())
                answer = b""
                while not answer.endswith(b" bytes"):
                    answer += step(lambda: tls.read(65536))
                return answer

        assert (await asyncio.to_thread(typed)).endswith(b"\r\n\r\n60000 bytes")


@pytest.mark.parametrize(("later", "status"), [({}, b" 403 "), ({"disabled": True}, b" 401 ")])
async def test_a_user_who_logged_in_loses_connections_with_the_rights(
    served: ServedApi, tmp_path: Path, later: dict[str, Any], status: bytes
) -> None:
    user, now = User(id="u1", spec={"name": "ann", "rights": {"admin": True}}), time.time()
    served.commit([Create(user), Create(new_credential("s1", user, Credential.SESSION, now + DAY))])
    files, keys, authority = TlsFiles(tmp_path / "ann"), new_key_and_request(""), served.api.authority
    chain = authority.issue(keys.csr_pem, Subject("ann", Role.USER, session="s1.0"), now=now)
    files.write(keys.key_pem, chain, authority.certificate_pem)
    async with serving(served, tmp_path, CheckTimes(period=0.01)) as api:
        reader, writer = await api.send(files, "POST /attach")
        with closing(writer):
            assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
            assert b"SWMTKN" in await api.ask(files, "GET /swarm")
            meta = served.api.snapshot.table(kinds.USER)["u1"].meta
            served.commit([Update(User(id="u1", meta=meta, spec={"name": "ann", **later}))])
            with suppress(ConnectionError):
                await reader.read()
        assert status in await api.ask(files, "GET /_ping")


async def test_the_kernel_probes_a_silent_client(tmp_path: Path) -> None:
    files = TlsFiles(tmp_path)
    listener, listening = TlsListener(Mock(), Mock(), files, files.ca), socket.create_server(("127.0.0.1", 0))
    await listener.start(listening)
    with socket.create_connection(listening.getsockname()), listening.accept()[0] as accepted:
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60
    listener.stop()
