"""The parts that the daemon passes to each membership."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from swarm.basics.clock import Clock
from swarm.concurrency.supervision import Supervisor
from swarm.concurrency.timers import sleep_about
from swarm.host.python import python
from swarm.host.summary import SummaryFile

from agent.containers.engine import Engine
from agent.images.interface import ImageStore
from agent.images.peers.peers import Peers
from agent.network.firewall.keeper import Firewall
from agent.network.host.addresses import HostAddresses
from agent.network.interface import DataPlane
from agent.node.memory.keeper import MemoryKeeper
from agent.node.options import Options
from agent.node.paths import PathProbes
from agent.node.routing import Routing
from agent.node.versions import Versions
from agent.proxy.proxy import Proxy
from agent.session.client import SessionClient
from agent.session.reads import Handlers
from agent.tasks.host import TaskCounters
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore


@dataclass(frozen=True)
class LeaveTimeouts:
    """Seconds that a node waits when it leaves the swarm."""

    stop_request: float = 1.0  # until the managers ask it to stop its tasks
    all_stopped: float = 120.0  # until all tasks have stopped


@dataclass(frozen=True)
class NodeParts:
    """The parts of a node that do I/O, and their dependencies."""

    options: Options
    engine: Engine
    images: ImageStore
    data_plane: DataPlane
    volumes: VolumeStore
    freezer: Freezer
    firewall: Firewall
    proxy: Proxy
    clock: Clock
    rng: random.Random
    use_registry: Callable[[str], None]  # passes the cluster's default registry to the image store
    supervisor: Supervisor
    peers: Peers | None = None  # without it, the node exchanges no images with others
    probes: PathProbes | None = None  # without it, the node does not check the paths to others
    addresses: HostAddresses | None = None  # without it, the node keeps its address
    memory: MemoryKeeper | None = None  # without it, the host keeps no reserve and no order
    follow_routes: Callable[[str], Awaitable[Routing]] = lambda _: asyncio.sleep(0, Routing())
    counters: TaskCounters = field(default_factory=TaskCounters)
    versions: Versions = field(default_factory=Versions)
    until_serving: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)  # waits until the services may answer
    read_handlers: Callable[[], Handlers] = dict  # of the calls that the session carries
    manager_program: Sequence[str] = python("-m", "orchestrator.manager", "run")
    leave_timeouts: LeaveTimeouts = LeaveTimeouts()
    new_session: type[SessionClient] = SessionClient
    sleep: Callable[[float], Awaitable[None]] = sleep_about  # waits between two attempts or checks

    @cached_property
    def summary(self) -> SummaryFile:
        return SummaryFile(self.options.run)

    def new_rng(self) -> random.Random:
        return random.Random(self.rng.getrandbits(64))
