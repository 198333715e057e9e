"""An HTTP server that answers as a test's function says, in the place of a registry or its token service."""

import asyncio
import base64
import hashlib
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from swarm.specs.images.references import ImageReference
from swarm.v1.types_pb2 import LoginSpec

from agent.images.reference import parse
from agent.images.registry.lookups import Found, Registries, Timeouts
from agent.images.registry.sources import PullSource

INDEX = {"manifests": [{"platform": {"os": "linux", "architecture": each}} for each in ("amd64", "arm64")]}
GENEROUS = Timeouts(mirror=10.0, platforms=10.0)  # the machine may be busy


class Asked(NamedTuple):
    method: str
    path: str
    accept: str
    authorization: str
    body: str
    content_type: str
    range: str


class Reply(NamedTuple):
    status: int = 200
    body: Any = b""  # bytes, or an object to send as JSON
    headers: tuple[tuple[str, str], ...] = ()
    breaks_after: int | None = None  # bytes of the body


Answers = Callable[[Asked], Reply]


class Site:
    """A server. `address` is HOST:PORT."""

    def __init__(self, answers: Answers) -> None:
        self.asked: list[Asked] = []
        self.connections: set[object] = set()  # that brought a request
        site = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                length = int(self.headers.get("Content-Length") or 0)
                words = (self.headers.get("Accept", ""), self.headers.get("Authorization", ""))
                asked = Asked(
                    self.command,
                    self.path,
                    *words,
                    self.rfile.read(length).decode(),
                    self.headers.get("Content-Type", ""),
                    self.headers.get("Range", ""),
                )
                site.asked.append(asked)
                site.connections.add(self)
                reply = answers(asked)
                body = reply.body if isinstance(reply.body, bytes) else json.dumps(reply.body).encode()
                self.send_response(reply.status)
                for name, value in reply.headers:
                    self.send_header(name, value)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(body[: reply.breaks_after])
                self.close_connection |= reply.breaks_after is not None

            do_HEAD = do_POST = do_GET

            def log_message(self, format: str, *args: object) -> None:
                """Says nothing."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server.server_port}"


@contextmanager
def site(answers: Answers) -> Iterator[Site]:
    made = Site(answers)
    thread = threading.Thread(target=made.server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield made
    finally:
        made.server.shutdown()
        thread.join()
        made.server.server_close()


def digest_of(document: Any) -> str:
    return f"sha256:{hashlib.sha256(json.dumps(document).encode()).hexdigest()}"


def basic(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


async def look_up(
    *images: str, logins: dict[str, tuple[str, str]] | None = None, registries: Registries | None = None
) -> Found:
    async def find_login(reference: ImageReference) -> LoginSpec | None:
        username, password = (logins or {}).get(reference.registry, ("", ""))
        return LoginSpec(username=username, password=password) if username else None

    async with asyncio.timeout(60):
        return await (registries or Registries(GENEROUS)).look_up(
            [PullSource(parse(image)) for image in images], find_login
        )
