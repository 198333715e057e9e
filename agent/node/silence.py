"""Finds out why this node gets no session with a manager, for `info`, `doctor` and the log."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.identity.peers import TlsFiles
from swarm.rpc.silence import Examine

log = logging.getLogger(__name__)

INTERVAL = 5.0  # seconds
MAX_EXAMINED = 7  # managers


@dataclass(eq=False)
class SilenceWatch:
    managers: Callable[[], Sequence[str]]
    has_session: Callable[[], bool]
    tls: TlsFiles
    clock: Clock

    def __post_init__(self) -> None:
        self._found: tuple[str, str] | None = None
        self._ended = Pulse()

    def session_over(self) -> None:
        self._ended.beat()

    @property
    def cause(self) -> tuple[str, str] | None:
        """The problem and the advice, if the node has no session and a cause is known."""
        return None if self.has_session() else self._found

    async def run(self, examine: Examine) -> None:
        while True:
            await self._ended.wait_until(lambda: self._found or not self.has_session())
            await sleep_about(INTERVAL)
            found = None if self.has_session() else await self._of_managers(examine) or self._of_certificate()
            if found and not self._found:
                log.warning("this node has no session: %s; %s", *found)
            self._found = found

    async def _of_managers(self, examine: Examine) -> tuple[str, str] | None:
        addresses = self.managers()[:MAX_EXAMINED]
        for address, found in zip(addresses, await asyncio.gather(*map(examine, addresses)), strict=True):
            if found:
                return found.explained(f"manager {address}", "this host")
        return None

    def _of_certificate(self) -> tuple[str, str] | None:
        """The problem and the advice if this host's clock is too early for its certificate.

        The managers may have the same wrong date, or this host may be the only one."""
        with suppress(SwarmError):
            if self.tls.read().peer.is_premature(now := self.clock.wall()):
                shown = f"{datetime.fromtimestamp(now, UTC):%Y-%m-%d %H:%M} UTC"
                return (
                    f"this host's clock shows {shown}, and its certificate is not valid yet",
                    "if that time is wrong, correct it; the node then returns by itself",
                )
        return None
