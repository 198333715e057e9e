"""Serves pages over HTTP to monitoring systems.

On loopback it uses plain HTTP. Elsewhere it uses TLS with the node's certificate, and callers must send the bearer
token.
"""

import hmac
import ipaddress
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument
from swarm.http.messages import Document, Request, plain
from swarm.http.server import HttpServer
from swarm.identity.peers import TlsFiles
from swarm.network.addresses import join_address, split_address

MIN_TOKEN = 16  # characters

type Page = Callable[[Mapping[str, str]], Awaitable[Document]]  # gets the parameters of the query


class HttpListener:
    """Serves `pages`, by path, on `address` (HOST:PORT; port 0 picks a free one)."""

    def __init__(
        self, address: str, pages: Mapping[str, Page], *, token_file: Path | None = None, tls: TlsFiles | None = None
    ) -> None:
        """Raises FailedPrecondition if the token cannot be used, and InvalidArgument if other hosts could read the pages
        without one."""
        self._host, self._port = split_address(address) if not address.endswith(":0") else (address[:-2].strip("[]"), 0)
        self._pages = pages
        check_reach(address, token_file)
        self._tls = None if is_loopback(self._host) else tls
        self._token_file = None if self._tls is None else token_file
        self._token()
        self._server = HttpServer(self._handle)
        self._context: ssl.SSLContext | None = None  # with the certificate that was written at `_certificate_written`
        self._certificate_written = 0

    async def start(self) -> None:
        """Starts to serve. Raises InternalError if the address is taken."""
        context = None
        if self._tls is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.sni_callback = self._choose_certificate
        await self._server.start_socket(listen(self._host, self._port), context)

    def _choose_certificate(self, connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext) -> int | None:
        """Sets the certificate of a new connection. A node renews its certificate, and has none before it joins."""
        assert self._tls is not None
        try:
            written = self._tls.certificate.stat().st_mtime_ns
            if self._context is None or written != self._certificate_written:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(self._tls.certificate, self._tls.key)
                self._context, self._certificate_written = context, written
        except OSError:
            return 80  # the TLS alert "internal error"
        connection.context = self._context
        return None

    @property
    def port(self) -> int:
        """The bound port."""
        return self._server.port

    async def stop(self) -> None:
        await self._server.stop()

    async def _handle(self, request: Request) -> Document:
        try:
            token = self._token()
        except FailedPrecondition:
            return plain("503 Service Unavailable", "the file of --metrics-token holds no usable token")
        return await respond(request, self._pages, token)

    def _token(self) -> bytes | None:
        """Reads the file each time, because a manager outlives the restarts of `swarmd`."""
        return None if self._token_file is None else _read_token(self._token_file)


def listen(host: str, port: int) -> socket.socket:
    """Opens a listening socket. Raises InternalError if the address is taken."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, dualstack_ipv6=host == "::")
    except OSError as error:
        raise InternalError(f"metrics cannot be served on {join_address(host, port)}: {error.strerror}") from error


async def respond(request: Request, pages: Mapping[str, Page], token: bytes | None) -> Document:
    """The requested page, or a refusal. With None as the `token`, everybody may read."""
    if token is not None and not has_token(request, token):
        return plain("401 Unauthorized", "a bearer token is needed", **{"WWW-Authenticate": "Bearer"})
    if request.method not in ("GET", "HEAD"):
        return plain("405 Method Not Allowed", "only GET")
    page = pages.get(request.path)
    if page is None:
        return plain("404 Not Found", f"there is {', '.join(pages)}")
    return await page(request.query)


def has_token(request: Request, token: bytes) -> bool:
    return hmac.compare_digest(request.headers.get("authorization", "").encode(), b"Bearer " + token)


def is_loopback(host: str) -> bool:
    """Whether only this host can reach `host`."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def check_reach(address: str, token_file: Path | None) -> None:
    """Raises InvalidArgument if other hosts can reach `address` (HOST:PORT) and there is no token."""
    if token_file is None and not is_loopback(address.rpartition(":")[0].strip("[]")):
        raise InvalidArgument(
            f"metrics on {address}: other hosts could read them; name a file with a bearer token (--metrics-token) "
            "or serve them on 127.0.0.1"
        )


def _read_token(path: Path) -> bytes:
    try:
        token = path.read_bytes().strip()
    except OSError as error:
        raise FailedPrecondition(f"the metrics token cannot be read: {error}") from error
    if len(token) < MIN_TOKEN:
        raise FailedPrecondition(
            f"the metrics token in {path} is shorter than {MIN_TOKEN} characters; make a longer one"
        )
    return token
