"""A small server that stands in for the proxy, for the API of a DNS provider, and for an authority in trouble."""

import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

import pytest
from swarm.basics.clock import rfc3339
from swarm.v1.acme_pb2 import AcmeResult

from orchestrator.features.https.client.problems import DomainProblem
from tests.support.https.pebble import Pebble

TOKEN = "the-providers-token"
RENEW = 2_000_000_000


class Created(NamedTuple):
    """A TXT record."""

    zone: str
    name: str
    ttl: object


class Stub(ThreadingHTTPServer):
    pebble: Pebble
    created: list[Created]
    thumbprint = ""
    rrsets: tuple[Any, ...] = ()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class Handler(BaseHTTPRequestHandler):
    server: Stub

    def do_GET(self) -> None:
        stub = self.server
        self.rfile.read(int(self.headers.get("Content-Length", 0)))  # lexicon sends a body; else closing resets
        if self.path.startswith("/.well-known/acme-challenge/"):
            name, is_check = self.headers["Host"].partition(".")[0], self.headers["User-Agent"] == "swarmctl"
            is_ours = name != "parked" and (name != "firewalled" or is_check)
            self.reply(200, f"{self.path.rpartition('/')[2]}.{stub.thumbprint}" if is_ours else "for sale")
        elif self.path.endswith("/zones/foreign.org."):
            self.reply(404, {"error": "no such zone"})
        elif self.path.startswith("/api/v1/"):  # PowerDNS
            if (key := self.headers["X-API-Key"]) == TOKEN:
                self.reply(200, {"kind": "Native", "rrsets": stub.rrsets})
            else:
                self.reply(401, {"errors": [{"code": 9109, "message": f"{key} has expired"}], "session": key[::-1]})
        elif self.path.startswith("/renewalInfo/"):
            self.reply(200, {"suggestedWindow": {"start": rfc3339(RENEW, 0), "end": rfc3339(RENEW + 60, 0)}})
        elif self.path.endswith("/directory"):
            base = stub.url + self.path.removesuffix("/directory")
            self.reply(200, {name: f"{base}/{name}" for name in ("newNonce", "newAccount", "renewalInfo")})
        else:
            self.reply(200, "<html>")

    def do_HEAD(self) -> None:
        self.reply(200, "")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.startswith("/maintenance/"):
            self.reply(503, {"type": "urn:ietf:params:acme:error:serverInternal", "detail": "down for maintenance"})
        elif self.path.startswith("/gateway/"):
            self.reply(502, "<html>")
        elif not self.path.startswith("/drop/"):
            self.reply(429, {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too\nmany"})

    def do_PATCH(self) -> None:
        [rrset] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["rrsets"]
        for record in rrset.get("records", ()):
            self.server.created.append(Created(self.path.rpartition("/")[2], rrset["name"], rrset["ttl"]))
            self.server.pebble.dns("set-txt", rrset["name"], value=record["content"].strip('"'))
        self.server.rrsets = (rrset,) if rrset.get("records") else ()
        self.reply(200, {})

    def reply(self, status: int, body: Any) -> None:
        self.send_response(status)
        self.send_header("Replay-Nonce", "bm9uY2U")
        if status < 500:
            self.send_header("Retry-After", "7200")
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

    def log_message(self, *_: Any) -> None:
        pass


def problem_of(function: Any, *arguments: Any) -> AcmeResult:
    with pytest.raises(DomainProblem) as caught:
        function(*arguments)
    return caught.value.result
