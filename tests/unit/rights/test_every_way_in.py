"""Asks every gRPC method, every route of Docker's TCP port and every page of the dashboard as every role.

Methods and routes are found automatically. A new one fails here until an administrator gets a real answer from it."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path

import grpc
import pytest
from google.protobuf import message_factory
from swarm.basics.names import MANAGER_TLS_NAME, NODE_METADATA_KEY
from swarm.identity.authorization import ALLOWED, ALLOWED_KINDS, allowed
from swarm.identity.peers import Peer, Role, TlsFiles
from swarm.rpc.channels import open_channel
from swarm.v1 import control_pb2 as control

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.contents import Shared, page_at
from orchestrator.console.layout import SECTIONS
from orchestrator.console.reading import Managers
from orchestrator.core.store import Update, copy_of
from tests import ROOT
from tests.support.managers.api import CONTEXT
from tests.support.managers.certificates import TestAuthority
from tests.support.managers.marked_world import (
    FOR_ADMINS,
    FOR_NO_ROLE,
    METHODS,
    NAME,
    World,
    running_world,
    types_within,
)

STRANGERS = (Role.WORKER, Role.SERVER)
CERTIFIED = (*STRANGERS, Role.VIEWER, Role.ADMIN, Role.MANAGER)
FOR_VIEWERS = {method for method in ALLOWED if allowed(Peer("v", Role.VIEWER, "c"), method)}


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[World]:
    async with running_world(tmp_path) as running:
        yield running


def test_only_one_module_decides_by_the_roles_of_users() -> None:
    sources = [path for top in ("agent", "orchestrator", "proto/swarm") for path in (ROOT / top).rglob("*.py")]
    found = {str(path.relative_to(ROOT)) for path in sources if re.search(r"Role\.(ADMIN|VIEWER)", path.read_text())}
    assert found == {
        "proto/swarm/identity/authorization.py",
        "proto/swarm/identity/peers.py",
        "proto/swarm/identity/users.py",
        # These issue and list certificates.
        "orchestrator/api/cluster_calls.py",
        "orchestrator/core/identity/authority.py",
        "orchestrator/core/identity/certificates.py",
    }, "ask swarm.identity.authorization.allowed()"


def test_every_field_that_sounds_sensitive_was_considered() -> None:
    """A new one needs a rule in `swarm.identity.redaction` or `Kind.hidden`, and a marker in `world`; or it is public."""
    relayed = {method for method in ALLOWED if allowed(Peer("v", Role.VIEWER, "c", relayed=True), method)}
    found = {
        f"{message.name}.{field.name}"
        for method in relayed
        for message in types_within(METHODS[method].output_type)
        for field in message.fields
        if field.type in (field.TYPE_STRING, field.TYPE_BYTES)
        and re.search(
            r"passw|secret|(?<!page_)token|_key|auth(?!ori)|credential|^url|command|arg(s|ument)|document", field.name
        )
    }
    hidden = {
        "CertificateAuthorityState.private_key_pem", "Cluster.unlock_key", "Notifications.url", "LocalContainerSpec.document",
        "TaskProcess.command", "SiteKeys.acme_key_pem", "SiteKeys.ca_key_pem", "LoginSpec.password",
        "MonitoringKeys.token", "Cluster.age_key", "SourceSpec.password", "SourceSpec.ssh_key",
    }  # fmt: skip
    public = {
        "GetAgeKeyResponse.public_key",
        "ProxySpec.address_command", "ProxySpec.address_secret",  # a setting, and which secret has its credentials
        "SourceSpec.url",  # it cannot have credentials
        "RehearsalSpec.check_command", "PreStop.command", "PreStop.url",  # settings, as the command of a job is
        "ReleaseCheck.command", "Restore.args",  # likewise
        "BackupPlan.secret", "BackupStatus.secret_id", "AcmeSpec.dns_secret",  # which secret, not its data
        "ContainerSpec.command", "ContainerSpec.args", "LocalContainer.command", "HealthConfig.url",  # settings
        "InspectImageResponse.document", "LocalNetworkSpec.document", "Key.public_key", "PluginConfig.documentation",
    }  # fmt: skip
    assert found == hidden | public


# ------------------------------------------------------------------------------------------------------------------ gRPC


def requests_of(method: str, role: Role) -> list[bytes]:
    """Requests for the planted objects. Those that could change something are empty."""
    kind = message_factory.GetMessageClass(METHODS[method].input_type)
    wanted = (
        {"reference": NAME, "references": [NAME], "processes": True, "stack": NAME, "number": 1, "service_id": NAME}
        if method in FOR_VIEWERS
        else {}
    )
    fields = {name: value for name, value in wanted.items() if name in kind.DESCRIPTOR.fields_by_name}
    variants = [{"kind": name} for (row, name), roles in ALLOWED_KINDS.items() if row == method and role in roles] or [
        {}
    ]
    return [kind(**fields, **variant).SerializeToString() for variant in variants]


async def first_answer(channel: grpc.aio.Channel, method: str, request: bytes) -> tuple[grpc.StatusCode, bytes]:
    call = channel.unary_stream(method)(request, metadata=((NODE_METADATA_KEY, NAME.encode()),), timeout=60)
    try:
        async for answer in call:
            if answer:
                return grpc.StatusCode.OK, answer
    except grpc.aio.AioRpcError as error:
        return error.code(), (error.details() or "").encode()
    finally:
        call.cancel()
    return grpc.StatusCode.OK, b""


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("role", CERTIFIED)
async def test_grpc(world: World, role: Role) -> None:
    tls, served, marked = world.certificate(role).read(), set(), set()
    for port in ("agent", "manager"):
        async with open_channel(f"127.0.0.1:{world.ports[port]}", tls, MANAGER_TLS_NAME) as channel:
            for method in sorted(METHODS, key=lambda method: method not in FOR_VIEWERS):
                if method.endswith("/SaveSnapshot") and role in (Role.ADMIN, Role.MANAGER):
                    continue  # has its own rule, and its own tests
                for request in requests_of(method, role):
                    code, answer = await first_answer(channel, method, request)
                    if code is grpc.StatusCode.UNIMPLEMENTED:
                        continue
                    served.add(method)
                    assert (code is grpc.StatusCode.PERMISSION_DENIED) != (role in ALLOWED[method]), (method, answer)
                    if method in FOR_VIEWERS and role in ALLOWED[method]:
                        assert code is grpc.StatusCode.OK, (method, answer)
                    assert FOR_NO_ROLE.encode() not in answer and b"PRIVATE KEY" not in answer, method
                    if FOR_ADMINS.encode() in answer:
                        marked.add(method.removeprefix("/swarm.v1."))
    assert served >= FOR_VIEWERS
    if role in (Role.ADMIN, Role.MANAGER):
        assert marked >= {
            "Control/GetService", "Control/WatchService", "Control/GetTask", "Control/ListObjects", "Control/ListVolumes",
            "Overview/ListEvents", "Inside/Look", "Containers/Get", "Containers/Look", "Containers/Events",
        }  # fmt: skip
    else:
        assert marked == set()


# ------------------------------------------------------------------------------------------------------------ Docker's port

QUERY = "?stream=0&one-shot=1&all=1&stdout=1&since=1&until=1700000000&path=/&names=xx"
# GET routes that hand out files, tokens or a terminal, or that ask a registry with the swarm's login.
NOT_FOR_VIEWERS = {
    "/swarm", "/swarm/unlockkey", "/distribution/{image}/json", "/containers/{name}/archive", "/containers/{name}/export",
    "/containers/{name}/attach/ws", "/images/get", "/images/{image}/get", "/plugins/privileges",
}  # fmt: skip
NOT_IMPLEMENTED = {"/images/search"}


async def docker_requests(world: World) -> list[tuple[str, str, str]]:
    """Method, route and request line. The reads come first."""
    body = json.dumps({"Cmd": ["psql", "--password", FOR_ADMINS], "Env": [f"TOKEN={FOR_ADMINS}"]})
    _, created = await world.ask(world.certificate(Role.ADMIN, "bob"), f"POST /containers/{NAME}/exec", body)
    exec_id = json.loads(created.partition("\r\n\r\n")[2])["Id"]
    return [
        (method, route, f"{method} {re.sub('{.*?}', exec_id if route.startswith('/exec') else NAME, route)}{QUERY}")
        for method, route in sorted(world.routes, key=lambda route: route[0] not in ("GET", "HEAD"))
    ]


@pytest.mark.slow
@pytest.mark.parametrize("role", CERTIFIED)
async def test_dockers_port(world: World, role: Role, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("orchestrator.docker_api.swarm.plugins.START_TIMEOUT", 0)  # no agent here starts the plugin
    client, marked = world.certificate(role), set()
    for method, route, request in await docker_requests(world):
        async with asyncio.timeout(60):
            status, text = await world.ask(client, request)
        is_read = method in ("GET", "HEAD") and route not in NOT_FOR_VIEWERS
        if role is Role.ADMIN or (role is Role.VIEWER and is_read):
            assert status == 200 if is_read and route not in NOT_IMPLEMENTED else status not in (401, 403), (
                request,
                text,
            )
        elif role is Role.VIEWER and route.endswith("/ws"):
            assert status == 400  # not a WebSocket's request; the next test sends one
        else:
            assert status == 403, (request, text)
        assert FOR_NO_ROLE not in text and "PRIVATE KEY" not in text, request
        if FOR_ADMINS in text:
            marked.add(route)
    if role is Role.ADMIN:
        assert marked >= {
            "/services", "/services/{name}", "/tasks", "/tasks/{name}", "/volumes", "/volumes/{name}", "/system/df", "/events",
            "/containers/{name}/json", "/containers/{name}/top", "/exec/{name}/json",
        }  # fmt: skip
    else:
        assert marked == set()


async def test_viewers_cannot_attach_or_choose_the_options_of_ps(world: World) -> None:
    viewer, top = world.certificate(Role.VIEWER), f"GET /containers/{NAME}/top"
    assert f"TOKEN={FOR_ADMINS}" in (await world.ask(world.certificate(Role.ADMIN), f"{top}?ps_args=axeww"))[1]
    status, text = await world.ask(viewer, f"{top}?ps_args=axeww")
    assert status == 403 and "is a viewer" in text
    assert '"psql"]' in (await world.ask(viewer, top))[1]
    reader, writer = await world.connect(viewer)
    with closing(writer):
        writer.write(
            f"GET /containers/{NAME}/attach/ws?stdout=1 HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Version: 13\r\n\r\n".encode()
        )
        assert b" 403 " in await reader.readline()


async def revoke(world: World) -> None:
    await world.api.service.RevokeCertificate(control.RevokeCertificateRequest(reference="ann"), CONTEXT)


async def answers_ping(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    writer.write(b"HEAD /_ping HTTP/1.1\r\nHost: x\r\n\r\n")
    with suppress(ConnectionError, asyncio.IncompleteReadError):
        return b" 200 " in await reader.readuntil(b"\r\n\r\n")
    return False


async def test_a_revoked_certificate_gets_no_further_answer_on_its_connection(world: World) -> None:
    ann, bob = [await world.connect(world.certificate(Role.ADMIN, name)) for name in ("ann", "bob")]
    with closing(ann[1]), closing(bob[1]):
        assert await answers_ping(*ann) and await answers_ping(*bob)
        await revoke(world)
        assert not await answers_ping(*ann) and await answers_ping(*bob)


@pytest.mark.slow
async def test_a_revoked_certificate_loses_its_streams(world: World) -> None:
    streams = [await world.connect(world.certificate(Role.ADMIN, name)) for name in ("ann", "bob")]
    with closing(streams[0][1]), closing(streams[1][1]):
        async with asyncio.timeout(60):
            for reader, writer in streams:
                writer.write(b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n")
                assert b" 200 " in await reader.readline()
            await revoke(world)
            with suppress(ConnectionError):
                await streams[0][0].read()
            await world.api.service.RemoveService(control.RemoveRequest(reference=NAME), CONTEXT)
            await streams[1][0].readuntil(b'"service"')


async def test_a_certificate_of_a_replaced_ca_gets_no_further_answer(world: World) -> None:
    made, files = world.authority.person("ann", Role.ADMIN, age=600), TlsFiles(world.directory / "old")
    files.write(made.key, made.certificate, made.ca)
    ann = await world.connect(files)
    with closing(ann[1]):
        assert await answers_ping(*ann)
        cluster = copy_of(world.api.snapshot.cluster)
        cluster.ca.certificate_pem = TestAuthority().root.certificate_pem
        await world.api.transactions.commit([Update(cluster)])
        assert not await answers_ping(*ann)


# ------------------------------------------------------------------------------------------------------------- the dashboard


@pytest.mark.slow
async def test_the_dashboard_of_a_viewer(world: World) -> None:
    """It has only the gRPC calls of its user, so it needs no rules of its own."""
    target = Target(host=f"127.0.0.1:{world.ports['manager']}", tls=str(world.certificate(Role.VIEWER).directory))

    def pages() -> str:
        shared = Shared(lambda: Session(target.find()), lambda read: read())
        with closing(Session(target.find())) as session:
            paths = ("findings", "service", "settings", "node", "stack", *(SECTIONS.keys() - {"audit", "users"}))
            return repr([page_at(path, {"name": NAME}, Managers.of(session), shared, 1.7e9) for path in paths])

    shown = await asyncio.to_thread(pages)
    assert "Read-only" in shown and FOR_ADMINS not in shown and FOR_NO_ROLE not in shown
