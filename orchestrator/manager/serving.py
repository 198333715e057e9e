"""Lets a call return only when the proxies have a service's routes, so that a new password or domain works at once."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.store import Snapshot, Store, kinds
from orchestrator.features.https.orders import certificate_in_use
from orchestrator.features.https.upkeep import certificate_route_by_domain

TIMEOUT = 3.0  # seconds; the update is stored, so a slow proxy only gets it later


async def until_served(
    store: Store, until_applied: Callable[[int], Awaitable[None]], spec: ServiceSpec, timeout: float = TIMEOUT
) -> None:
    with contextlib.suppress(TimeoutError), store.changes(kinds.SERVICE, kinds.SITE_CERTIFICATE) as watch:
        async with asyncio.timeout(timeout):
            while not _has_certificates(store.snapshot(), spec):
                await watch.next()
            await until_applied(store.snapshot().index)


def _has_certificates(snapshot: Snapshot, spec: ServiceSpec) -> bool:
    deciding = certificate_route_by_domain(snapshot)
    routes = (deciding[route.domain] for route in spec.routes if route.domain in deciding)
    return all(route.certificate.name or certificate_in_use(snapshot, route.domain) for route in routes)
