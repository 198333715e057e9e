"""How a member renews its certificate.

`renewal_time` picks a time around half of the certificate's lifetime. The jitter spreads the renewals of nodes that
joined together. `Renewal` runs the loop: it makes a new key, asks any manager for a certificate, and replaces the files
in one step. `request` renews at once, because a new role or a new cluster CA reaches a node with its next certificate.
"""

import asyncio
import contextlib
import logging
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

import grpc

from swarm.basics.clock import Clock
from swarm.basics.errors import InternalError, SwarmError, Unauthenticated, Unavailable, from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff
from swarm.identity.keys import check_issued, ders_of, new_key_and_request
from swarm.identity.peers import Peer, TlsMaterial
from swarm.rpc.channels import open_channel
from swarm.v1 import enrolment_pb2
from swarm.v1.enrolment_pb2_grpc import CertificatesStub

log = logging.getLogger(__name__)

CALL_TIMEOUT = 15.0  # seconds
JITTER = 0.1  # part of the lifetime; the renewal times spread this much around its half
# Minimum seconds between a renewal and the next `request`, because a change of role can take a while.
REQUEST_INTERVAL = 5.0
LONGEST_SLEEP = 3600.0  # seconds; afterwards the clock is read again, because the host may have slept
_BACKOFF = Backoff(first=1.0, maximum=300.0)

type Call = Callable[[str, TlsMaterial, bytes], Awaitable[enrolment_pb2.RenewResponse]]


def renewal_time(peer: Peer, draw: float) -> float:
    """When to renew (seconds since the epoch): after 45 % to 55 % of the certificate's life. `draw` is a
    random number from [0, 1)."""
    lifetime = max(0.0, peer.expires_at - peer.issued_at)
    return peer.issued_at + lifetime * (0.5 + JITTER * (draw - 0.5))


class CertificateStore(Protocol):
    """Stores a key and its certificate, like `peers.TlsFiles`."""

    def read(self) -> TlsMaterial: ...

    def write(self, key_pem: bytes, certificate_pem: bytes, ca_pem: bytes) -> None: ...


async def renew_at(
    address: str, tls: TlsMaterial, csr_pem: bytes, *, for_agent: bool = False
) -> enrolment_pb2.RenewResponse:
    """Asks the manager at `address` (HOST:PORT, cluster port) for a new certificate. `for_agent`: see
    `RenewRequest`. Raises the manager's error, or Unavailable if it does not answer."""
    async with open_channel(address, tls, MANAGER_TLS_NAME) as channel:
        try:
            return await CertificatesStub(channel).Renew(
                enrolment_pb2.RenewRequest(csr_pem=csr_pem, for_agent=for_agent), timeout=CALL_TIMEOUT
            )
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, f"manager {address}") from error


class Renewal:
    """Renews the certificate in `files` for as long as `run` runs.

    `managers` returns the cluster addresses to ask, best first. `on_renewed` gets each new certificate, which may have
    another role. `failed` is the last failure, or None after a success.
    """

    def __init__(
        self,
        files: CertificateStore,
        managers: Callable[[], Sequence[str]],
        *,
        clock: Clock,
        rng: random.Random,
        on_renewed: Callable[[Peer], Awaitable[None]],
        call: Call = renew_at,
        longest_sleep: float = LONGEST_SLEEP,
    ) -> None:
        self._files = files
        self._managers = managers
        self._clock = clock
        self._rng = rng
        self._on_renewed = on_renewed
        self._call = call
        self._longest_sleep = longest_sleep
        self._now = asyncio.Event()
        self._not_before = -math.inf  # monotonic time before which requests are not served
        self.failed: SwarmError | None = None

    def request(self) -> None:
        """Renews without waiting for the renewal time, because the managers want another role or CA in the
        certificate."""
        self._now.set()

    async def run(self) -> None:
        """Renews the certificate whenever it is due, until cancelled.

        Raises Unauthenticated if the cluster says that this node is no longer a member."""
        failures = _BACKOFF.delays(self._rng)
        due = rests_until = -math.inf  # if the certificate cannot be read, renew at once: that reports the error
        with contextlib.suppress(SwarmError):
            due = renewal_time(self._files.read().peer, self._rng.random())
        while True:
            await self._wait_until(due, rests_until)
            self._now.clear()
            try:
                peer = await self.renew()
            except Unauthenticated as error:
                self.failed = error
                raise
            except SwarmError as error:
                raise_if_cancelled()
                self.failed = error
                log.warning("the certificate was not renewed and will be tried again: %s", error)
                due, rests_until = -math.inf, self._clock.monotonic() + next(failures)
                continue
            self.failed = None
            self._not_before = self._clock.monotonic() + REQUEST_INTERVAL
            # If this host's clock is far ahead, the new certificate is due at once too.
            rests_until = self._clock.monotonic() + min(LONGEST_SLEEP, (peer.expires_at - peer.issued_at) / 4)
            failures = _BACKOFF.delays(self._rng)
            due = renewal_time(peer, self._rng.random())
            await self._on_renewed(peer)

    async def renew(self) -> Peer:
        """Renews now, through the first manager that answers. Raises its error, or Unavailable if none answers."""
        tls = await asyncio.to_thread(self._files.read)
        keys = new_key_and_request(tls.peer.name)
        answer = await self._ask(tls, keys.csr_pem)
        if set(ders_of(answer.ca_pem)).isdisjoint(ders_of(tls.ca)):  # a rotation changes one CA at a time
            raise InternalError("the manager answered with a certificate of another CA; it was not taken")
        check_issued(keys.key_pem, answer.certificate_pem, answer.ca_pem)
        await asyncio.to_thread(self._files.write, keys.key_pem, answer.certificate_pem, answer.ca_pem)
        renewed = TlsMaterial(keys.key_pem, answer.certificate_pem, answer.ca_pem).peer
        log.info("the certificate of %s was renewed as %s", renewed.name, renewed.role.value)
        return renewed

    async def _ask(self, tls: TlsMaterial, csr_pem: bytes) -> enrolment_pb2.RenewResponse:
        unreachable: list[str] = []
        for address in self._managers():
            try:
                return await self._call(address, tls, csr_pem)
            except Unavailable as error:
                unreachable.append(str(error))
        raise Unavailable("; ".join(unreachable) or "no manager's address is known")

    async def _wait_until(self, due: float, rests_until: float) -> None:
        """Waits until the wall clock has reached `due`, and the monotonic one `rests_until`.

        After a `request`, it waits only until REQUEST_INTERVAL has passed."""
        while True:
            asked = self._now.is_set()
            left = max(due - self._clock.wall(), rests_until - self._clock.monotonic())
            if asked:
                left = min(left, self._not_before - self._clock.monotonic())
            if left <= 0:
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left, self._longest_sleep)):
                    await (asyncio.Event() if asked else self._now).wait()
