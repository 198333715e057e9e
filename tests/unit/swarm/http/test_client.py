"""The HTTP client, against small servers on loopback."""

import asyncio
import base64
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
from swarm.host.tls import client_context
from swarm.http import client as http

OK = b"HTTP/1.1 200 OK\r\nX: 1\r\nx: 2\r\nContent-Length: 2\r\n\r\nhi"


@asynccontextmanager
async def serving(response: bytes, tls: ssl.SSLContext | None = None) -> AsyncIterator[tuple[int, list[bytes]]]:
    """The port, and the requests. The server keeps each connection open until the client closes it."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            requests.append(await reader.read(1 << 16))
            writer.write(response)
            await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server, asyncio.timeout(20):
        yield server.sockets[0].getsockname()[1], requests


async def test_a_request_and_its_response() -> None:
    async with serving(OK) as (port, requests):
        response = await http.fetch("GET", f"http://localhost:{port}/a;b?c=d#e", max_body=2)
    assert requests[0].startswith(f"GET /a;b?c=d HTTP/1.1\r\nHost: localhost:{port}\r\n".encode())
    assert (response.status, response.all("X"), response.get("none"), response.body) == (200, ["1", "2"], "", b"hi")


async def test_a_host_keeps_its_sharp_s(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def resolve(host: str, port: int, **options: object) -> list[tuple[object, ...]]:
        asked.append(host)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    async with serving(OK) as (port, requests):
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        monkeypatch.setenv("no_proxy", "*")
        await http.fetch("GET", f"http://straße.example:{port}/", max_body=2)
    assert asked == ["xn--strae-oqa.example"] and b"Host: xn--strae-oqa.example:" in requests[0]


async def test_the_body_is_limited_or_not_read() -> None:
    async with serving(b"HTTP/1.1 200 OK\r\n\r\nendless") as (port, _):
        url = f"http://127.0.0.1:{port}/"
        assert (await http.fetch("GET", url, max_body=0)).status == 200
        with pytest.raises(http.TooLarge):
            await http.fetch("GET", url, max_body=6)
        with pytest.raises(http.HttpError, match="timed out"):
            await http.fetch("GET", url, max_body=7, idle_timeout=0.05)


async def test_errors_are_short_and_quote_no_secret() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(http.HttpError, match=r"^connection refused$"):
            await http.fetch("GET", f"http://127.0.0.1:{closed.getsockname()[1]}/secret", max_body=0)
    async with serving(OK) as (port, _):
        for path, headers in (("se cret", {}), ("sécret", {}), ("", {"Authorization": "secret\n"})):
            with pytest.raises(http.HttpError, match=r"^the URL or a header is invalid$"):
                await http.fetch("GET", f"http://127.0.0.1:{port}/{path}", headers, max_body=0)


async def test_a_proxy_gets_its_own_credentials_and_no_https_request() -> None:
    async with serving(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n") as (port, requests):
        proxy, secret = f"http://ann:p%40ss@127.0.0.1:{port}", {"Authorization": "secret"}
        assert (await http.fetch("GET", f"http://127.0.0.2:{port}/a", max_body=1, proxy=proxy)).status == 403
        with pytest.raises(http.HttpError, match=r"^403 Forbidden$"):
            await http.fetch("GET", f"https://127.0.0.2:{port}/a", secret, max_body=1, proxy=proxy)
    plain, tunnel = requests
    assert plain.startswith(f"GET http://127.0.0.2:{port}/a ".encode())
    assert tunnel.startswith(f"CONNECT 127.0.0.2:{port} ".encode()) and b"secret" not in tunnel
    assert all(b"Proxy-Authorization: Basic " + base64.b64encode(b"ann:p@ss") in each for each in requests)


async def test_certificates_are_verified(tmp_path: Path) -> None:
    key, certificate = tmp_path / "key", tmp_path / "certificate"
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -addext subjectAltName=DNS:localhost"
    await asyncio.to_thread(subprocess.run, [*command.split(), "-keyout", key, "-out", certificate], check=True)
    server, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), client_context(str(certificate))
    server.load_cert_chain(certificate, key)
    async with serving(OK, server) as (port, requests):
        with pytest.raises(http.UnknownAuthority):
            await http.fetch("GET", f"https://localhost:{port}/", max_body=2)
        with pytest.raises(http.BadCertificate, match="mismatch"):
            await http.fetch("GET", f"https://127.0.0.1:{port}/", max_body=2, tls=trusting)
        assert not requests
        assert (await http.fetch("GET", f"https://localhost:{port}/", max_body=2, tls=trusting)).body == b"hi"


@pytest.mark.parametrize("reason", ["WRONG_VERSION_NUMBER", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE"])
async def test_a_server_without_tls_is_recognized(reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """OpenSSL's name for this depends on its version and on the server's first bytes."""

    def handshake(_: ssl.SSLObject) -> None:
        error = ssl.SSLError(1, f"[SSL: {reason}]")
        error.reason = reason
        raise error

    monkeypatch.setattr(ssl.SSLObject, "do_handshake", handshake)
    async with serving(OK) as (port, _):
        with pytest.raises(http.NotTls):
            await http.fetch("GET", f"https://127.0.0.1:{port}/", max_body=0)
