"""Two agents' volumes, with real rounds and comparisons between them."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import deepcopy
from itertools import count
from pathlib import Path
from unittest.mock import Mock

from swarm.basics.clock import SystemClock
from swarm.basics.names import is_superseded_volume
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.host.layout import Directories
from agent.volumes.replication.comparison.receiver import ChecksumResponder
from agent.volumes.replication.primary import PrimaryVolumes
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.store import SwarmHooks, VolumeStore
from tests.support.managers.certificates import WORKER
from tests.support.volumes.copying import AUTHORITY
from tests.support.waiting import until

MAX_ROUNDS = 12


class Clock(SystemClock):
    ahead = 0.0

    def wall(self) -> float:
        return super().wall() + self.ahead


class Agent:
    def __init__(self, pair: Pair, node_id: str, directory: Path) -> None:
        self.pair, self.node_id, self.directory = pair, node_id, directory
        self.port = 0

    async def start(self) -> None:
        """As a new process, which knows only what is on the disk."""
        pair, material = self.pair, AUTHORITY.node(self.node_id, WORKER)
        self.store = store = VolumeStore(Directories(self.directory / "state", self.directory / "run"))
        mirror = Mock(every=lambda _: [deepcopy(pair.volume)], find=lambda *_: deepcopy(pair.volume))
        mirror.peers = {id_: dispatcher.NodePeer(node_id=id_, name=id_, address="127.0.0.1") for id_ in ("n1", "n2")}
        self.primaries = PrimaryVolumes(
            store,
            Mock(frozen=pair.frozen),
            pair.clock,
            self.node_id,
            mirror=lambda: mirror,
            connect=lambda peer, patient=False: open_channel(
                f"127.0.0.1:{pair.agents[peer.node_id].port}", material, peer.node_id, patient=patient
            ),
            report=Mock(),
            is_leased=lambda _: False,
        )
        store.swarm = SwarmHooks(self.node_id, declared={"data": pair.volume}.get, changed=self.primaries.changed)
        self.compared = ChecksumResponder(store, pair.clock)
        self.service = NodeCopiesService(
            store.copies, self.node_id, lambda: [pair.volume], self.primaries.changed, compared=self.compared
        )
        self._server = RpcServer()
        add_NodeCopiesServicer_to_server(self.service, self._server.server)
        self.port = self._server.listen_tls("127.0.0.1:0", lambda: material)
        await self._server.start()
        self.running = asyncio.create_task(self.primaries.run())

    async def stop(self) -> None:
        (outcome,) = await cancel_and_wait(self.running)
        await self._server.stop()
        assert isinstance(outcome, asyncio.CancelledError), outcome

    async def restart(self) -> None:
        await self.stop()
        await self.start()

    def held(self) -> types.HeldVolume:
        return next(iter(self.primaries.volume_reports()), types.HeldVolume())

    def set_aside(self) -> list[Path]:
        return sorted(each for each in self.store.path("data").parent.iterdir() if is_superseded_volume(each.name))


class Pair:
    """The volume `data` of node n1, and its copy on n2. It gets a round only when a test or a move asks for one."""

    def __init__(self, first: Path, second: Path) -> None:
        self.clock = Clock()
        self.volume = types.Volume(
            id="v1",
            spec={"name": "data", "copies": {"count": 1, "every": {"seconds": 3600}}},
            home={"node_id": "n1", "generation": 1, "keeps_own": True},
            copies=[{"node_id": "n2"}],
        )
        self.agents = {"n1": Agent(self, "n1", first), "n2": Agent(self, "n2", second)}
        self.n1, self.n2 = self.agents.values()
        self.source = Directories(first / "state", first / "run").volumes / "data"
        self.source.mkdir(parents=True)
        self.writes: Callable[[], object] = lambda: None  # a container's, just before and after each freeze

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Pair]:
        await self.n2.start()
        await self.n1.start()
        try:
            await until(lambda: self.n2.store.copies.metadata("data"))
            yield self
        finally:
            await self.n1.stop()
            await self.n2.stop()

    @asynccontextmanager
    async def frozen(self, users) -> AsyncIterator[None]:
        self.writes()
        yield
        self.writes()

    @property
    def copy(self) -> Path:
        return self.n2.store.copies.complete_directory("data")

    @property
    def result(self) -> types.CopyComparison:
        return self.n2.held().comparison

    def write(self, name: str, content: bytes) -> None:
        (self.source / name).parent.mkdir(parents=True, exist_ok=True)
        (self.source / name).write_bytes(content)

    async def round(self) -> None:
        assert not (self.n1.running.done() or self.n2.running.done())
        await until(self.n1.primaries.volumes_in_use_here)
        self.n1.primaries.changed()
        await asyncio.sleep(0)
        await self.n1.primaries.catch_up("data")

    async def compared(self) -> types.CopyComparison:
        """Runs rounds until a comparison that begins now has ended."""
        self.clock.ahead += 7 * 86400
        return await self.finished_since(self.clock.wall())

    async def finished_since(self, began: float = 0.0) -> types.CopyComparison:
        for _ in range(MAX_ROUNDS):
            result = self.result
            if result.finished_at.ToNanoseconds() >= result.began_at.ToNanoseconds() > began * 1e9:
                return result
            await self.round()
        raise AssertionError(f"no comparison has ended: {self.result}")

    def changed(self) -> None:
        for agent in self.agents.values():
            agent.primaries.changed()

    async def move(self, node_id: str, *, compares: bool = True) -> None:
        """What the managers do."""
        primary, old, new = self.volume.home, self.agents[self.volume.home.node_id], self.agents[node_id]
        primary.next_node_id = node_id
        self.changed()
        await until(lambda: old.held().compared_with == node_id or not compares, timeout=60)
        primary.leaving_since.GetCurrentTime()
        self.changed()
        await until(lambda: new.held().settled == primary.leaving_since, timeout=60)
        await until(lambda: old.held().settled == primary.leaving_since)
        primary.CopyFrom(types.VolumeHome(node_id=node_id, generation=primary.generation + 1))
        del self.volume.copies[:]
        self.changed()
        await until(new.primaries.volumes_in_use_here)


def rot(path: Path, offset: int = 0) -> None:
    """Flips a bit, and keeps the file's size and mtime."""
    status = path.stat()
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def write_counter(path: Path, offset: int) -> Callable[[], None]:
    numbers = count()

    def write() -> None:
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), b"%8d" % next(numbers), offset)

    return write


def files_of(tree: Path) -> dict[str, bytes]:
    return {str(each.relative_to(tree)): each.read_bytes() for each in tree.rglob("*") if each.is_file()}
