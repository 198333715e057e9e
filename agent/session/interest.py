"""Reports to the managers which large services this host uses, so that they send all endpoints of these services."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Set

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.rules.assignment_digests import MAX_WANTED
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.network.interface import DataPlane

log = logging.getLogger(__name__)

KEEP = 600.0  # seconds after the last use
TRIAL = 60.0  # seconds for a service that this host has whole without having asked: after a restart, or if it just grew
RETRY = 1.0  # seconds


class Uses:
    """Remembers until when each large service counts as used. Pure."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def wanted(self, large: Mapping[str, dispatcher.LargeService], used: Iterable[str], now: float) -> list[str]:
        """The keys of `large` that the host wants whole. `used`: those that it used since the last call."""
        trials = {key: now + TRIAL for key, service in large.items() if service.whole}
        until = trials | self._until | dict.fromkeys(used, now + KEEP)
        self._until = {key: end for key, end in until.items() if key in large and (end > now or key in trials)}
        newest = sorted(self._until, key=self._until.__getitem__)[-MAX_WANTED:]
        return sorted(key for key in newest if self._until[key] > now)


class InterestReporter:
    """Reports which large services this host uses. It does nothing while no network of this host has a large service."""

    def __init__(self, data_plane: DataPlane) -> None:
        self._data_plane = data_plane
        self._large: Mapping[str, dispatcher.LargeService] = {}
        self._routed: Set[str] = frozenset()
        self._needed = asyncio.Event()

    def update(self, large: Mapping[str, dispatcher.LargeService], routed: Set[str]) -> None:
        """Takes the current large services. `routed` has the keys of those that this node's proxy uses."""
        self._large, self._routed = large, routed
        if large:
            self._needed.set()

    async def run(self, send: Callable[[dispatcher.Interest], None]) -> None:
        """Sends the wanted services whenever they change, until it is cancelled."""
        uses = Uses()
        sent: list[str] = []
        while True:
            await self._needed.wait()
            try:
                used = await self._data_plane.used_services()
            except SwarmError as error:
                raise_if_cancelled()
                log.warning("%s; asking for all of them", error)
                await asyncio.sleep(RETRY)
                used = set(self._large)
            wanted = uses.wanted(self._large, used | self._routed, asyncio.get_running_loop().time())
            if wanted != sent:
                sent = wanted
                send(dispatcher.Interest(services=wanted))
            if not self._large:
                self._needed.clear()
