"""Builds snapshots, and runs the real HAProxy and test applications on loopback."""

import asyncio
import contextlib
import datetime
import functools
import http.client
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Coroutine, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from swarm.basics.clock import timestamp
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.https.console import cookie_digest
from swarm.specs.https.routes import parse_route, route_secrets
from swarm.v1.dispatcher_pb2 import Endpoint
from swarm.v1.proxy_pb2 import ProxyLogin, ProxySettings, RoutedService
from swarm.v1.routes_pb2 import ProxySpec
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteCertificateSpec
from swarm.v1.users_pb2 import SiteCookie

from agent.proxy.proxy import Proxy, this_host
from agent.proxy.snapshot import ProxySnapshot
from tests.support.https import application
from tests.support.https.balancer import Balancer, running_balancer
from tests.support.https.site import TIMEOUT, Response, Site

# The password is "secret".
USERS = (
    b"ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n"
    b"bob:$5$salt$kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6"
)


def certificate(domain: str, version: int = 1) -> SiteCertificate:
    """Self-signed. The same arguments give the same certificate."""
    return _certificate(domain, version)


@functools.cache
def _certificate(domain: str, version: int) -> SiteCertificate:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "test")])
    day = datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), version, now - day, now + day)
    signed = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(domain)]), False).sign(
        key, hashes.SHA256()
    )
    pem = serialization.Encoding.PEM
    return SiteCertificate(
        spec=SiteCertificateSpec(name=domain),
        chain_pem=signed.public_bytes(pem),
        private_key_pem=key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )


def service(name: str, *routes: str, **fields: Any) -> RoutedService:
    """Its id is its name, and so is that of each secret."""
    made = RoutedService(id=name, name=name, routes=[parse_route(text, "test") for text in routes], **fields)
    for secret in route_secrets(made.routes):
        secret.id = secret.name
    return made


def task(service_id: str, name: str, port: int, *, serving: bool = True, address: str = "127.0.0.1") -> Endpoint:
    """`snapshot` makes the revision's id its port."""
    return Endpoint(service_id=service_id, task_id=name, address=address, serving=serving, revision_id=str(port))


def snapshot(
    services: Iterable[RoutedService],
    tasks: Iterable[Endpoint] = (),
    *,
    secrets: Mapping[str, bytes] | None = None,
    thumbprint: str = "",
    certificates: Iterable[SiteCertificate] | None = None,
    **spec: Any,
) -> ProxySnapshot:
    """By default, each domain has a certificate."""
    services, tasks = tuple(services), tuple(tasks)
    for one in services:
        one.default_ports.update(
            {each.revision_id: int(each.revision_id) for each in tasks if each.service_id == one.id}
        )
    if certificates is None:
        certificates = map(certificate, {route.domain for one in services for route in one.routes})
    settings = ProxySettings(spec=ProxySpec(**spec), acme_thumbprint=thumbprint)
    return ProxySnapshot(settings, services, tasks, tuple(certificates), secrets or {"users": USERS})


@contextlib.contextmanager
def running_application(version: str, **variables: str) -> Iterator[int]:
    """Yields its port."""
    command = [sys.executable, application.__file__, "127.0.0.1", "0"]
    with subprocess.Popen(
        command, env={**os.environ, "VERSION": version, **variables}, stdout=subprocess.PIPE
    ) as child:
        try:
            assert child.stdout is not None
            yield int(child.stdout.readline().split()[-1])
        finally:
            child.kill()


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """A port that refuses connections, and that no other test gets. A server with SO_REUSEADDR can listen on it."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield holder.getsockname()[1]


class Node:
    """A `Proxy` on an event loop in another thread, so that tests can use blocking clients."""

    def __init__(self, directory: Path, ports: tuple[int, int], closed_port: int) -> None:
        self.directory = directory
        self.host = replace(this_host(), addresses=("127.0.0.1",), ports=ports, closed_port=closed_port)
        self.published: dict[int, str] = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self.start_agent()

    def call(self, work: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def start_agent(self) -> None:
        async def published() -> Mapping[int, str]:
            return self.published

        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(self.proxy.run())

        self.proxy = Proxy(self.directory, published, host=lambda: self.host, interval=0.05, grace_period=0.2)
        self._running = self.call(start())

    def stop_agent(self) -> None:
        (result,) = self.call(cancel_and_wait(self._running))
        assert isinstance(result, asyncio.CancelledError)

    def apply(self, wanted: ProxySnapshot | None) -> None:
        self.call(self.proxy.apply(wanted))

    def problems(self) -> str:
        return " ".join(one.problem for one in self.proxy.problems())

    def site(self, domain: str) -> Site:
        return Site(domain, "127.0.0.1", port=self.host.ports[1])

    def http(self, path: str, headers: Mapping[str, str], *, source: str = "127.0.0.1", first: bytes = b"") -> Response:
        """A request without TLS. `first` is sent before it."""
        connection = http.client.HTTPConnection("127.0.0.1", self.host.ports[0], TIMEOUT, (source, 0))
        with contextlib.closing(connection):
            connection.send(first)
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    def close(self) -> None:
        try:
            self.apply(None)
            self.stop_agent()
        finally:
            self.call(self._loop.shutdown_default_executor())
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()


@contextlib.contextmanager
def running_node(directory: Path) -> Iterator[Node]:
    with (
        reserved_port() as http,
        reserved_port() as https,
        reserved_port() as closed,
        contextlib.closing(Node(directory, (http, https), closed)) as node,
    ):
        yield node


@contextlib.contextmanager
def balancer_before(node: Node, directory: Path) -> Iterator[Balancer]:
    shown, pem = certificate("balancer.test"), directory / "balancer.pem"
    pem.write_bytes(shown.chain_pem + shown.private_key_pem)
    with running_balancer(node.host.ports, pem) as balancer:
        yield balancer


def login(user: str, *teams: str, host: str = "shop.test", seconds: float = 3600) -> ProxyLogin:
    """Its cookie is the user's name."""
    cookie = SiteCookie(host=host, digest=cookie_digest(user), expires_at=timestamp(time.time() + seconds))
    return ProxyLogin(id=user, user=user, teams=teams, cookies=[cookie])
