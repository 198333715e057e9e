"""The HTTP listener: pages for those who may read them."""

import ssl
import time
from collections.abc import Mapping
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument
from swarm.http.listener import HttpListener
from swarm.http.messages import DEFAULT, Document
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles
from swarm.v1 import types_pb2 as types

from orchestrator.core.identity.authority import RootAuthority
from tests.support.raw_http import ask

TOKEN = "a-long-enough-token"


async def page(query: Mapping[str, str]) -> Document:
    return Document(b"swarm_up 1\n" if not query else str(dict(query)).encode())


PAGES = {"/metrics": page}


async def test_the_page_is_served_on_loopback() -> None:
    listener = HttpListener("127.0.0.1:0", PAGES)
    await listener.start()
    try:
        answer = await ask(listener.port, b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
        assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
        assert answer.endswith(b"\r\n\r\nswarm_up 1\n")
        assert b"{'network': 'a b'}" in await ask(
            listener.port, b"GET /metrics?network=a+b HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        assert b"404" in await ask(listener.port, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"405" in await ask(listener.port, b"POST /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
        assert not (await ask(listener.port, b"HEAD /metrics HTTP/1.1\r\nHost: x\r\n\r\n")).endswith(b"1\n")
    finally:
        await listener.stop()


async def test_an_endless_request_is_cut_off() -> None:
    listener = HttpListener("127.0.0.1:0", PAGES)
    await listener.start()
    try:
        assert b" 431 " in await ask(listener.port, b"GET /" + b"x" * (3 * DEFAULT.head_bytes))
    finally:
        await listener.stop()


async def test_a_taken_address_is_named() -> None:
    listener = HttpListener("127.0.0.1:0", PAGES)
    await listener.start()
    try:
        with pytest.raises(InternalError, match=str(listener.port)):
            await HttpListener(f"127.0.0.1:{listener.port}", PAGES).start()
    finally:
        await listener.stop()


def test_other_hosts_need_a_token(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="token"):
        HttpListener("192.0.2.1:9323", PAGES)
    short = tmp_path / "short"
    short.write_text("secret")
    with pytest.raises(FailedPrecondition, match="shorter"):
        HttpListener("192.0.2.1:9323", PAGES, token_file=short, tls=TlsFiles(tmp_path))
    with pytest.raises(FailedPrecondition, match="read"):
        HttpListener("192.0.2.1:9323", PAGES, token_file=tmp_path / "none", tls=TlsFiles(tmp_path))


async def test_beyond_loopback_it_is_tls_and_a_bearer_token(tmp_path: Path) -> None:
    """The listener starts before the node has a certificate, and uses each new one at once."""
    files = TlsFiles(tmp_path / "certificates")
    token = tmp_path / "token"
    token.write_text(TOKEN + "\n")
    listener = HttpListener("0.0.0.0:0", PAGES, token_file=token, tls=files)
    await listener.start()
    try:
        request = b"GET /metrics HTTP/1.1\r\nHost: x\r\n"
        with pytest.raises(OSError):
            await ask(listener.port, request + b"\r\n", ssl.create_default_context())
        for _ in range(2):  # the second certificate is of another CA
            authority = RootAuthority.create("c1", time.time())
            keys = new_key_and_request("n1")
            chain = authority.issue_node_certificate(keys.csr_pem, "n1", types.NODE_ROLE_MANAGER, now=time.time())
            files.write(keys.key_pem, chain, authority.certificate_pem)
            context = ssl.create_default_context(cadata=authority.certificate_pem.decode())
            assert b"401" in await ask(listener.port, request + b"\r\n", context)
            assert b"401" in await ask(listener.port, request + b"Authorization: Bearer wrong\r\n\r\n", context)
            answer = await ask(listener.port, request + f"Authorization: Bearer {TOKEN}\r\n\r\n".encode(), context)
            assert answer.endswith(b"swarm_up 1\n")
        for content, status in ((TOKEN + "2", b" 401 "), ("", b" 503 ")):
            token.write_text(content)
            assert status in await ask(
                listener.port, request + f"Authorization: Bearer {TOKEN}\r\n\r\n".encode(), context
            )
    finally:
        await listener.stop()
