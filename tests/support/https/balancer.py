"""Stands in for Cloudflare or a provider's load balancer in front of a proxy. It passes on only GET requests."""

import contextlib
import http.client
import json
import ssl
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.https.site import TIMEOUT, Site

# Cloudflare's modes: how a request that arrived with TLS reaches the proxy.
FLEXIBLE = "without TLS"
FULL = "with TLS and any certificate"
STRICT = "with TLS and a certificate of `Balancer.authority`"


@dataclass
class Balancer:
    """Tests may change all but `ports` while it runs."""

    ports: tuple[int, int]  # HTTP and HTTPS, of 127.0.0.1
    origin: tuple[int, int]  # the same of the proxy
    mode: str = FULL
    authority: str = ""
    redirect: str = ""  # where plain requests go, before their path. `{host}` stands for their domain

    def always_use_https(self, host: str = "{host}") -> None:
        """The URL names the port, as that of AWS's load balancer does."""
        self.redirect = f"https://{host}:{self.ports[1]}"


class _Server(ThreadingHTTPServer):
    balancer: Balancer


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def do_GET(self) -> None:
        balancer, host = self.server.balancer, self.headers["Host"].partition(":")[0]
        scheme = "https" if isinstance(self.connection, ssl.SSLSocket) else "http"
        if scheme == "http" and balancer.redirect:
            return self._reply(301, b"", balancer.redirect.format(host=host) + self.path)
        if scheme == "http" or balancer.mode == FLEXIBLE:
            origin = http.client.HTTPConnection("127.0.0.1", balancer.origin[0], TIMEOUT)
        else:
            authority = balancer.authority if balancer.mode == STRICT else ""
            try:
                origin = Site(host, "127.0.0.1", authority, balancer.origin[1]).connection()
            except ssl.SSLError as error:
                status = 526 if isinstance(error, ssl.SSLCertVerificationError) else 525
                return self._reply(status, b"error code: %d" % status)
        # The client's X-Forwarded-Host passes unchanged.
        added = {"X-Forwarded-For": self.client_address[0], "X-Forwarded-Proto": scheme}
        added["CF-Visitor"] = json.dumps({"scheme": scheme})
        with contextlib.closing(origin):
            origin.request("GET", self.path, headers={**self.headers, **added})
            response = origin.getresponse()
            return self._reply(response.status, response.read(), response.getheader("Location", ""))

    def _reply(self, status: int, body: bytes, location: str = "") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def running_balancer(origin: tuple[int, int], pem: Path) -> Iterator[Balancer]:
    """`pem` has the certificate that it shows for all domains, and the key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    with contextlib.ExitStack() as stack:
        plain, secure = (stack.enter_context(_Server(("127.0.0.1", 0), _Handler)) for _ in range(2))
        secure.socket = context.wrap_socket(secure.socket, server_side=True)
        plain.balancer = secure.balancer = Balancer((plain.server_port, secure.server_port), origin)
        for server in (plain, secure):
            threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
            stack.callback(server.shutdown)
        yield plain.balancer
