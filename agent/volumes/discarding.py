"""Removes the anonymous volumes that the managers have discarded (`Node.discarded`)."""

import asyncio
import logging
from collections.abc import Iterable

from swarm.basics.errors import NotFound, SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.specs.storage.anonymous import owner_of_anonymous

from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

PAUSE = 1.0  # seconds between two passes at least, because changes come in bursts


class Discarder:
    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._discarded: set[str] = set()
        self._changed = Pulse()

    def use(self, discarded: Iterable[str]) -> None:
        if (wanted := set(discarded)) != self._discarded:
            self._discarded = wanted
            self.changed()

    def changed(self) -> None:
        """Wakes the discarder, because a volume has changed: its last task may have stopped."""
        self._changed.beat()

    async def run(self) -> None:
        """Removes the discarded volumes when nothing uses them, until cancelled."""
        while True:
            changed = self._changed.upcoming
            for name in await asyncio.to_thread(self._unused) if self._discarded else ():
                try:
                    await self._store.remove(name)
                except NotFound:
                    pass  # a user was faster
                except (SwarmError, OSError) as error:
                    log.warning("the volume %s stays for now: %s", name, error)
            await changed.wait()
            await asyncio.sleep(PAUSE)

    def _unused(self) -> list[str]:
        names = filter(owner_of_anonymous, sorted(self._discarded))
        return [name for name in names if self._store.knows(name) and not self._store.users(name)]
