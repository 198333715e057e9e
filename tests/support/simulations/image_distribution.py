"""Many hosts need one image. The leader's tracker and each node's decisions are real; time and transfers are simulated."""

import asyncio
import contextlib
import random
from collections import Counter

from swarm.basics.errors import NotFound, SwarmError, Unavailable
from swarm.v1.image_peers_pb2 import LocateImageRequest

from agent.images.peers.acquisition import Acquisition, RegistryOnly, TooSlow, until_delivered
from orchestrator.api.images.tracker import TrackerService
from tests.support.image_world import World
from tests.support.virtual_time import VirtualLoop

DIGEST = f"sha256:{'1' * 64}"
PULL = 20.0  # seconds for a download from the registry
TRANSFER = 5.0  # seconds for one from a peer
UNPACKING = 1.0
ELECTION = 2.0


class Swarm:
    """`pulls` and `peers` say how some hosts misbehave when they pull and when they send."""

    def __init__(self, hosts: int, seed: int = 0, architectures: tuple[str, ...] = ("amd64",)) -> None:
        self.loop = VirtualLoop()
        self.random = random.Random(seed)
        self.world = World()
        self.names = [f"n{number}" for number in range(hosts)]
        self.architecture = {name: architectures[n % len(architectures)] for n, name in enumerate(self.names)}
        for name in self.names:
            self.world.add_node(name, architecture=self.architecture[name])
        self.registry = "up"  # or down, silent, refusing
        self.faults: list[str] = []  # of the next pulls: fails, hangs, dies
        self.peers: dict[str, str] = {}  # lies, slow, resets
        self.stored: set[str] = set()
        self.dead: set[str] = set()
        self.errors: dict[str, SwarmError] = {}
        self.took: dict[str, float] = {}
        self.downloads = 0  # that began at the registry
        self.most_uploads = 0
        self.uploads = Counter[str]()
        self.calls = 0
        self.leader: TrackerService | None = self.new_leader()
        self._jobs: dict[str, asyncio.Task[None]] = {}

    def new_leader(self) -> TrackerService:
        async def has_image(node, digest):
            await asyncio.sleep(0.01)
            return node.id in self.stored

        return TrackerService(lambda: self.world.snapshot, has_image, clock=self.loop)

    async def change_leader(self, at: float) -> None:
        await asyncio.sleep(at)
        self.leader = None
        await asyncio.sleep(ELECTION)
        self.leader = self.new_leader()
        await self.leader.run()

    def run(self, names: list[str], *beside, own: bool = False, spread: float = 1.0) -> None:
        """The hosts get a task within `spread` seconds. Returns when each has the image or an error."""

        async def need(name: str) -> None:
            await asyncio.sleep(self.random.uniform(0, spread))
            began = self.loop.time()

            async def attempt() -> None:
                await Acquisition(_Host(self, name), DIGEST, "image web", lambda _: None, self.loop.time, own=own).run()

            try:
                await until_delivered(attempt, lambda _: None)
            except SwarmError as error:
                self.errors[name] = error
            self.took[name] = self.loop.time() - began

        async def everything() -> None:
            self._jobs = {name: asyncio.create_task(need(name)) for name in names}
            others = [asyncio.create_task(each) for each in beside]
            await asyncio.wait(self._jobs.values())
            for task in [*others, *self._jobs.values()]:
                if task.done() and not task.cancelled():
                    task.result()
            rest = asyncio.all_tasks() - {asyncio.current_task()}
            for task in rest:
                task.cancel()
            await asyncio.gather(*rest, return_exceptions=True)

        for name in names:
            self.world.add_task(name, DIGEST)
        with contextlib.closing(self.loop):
            self.loop.run_until_complete(everything())

    def kill(self, name: str) -> None:
        self.dead.add(name)
        self._jobs[name].cancel()


class _Host:
    def __init__(self, swarm: Swarm, name: str) -> None:
        self._swarm, self._name = swarm, name

    async def locate(self, request, wait):
        swarm, sent = self._swarm, LocateImageRequest.FromString(request.SerializeToString())
        await asyncio.sleep(swarm.random.uniform(0.001, 0.02))
        swarm.calls += 1
        leader = swarm.leader
        if leader is None or self._name in swarm.dead:
            raise Unavailable("there is no leader")
        advice = await leader.locate(self._name, sent)
        if leader is not swarm.leader:
            raise Unavailable("the leader was lost")
        return advice

    def report(self, request):
        async def send():
            with contextlib.suppress(SwarmError):
                await self.locate(request, 0)

        self._reporting = asyncio.create_task(send())

    async def adopt(self, own):
        return False

    async def pull(self, on_stall):
        swarm = self._swarm
        if swarm.registry == "silent":
            await asyncio.sleep(3)
            on_stall("the registry has not answered yet")
            await asyncio.sleep(1800)
        if swarm.registry != "up":
            await asyncio.sleep(0.3)
            raise Unavailable("the registry cannot be reached")
        swarm.downloads += 1
        fault = swarm.faults.pop() if swarm.faults else ""
        await asyncio.sleep(PULL * swarm.random.uniform(*((0.1, 0.9) if fault else (0.9, 1.1))))
        if fault == "dies":
            swarm.kill(self._name)
        if fault in ("hangs", "dies"):
            await asyncio.sleep(1800)
        if fault:
            raise Unavailable("connection reset")
        swarm.stored.add(self._name)

    async def fetch(self, peer, *, patient):
        swarm, holder = self._swarm, peer.node_id
        if swarm.registry == "refusing":
            raise RegistryOnly("refused")
        await asyncio.sleep(0.02)
        if swarm.peers.get(holder) == "resets":
            raise Unavailable("the connection to its agent broke")
        if holder not in swarm.stored or swarm.architecture[holder] != swarm.architecture[self._name]:
            raise NotFound("it does not have the image")
        swarm.uploads[holder] += 1
        swarm.most_uploads = max(swarm.most_uploads, swarm.uploads[holder])
        try:
            await asyncio.sleep(TRANSFER * swarm.random.uniform(0.9, 1.1))
        finally:
            swarm.uploads[holder] -= 1
        if swarm.peers.get(holder) == "lies":
            raise Unavailable("its layer does not match the digest")
        if swarm.peers.get(holder) == "slow" and not patient:
            raise TooSlow("it is too slow")

    async def unpack(self):
        await asyncio.sleep(UNPACKING)
        self._swarm.stored.add(self._name)
