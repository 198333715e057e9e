"""A leader's API with its keeper of certificates."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from swarm.clock import Clock, SystemClock
from swarm.rpc.cancellation import cancelled
from swarm.specs.routes import parse_route
from swarm.v1 import types_pb2 as types
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.https.keeper import CertificateKeeper, Client
from orchestrator.https.state import CertificateState, certificate_state
from orchestrator.store import Create, Remove, Update, copy_of, kinds
from tests.unit.orchestrator.api.support import Api


async def no_client(job: Any) -> Any:
    raise AssertionError("no authority is to be called")


class Sites:
    def __init__(self, api: Api, clock: Clock | None = None) -> None:
        self.api = api
        self.clock = api.service.clock = clock or SystemClock()

    @asynccontextmanager
    async def leading(self, client: Client = no_client, *, in_lab: bool = True, **options: Any) -> AsyncIterator[None]:
        api = self.api
        keeper = CertificateKeeper(
            api.store, api.transactions, clock=self.clock, ids=api.ids, in_lab=in_lab, client=client, **options
        )
        async with asyncio.TaskGroup() as group:
            task = group.create_task(keeper.run())
            yield
            await cancelled(task)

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

    async def until(self, condition: Callable[[], object], timeout: float = 120.0) -> None:
        try:
            with self.api.store.changes() as watch:
                async with asyncio.timeout(timeout):
                    while not condition():
                        await watch.next()
        except TimeoutError:
            stored = self.api.snapshot.table(kinds.SITE_CERTIFICATE)
            raise AssertionError([self.state(each.spec.name) for each in stored][:5]) from None
