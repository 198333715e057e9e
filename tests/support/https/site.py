"""A client that reaches a domain at a given address, as `curl --resolve` does, and checks its certificate."""

import contextlib
import http.client
import json
import socket
import ssl
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

TIMEOUT = 30.0  # seconds; long, so that a busy machine loses no request


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        assert self.status == 200, self
        return json.loads(self.body)


@dataclass(frozen=True)
class Site:
    """One domain at one proxy. `authority` is the PEM of the CA to trust; if it is empty, any certificate will do."""

    domain: str
    address: str
    authority: str = ""
    port: int = 443
    timeout: float = TIMEOUT

    def connect(self, protocol: str = "http/1.1") -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.authority:
            context.load_verify_locations(cadata=self.authority)
        else:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols([protocol])
        plain = socket.create_connection((self.address, self.port), self.timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(plain, server_hostname=self.domain)

    def connection(self, *, tls: bool = True) -> http.client.HTTPConnection:
        """An HTTP/1.1 connection, which is never opened again. Without `tls`, it goes to port 80."""
        connection = http.client.HTTPConnection(self.domain)
        connection.auto_open = 0
        connection.sock = self.connect() if tls else socket.create_connection((self.address, 80), self.timeout)
        return connection

    def request(
        self, path: str = "/", body: bytes | None = None, headers: Mapping[str, str] | None = None, *, tls: bool = True
    ) -> Response:
        """A GET, or a POST of `body`, on a new connection."""
        with contextlib.closing(self.connection(tls=tls)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers or {})
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def curl(self, version: str, *options: str, path: str = "/") -> str:
        """What curl prints for a successful request by HTTP "1.1" or "2". Any certificate will do."""
        command = [
            "curl", "--silent", "--show-error", "--fail", "--insecure", "--noproxy", "*", f"--http{version}",
            "--header", "Expect:", "--write-out", "%{stderr}%{http_version}",
            "--connect-to", f"::{self.address}:{self.port}", *options, f"https://{self.domain}{path}",
        ]  # fmt: skip
        done = subprocess.run(command, capture_output=True, text=True, timeout=4 * self.timeout, check=False)
        assert (done.returncode, done.stderr) == (0, version), done.stderr
        return done.stdout

    def certificate(self) -> bytes:
        """The certificate that the proxy presents now, as DER."""
        with self.connect() as connection:
            return connection.getpeercert(binary_form=True) or b""
