"""Restarts `swarmd` after an update of the system has replaced a library, so that security fixes reach it.

Containers and the proxy keep running. The next `swarmd` replaces the other processes that have old libraries
(`succession`). Each host looks at a minute of its own, so that managers seldom restart together.
A host in no swarm leaves restarts to its operator, as Docker does.
"""

import asyncio
import logging
import os
import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

from swarm.basics.errors import SwarmError
from swarm.host.process import run
from swarm.host.python import daemon_trial

from agent.host import processes

log = logging.getLogger(__name__)

PERIOD = 3600.0  # seconds between two looks, on average
TRIAL_TIMEOUT = 5.0  # seconds to load the program; a slower start could outlast the lease of a volume
CONFIRMATION_TIMEOUT = 10.0


class Restartable(Protocol):
    async def announce_restart(self, timeout: float) -> bool: ...


async def restart_after_updates(
    member: Callable[[], Restartable | None], work: Sequence[Path], restart: Callable[[], None], rng: random.Random
) -> None:
    """Restarts the daemon at a quiet moment after a library was updated.

    `work`: directories that have files while a build, backup or transfer runs. A restart would abort it."""

    def is_busy() -> bool:
        return any(any(directory.glob("*")) for directory in work)

    while True:
        await asyncio.sleep(PERIOD * rng.uniform(0.5, 1.5))
        node, replaced = member(), processes.replaced_files(os.getpid())
        if not replaced or node is None:
            continue
        try:
            await run(daemon_trial(), timeout=TRIAL_TIMEOUT)
        except SwarmError as error:
            log.warning("%s was updated, but swarmd does not restart yet: %s", replaced[0], error)
            continue
        if not await asyncio.to_thread(is_busy) and await node.announce_restart(CONFIRMATION_TIMEOUT):
            log.info("swarmd restarts, because %s was updated", replaced[0])
            restart()
