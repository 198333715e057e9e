"""What the engine works with."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarm.clock import Clock

from agent.containers.events import Feed
from agent.host.layout import Directories
from agent.images.interface import ImageStore
from agent.network.bridge.networks import LocalNetworks
from agent.runtime.interface import Runtime
from agent.standalone.records import Records
from agent.volumes.store import VolumeStore


@dataclass(frozen=True)
class Parts:
    runtime: Runtime  # of containers that people run by hand; tasks have their own
    images: ImageStore
    networks: LocalNetworks
    volumes: VolumeStore
    records: Records
    directories: Directories
    feed: Feed
    clock: Clock
    rng: random.Random
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
