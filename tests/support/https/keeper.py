"""A leader's API with its keeper of certificates."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.https.routes import parse_route
from swarm.v1 import types_pb2 as types
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.features.https.keeper import AcmeClient, CertificateKeeper
from orchestrator.features.https.state import CertificateState, certificate_state
from tests.support.managers.api import Api


async def no_client(job: Any) -> Any:
    raise AssertionError("no authority is to be called")


class Sites:
    def __init__(self, api: Api) -> None:
        self.api = api
        self.clock = api.service.clock = SystemClock()

    @contextlib.asynccontextmanager
    async def leading(self, client: AcmeClient = no_client) -> AsyncIterator[None]:
        api = self.api
        keeper = CertificateKeeper(
            api.store, api.transactions, clock=self.clock, ids=api.ids, in_lab=True, client=client
        )
        async with asyncio.TaskGroup() as group:
            task = group.create_task(keeper.run())
            yield
            await cancel_and_wait(task)

    async def route(self, name: str, *routes: str) -> None:
        spec = types.ServiceSpec(name=name, routes=[parse_route(text, "route") for text in routes])
        await self.api.transactions.commit([Create(types.Service(id=name, spec=spec))])

    async def remove(self, name: str) -> None:
        await self.api.transactions.commit([Remove(kinds.SERVICE, name)])

    async def configure(self, **settings: Any) -> None:
        cluster = copy_of(self.api.snapshot.cluster)
        for field, value in settings.items():
            setattr(cluster.spec.acme, field, value)
        await self.api.transactions.commit([Update(cluster)])

    async def secret(self, name: str, data: bytes) -> types.Secret:
        number = len(self.api.snapshot.table(kinds.SECRET).versions(name)) + 1
        secret = types.Secret(id=f"{name}{number}", number=number, spec=types.FileSpec(name=name, data=data))
        await self.api.transactions.commit([Create(secret)])
        return secret

    def stored(self, domain: str) -> SiteCertificate:
        """An empty one if there is none."""
        return self.api.snapshot.table(kinds.SITE_CERTIFICATE).by_name(domain) or SiteCertificate()

    def state(self, domain: str) -> CertificateState:
        return certificate_state(self.api.snapshot, parse_route(domain, "route"), self.clock.wall())


def shake_hands(certificate: SiteCertificate, ca_pem: bytes, domain: str, directory: Path) -> None:
    """With Python's strict checks. Raises SSLCertVerificationError."""
    (directory / "site.pem").write_bytes(certificate.chain_pem + certificate.private_key_pem)
    serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cadata=ca_pem.decode())
    serving.load_cert_chain(directory / "site.pem")
    trusting.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = trusting.wrap_bio(down, up, server_hostname=domain), serving.wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
