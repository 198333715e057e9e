"""Passes the routes in the mirror to this node's proxy, and knows up to which index the proxy has them.

The node acknowledges an index only when its proxy sends no further request to the tasks that it withdrew. A proxy
that hangs holds the acknowledgements back for a limited time, and never holds back the networks.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.https.routes import route_secrets
from swarm.v1 import types_pb2 as types
from swarm.v1.proxy_pb2 import ProxyLogin, ProxySettings, RoutedService
from swarm.v1.site_certificates_pb2 import SiteCertificate

from agent.proxy.snapshot import ProxySnapshot
from agent.session.mirror import Mirror, Self
from agent.session.old_assignments import with_logins_opened

log = logging.getLogger(__name__)

type ApplySnapshot = Callable[[ProxySnapshot | None], Awaitable[None]]


def snapshot_of(mirror: Mirror, me: Self) -> ProxySnapshot | None:
    """All that this node's proxy needs from the mirror.

    None if this node must run no proxy. Equal mirrors give equal snapshots."""
    settings = next(iter(mirror.every(ProxySettings)), None)
    if settings is None:
        return None
    services = {service.id: with_logins_opened(service) for service in mirror.every(RoutedService)}
    endpoints = (each for each in mirror.endpoints_for(me).values() if each.service_id in services)
    secret_ids = {secret.id for service in services.values() for secret in route_secrets(service.routes)}
    ingress_id = _ingress_id(mirror)
    return ProxySnapshot(
        settings,
        tuple(services[id_] for id_ in sorted(services)),
        tuple(sorted((each for each in endpoints if each.network_id == ingress_id), key=lambda each: each.task_id)),
        tuple(sorted(mirror.every(SiteCertificate), key=lambda each: each.id)),
        {id_: secret.spec.data for id_ in secret_ids if (secret := mirror.find(types.Secret, id_)) is not None},
        tuple(sorted(mirror.every(ProxyLogin), key=lambda each: each.id)),
    )


def routed_large_services(mirror: Mirror) -> set[str]:
    """The keys of the large services whose tasks get requests from this node's proxy."""
    return {
        key
        for key, large in mirror.large.items()
        if mirror.find(RoutedService, large.service_id) is not None and large.network_id == _ingress_id(mirror)
    }


def _ingress_id(mirror: Mirror) -> str:
    return next((network.id for network in mirror.networks.values() if network.spec.ingress), "")


class ProxyApplier:
    """Passes the routes in the mirror to this node's proxy.

    `submit` takes each mirror that a session brought, and `run` applies the newest. `until_networks(index)` waits briefly for
    the data plane. `on_progress` is called when `confirmed` may return more. That waits for the proxy at most `timeout`
    seconds."""

    def __init__(
        self,
        me: Callable[[], Self],
        apply: ApplySnapshot,
        until_networks: Callable[[int], Awaitable[object]],
        on_progress: Callable[[], None],
        timeout: float,
    ) -> None:
        self._apply, self._until_networks, self._on_progress = apply, until_networks, on_progress
        self._me, self._timeout = me, timeout
        self._mirror = Mirror()
        self._submitted = asyncio.Event()
        self._inputs: object = None  # the parts of the mirror that the newest snapshot is made of
        self._applied: list[ProxySnapshot | None] = []  # empty: not known
        self._position = (0, 0)  # the epoch and index that the proxy has
        self._is_off = False  # no proxy runs, and none should
        self._hangs = False

    def submit(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._is_off = self._is_off and not mirror.every(ProxySettings)
        if not self._is_off:
            self._submitted.set()

    def confirmed(self, index: int) -> int:
        """The index to acknowledge if the networks are applied up to `index`."""
        if self._is_off or self._hangs:
            return index
        epoch, applied = self._position
        return min(index, applied) if epoch == self._mirror.epoch else 0

    async def run(self) -> None:
        while True:
            await self._submitted.wait()
            self._submitted.clear()
            try:
                position = await self._follow(self._mirror)
            except BaseException:
                self._applied = []
                self._submitted.set()  # for the next run
                raise
            self._position, self._hangs = position, False
            self._is_off = self._applied == [None] and not self._submitted.is_set()
            self._on_progress()

    async def _follow(self, mirror: Mirror) -> tuple[int, int]:
        """Applies a mirror to the proxy, if that changes anything.

        Returns the epoch and the index that the proxy has reached."""
        position, inputs = (mirror.epoch, mirror.index), (mirror.revision, tuple(mirror.others.values()))
        if inputs != self._inputs or not self._applied:
            self._inputs, snapshot = inputs, snapshot_of(mirror, self._me())
            if self._applied != [snapshot]:
                await self._until_networks(position[1])
                await self._change(snapshot)
        return position

    async def _change(self, snapshot: ProxySnapshot | None) -> None:
        self._applied = []
        applying = asyncio.ensure_future(self._apply(snapshot))
        try:
            await asyncio.wait({applying}, timeout=self._timeout)
            if not applying.done():
                log.warning("the proxy takes more than %g s for a change; tasks stop without it", self._timeout)
                self._hangs = True
                self._on_progress()
            with contextlib.suppress(SwarmError):  # the proxy reports it as a problem, and retries
                await applying
                self._applied = [snapshot]
        finally:
            await cancel_and_wait(applying)
