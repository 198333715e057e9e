"""What registries answer: digests, platforms, redirects, tokens, refusals. Small servers play the registries."""

import asyncio
import base64
import contextlib
import hashlib
import socket
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import NotFound, PermissionDenied, Unavailable
from swarm.http import client as http
from swarm.v1.types_pb2 import LoginSpec

from agent.images.messages import explain
from agent.images.reference import parse
from agent.images.registry.lookups import Registries, Timeouts
from agent.images.registry.sources import PullSource

BODY = b'{"schemaVersion": 2}'
DIGEST = f"sha256:{hashlib.sha256(BODY).hexdigest()}"


class _Handler(BaseHTTPRequestHandler):
    """`free` needs nothing, `bare` names no digest, `token` wants a token, `secret` credentials, `broken` fails."""

    def do_GET(self) -> None:
        self._answer()

    def do_HEAD(self) -> None:
        self._answer()

    def _answer(self) -> None:
        authorization = self.headers.get("Authorization", "")
        host = self.headers["Host"]
        if self.path.startswith("/token"):
            assert "scope=repository%3Atoken%3Apull" in self.path and "service=here" in self.path
            user = base64.b64decode(authorization.removeprefix("Basic ")).decode()
            granted = user in ("", "u:p")
            self._queue_or_abandon_stream(200 if granted else 401, b'{"token": "t"}')
        elif self.path.startswith("/v2/free/manifests/1"):
            assert "image.index" in self.headers["Accept"]
            self._queue_or_abandon_stream(200, BODY, {"Docker-Content-Digest": DIGEST})
        elif self.path.startswith("/v2/bare/"):
            self._queue_or_abandon_stream(200, BODY)
        elif self.path.startswith("/v2/token/") and authorization != "Bearer t":
            self._queue_or_abandon_stream(
                401, b"", {"WWW-Authenticate": f'Bearer realm="http://{host}/token",service="here"'}
            )
        elif self.path.startswith("/v2/secret/") and not authorization:
            self._queue_or_abandon_stream(401, b"", {"WWW-Authenticate": 'Basic realm="x"'})
        elif self.path.startswith("/v2/secret/"):
            right = base64.b64decode(authorization.removeprefix("Basic ")) == b"u:p"
            self._queue_or_abandon_stream(200 if right else 401, BODY)
        elif self.path.startswith("/v2/token/"):
            self._queue_or_abandon_stream(200, BODY)
        elif self.path.startswith("/v2/odd/"):
            self._queue_or_abandon_stream(
                401, b"", {"WWW-Authenticate": 'Bearer realm="http://[odd/token",service="here"'}
            )
        elif self.path.startswith("/v2/elsewhere/"):
            scheme = self.path.split("/")[3]
            self._queue_or_abandon_stream(
                401, b"", {"WWW-Authenticate": f'Bearer realm="{scheme}://auth.test/token",service="here"'}
            )
        elif self.path.startswith("/v2/plain/"):
            self._queue_or_abandon_stream(
                401, b"", {"WWW-Authenticate": f'Bearer realm="https://{host}/token",service="here"'}
            )
        elif self.path.startswith("/v2/limited/"):
            self._queue_or_abandon_stream(429, b"")
        elif self.path.startswith("/v2/status/") and "/referrers/" in self.path:
            self._queue_or_abandon_stream(int(self.path.split("/")[3]), b"")
        elif self.path.startswith("/v2/broken/"):
            self._queue_or_abandon_stream(503, b"")
        else:
            self._queue_or_abandon_stream(404, b"")

    def _queue_or_abandon_stream(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Says nothing."""


@pytest.fixture
def registry() -> Iterator[str]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield f"127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


async def ask(text: str, credentials: tuple[str, str] | None = None) -> str:
    async def find_login(_: object) -> LoginSpec | None:
        return None if credentials is None else LoginSpec(username=credentials[0], password=credentials[1])

    async with asyncio.timeout(60):
        return (await Registries().look_up([PullSource(parse(text))], find_login)).digest


@pytest.mark.slow
@pytest.mark.parametrize("path", ["free:1", "bare", "token", "token@" + DIGEST])
async def test_the_digest_of_a_manifest(registry: str, path: str) -> None:
    assert await ask(f"{registry}/{path}") == DIGEST


async def test_credentials(registry: str) -> None:
    for path in ("secret", "token"):
        assert await ask(f"{registry}/{path}", ("u", "p")) == DIGEST
        with pytest.raises(PermissionDenied, match=registry):
            await ask(f"{registry}/{path}", ("u", "wrong"))
    with pytest.raises(PermissionDenied, match="log in with `swarmctl login"):
        await ask(f"{registry}/secret")


async def test_refusals_name_the_registry(registry: str) -> None:
    with pytest.raises(NotFound, match=registry):
        await ask(f"{registry}/nothing")
    with pytest.raises(Unavailable, match="503"):
        await ask(f"{registry}/broken")
    with pytest.raises(Unavailable, match=f"rate limit.*`swarmctl login {registry}`"):
        await ask(f"{registry}/limited")


def test_a_pull_above_the_rate_limit_advises_a_login() -> None:
    error = explain("image docker.io/library/web:1", "Error: reading manifest 1: toomanyrequests: slow down")
    assert isinstance(error, Unavailable) and "`swarmctl login docker.io`" in str(error)


@pytest.mark.parametrize(("status", "is_absent"), [(404, True), (400, True), (403, True), (429, False), (503, False)])
async def test_a_failure_of_the_referrers_api_does_not_mean_unsigned(
    registry: str, status: int, is_absent: bool
) -> None:
    async def no_login(_: object) -> None:
        return None

    with contextlib.nullcontext() if is_absent else pytest.raises(Unavailable):
        sources = [PullSource(parse(f"{registry}/status/{status}@{DIGEST}"))]
        assert await Registries().signatures(sources, no_login) == (DIGEST, [])


async def test_an_invalid_address_gives_a_clear_error(registry: str) -> None:
    """`service create --image` with a registry whose name or port is too long, or one that names an odd token service: "the
    node daemon failed unexpectedly"."""
    for text in (f"{'a' * 64}.example.com/web:1", f"127.0.0.1:{'9' * 20}/web:1", f"{registry}/odd:1"):
        with pytest.raises(Unavailable, match="the registry cannot be reached"):
            await ask(text)


async def test_a_token_service_without_tls_gives_a_clear_error(registry: str) -> None:
    """`service create --image` where a registry names its token service by https, which speaks http only: "the node daemon
    failed unexpectedly"."""
    with pytest.raises(Unavailable, match=f"token service does not speak TLS: https://{registry}/token"):
        await ask(f"{registry}/plain:1")


def intercept(monkeypatch: pytest.MonkeyPatch, host: str, error: http.HttpError) -> list[ssl.VerifyMode]:
    """Fails the requests to `host` before they leave the process. Returns how each would verify the server."""
    fetch, modes = http.fetch, []

    async def fake(method: str, url: str, *arguments: Any, **options: Any) -> http.Response:
        if f"//{host}/" not in url:
            return await fetch(method, url, *arguments, **options)
        modes.append(options["tls"].verify_mode)
        raise error

    monkeypatch.setattr(http, "fetch", fake)
    return modes


async def test_an_unknown_ca_is_reported_with_where_to_put_it(monkeypatch: pytest.MonkeyPatch) -> None:
    intercept(monkeypatch, "registry.test:5000", http.UnknownAuthority("self-signed"))
    with pytest.raises(Unavailable, match=r"is not trusted; .* /etc/containers/certs\.d/registry\.test:5000/ca\.crt "):
        await ask("registry.test:5000/web:1")


async def test_a_registry_without_tls_is_reported_with_where_to_allow_it(monkeypatch: pytest.MonkeyPatch) -> None:
    intercept(monkeypatch, "registry.test:5000", http.NotTls("plain"))
    with pytest.raises(Unavailable, match=r"does not speak TLS; .* /etc/containers/registries\.conf "):
        await ask("registry.test:5000/web:1")


async def test_a_token_service_elsewhere_must_show_its_certificate(
    registry: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An insecure cache on this host may name Docker Hub's token service, which then gets the user's password."""
    modes = intercept(monkeypatch, "auth.test", http.HttpError("connection refused"))
    with pytest.raises(Unavailable, match="connection refused"):
        await ask(f"{registry}/elsewhere/https:1", ("u", "p"))
    with pytest.raises(Unavailable, match="token service without TLS: http://auth"):
        await ask(f"{registry}/elsewhere/http:1", ("u", "p"))
    assert modes == [ssl.CERT_REQUIRED]


async def test_an_endless_response_is_abandoned_at_the_deadline() -> None:
    """Nothing may keep reading it: that would occupy a thread, and delay the daemon's exit."""
    drips = []

    async def drip(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        drips.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(OSError):
            writer.write(b"HTTP/1.1 200 OK\r\nX: ")  # not TLS, so the client comes back with plain HTTP
            while True:
                writer.write(b"x")
                await writer.drain()
                await asyncio.sleep(0.01)

    async with await asyncio.start_server(drip, "127.0.0.1", 0) as server, asyncio.timeout(20):
        source = PullSource(parse(f"127.0.0.1:{server.sockets[0].getsockname()[1]}/web:1"))
        with pytest.raises(Unavailable, match=r"did not answer within 0\.3 s"):
            await Registries(Timeouts(digest=0.3)).look_up([source], AsyncMock(return_value=None))
        await asyncio.gather(*drips)  # each returns when the client has closed its connection


async def test_a_subnet_in_no_proxy_is_asked_directly(registry: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        assert await ask(f"{registry}/free:1") == DIGEST
