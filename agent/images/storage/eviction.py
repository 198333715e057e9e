"""Removes the build cache and the least recently used images when their disk fills up.

It removes only images that no container uses and that can be pulled again. An image that has only a tag stays, because
it may have been built on this host and exist nowhere else. So do the images that the node keeps for the swarm.
The exception is an image that a deployment built and that the swarm no longer needs.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from swarm.errors import SwarmError

from agent.images.interface import Pruned

PERIOD = 60.0  # seconds between two checks of the disk

log = logging.getLogger(__name__)


class EvictingStore(Protocol):
    directory: Path

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned: ...


async def evict_when_full(images: EvictingStore, high: int, low: int) -> None:
    """Checks the disk with the images until cancelled.

    If `high` percent are in use, removes images until at most `low` percent are."""
    while high < 100:
        await evict_once(images, lambda: used_percent(images.directory), high, low)
        await asyncio.sleep(PERIOD)


async def evict_once(images: EvictingStore, used: Callable[[], float], high: int, low: int) -> None:
    before = used()
    if before < high:
        return
    try:
        pruned = await images.evict(lambda: used() <= low)
    except SwarmError as error:
        log.warning("the disk is %.0f %% full, and images cannot be removed now: %s", before, error)
        return
    if pruned.images or pruned.cache:
        log.warning(
            "the disk was %.0f %% full: removed %d unused images and %d build cache records; now it is %.0f %% full",
            before, len(pruned.images), len(pruned.cache), used(),
        )  # fmt: skip


def used_percent(directory: Path) -> float:
    """Returns the percentage of the disk in use, as `df` does. Space reserved for root does not count.

    Returns 0 if the directory does not exist yet."""
    if not directory.exists():
        return 0.0
    usage = shutil.disk_usage(directory)
    return 100 * usage.used / max(1, usage.used + usage.free)
