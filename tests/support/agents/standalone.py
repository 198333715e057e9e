"""Standalone containers on an in-memory host. `host.agent()` is a new process on the same host."""

import asyncio
import random
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import NotFound
from swarm.basics.names import ALL_CAPABILITIES
from swarm.concurrency.supervision import Supervisor
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.engine import Engine
from agent.containers.events import EventFeed
from agent.host.layout import ContainerOwner, Directories
from agent.images.interface import ImageDetails
from agent.logs.archive import LogArchive
from agent.logs.retention import Retention
from agent.network.bridge.networks import StandaloneAttachment
from agent.network.interface import ContainerNetwork
from agent.runtime.interface import AttachmentFiles, ContainerSettings, ContainerState
from agent.runtime.spec.document import HostFacts
from agent.runtime.spec.dry_run import dry_run
from agent.services.containers import NodeContainersService
from agent.standalone.containers import StandaloneContainers
from agent.standalone.records import Records
from agent.volumes.store import VolumeStore
from tests.support.agents.fakes import FakeDataPlane, FakeImages, FakeRuntime
from tests.support.clock import ManualClock

FACTS = HostFacts(
    cgroup_version_2=False,
    may_raise_limits=False,
    capabilities=frozenset(ALL_CAPABILITIES),
    hard_limits={"nofile": 20_000},
    counts_swap=True,
)


class Runtime(FakeRuntime):
    def __init__(self) -> None:
        super().__init__()
        self.paused: set[str] = set()

    def notices(self, settings: ContainerSettings) -> tuple[str, ...]:
        return dry_run(settings, FACTS).warnings

    async def signal(self, container_id: str, signal_number: int) -> None:
        assert container_id not in self.paused or signal_number == 9, "a frozen process handles no signal"
        await super().signal(container_id, signal_number)

    async def wait(self, container_id: str) -> ContainerState:
        state = await super().wait(container_id)
        return replace(state, exit_code=self.held[container_id].exit_code if container_id in self.held else 137)

    async def pause(self, container_id: str) -> None:
        self.paused.add(container_id)

    async def resume(self, container_id: str) -> None:
        self.paused.discard(container_id)

    async def update(self, settings: ContainerSettings) -> tuple[str, ...]:
        self.held[settings.id].settings = settings
        return ()

    def streams(self, container_id: str) -> AttachmentFiles:
        return AttachmentFiles(Path("/run") / container_id / "attach", Path("/run") / container_id / "ctl")


class Images(FakeImages):
    def __init__(self) -> None:
        super().__init__()
        self.config: dict[str, object] = {"Cmd": ["serve"]}

    async def inspect(self, reference: str) -> ImageDetails:
        if reference == "missing":
            raise NotFound("No such image: missing")
        return replace(await super().inspect(reference), config=self.config)

    async def mount(self, container_id: str, image: object = None, **_: object) -> Path:
        self.rootfs.add(container_id)
        return Path("/nonexistent") / container_id

    async def mounted(self) -> set[str]:
        return set()  # only those of tasks count

    async def unmount(self, container_id: str) -> None: ...

    async def discard(self, container_id: str) -> None:
        self.rootfs.discard(container_id)


class Networks:
    def __init__(self) -> None:
        self.attached: dict[str, list[str]] = {}

    async def start(self) -> None: ...

    def remember(self, container: containers.LocalContainer) -> None: ...

    def forget(self, container_id: str) -> None: ...

    async def reserve(self, container_id: str) -> Path:
        self.attached.setdefault(container_id, [])
        return Path("/run/netns") / container_id

    async def attach(
        self, container_id: str, *, endpoints: list[containers.LocalEndpointSpec], **_: object
    ) -> StandaloneAttachment:
        self.attached[container_id] = [endpoint.network for endpoint in endpoints]
        return StandaloneAttachment(ContainerNetwork(None, "", "", ()), tuple(map(_endpoint, endpoints)))

    async def detach(self, container_id: str) -> None:
        self.attached.pop(container_id, None)

    async def connect(self, container_id: str, wanted: containers.LocalEndpointSpec) -> containers.LocalEndpoint:
        self.attached[container_id].append(wanted.network)
        return _endpoint(wanted)

    async def disconnect(self, container_id: str, network: str) -> None:
        self.attached[container_id].remove(network)

    async def rename(self, container_id: str, name: str) -> None: ...

    def is_local(self, reference: str) -> bool:
        return reference != "overlay"

    def identify(self, reference: str) -> tuple[str, str]:
        return reference, reference

    def get(self, reference: str) -> containers.LocalNetwork:
        return containers.LocalNetwork(id=reference, spec=containers.LocalNetworkSpec(name=reference))


def _endpoint(wanted: containers.LocalEndpointSpec) -> containers.LocalEndpoint:
    return containers.LocalEndpoint(network_id=wanted.network, network=wanted.network, address="172.17.0.2")


class Host:
    def __init__(self, directory: Path) -> None:
        self.directories = Directories(directory, directory / "run")
        self.runtime, self.images, self.networks = Runtime(), Images(), Networks()
        self.clock = ManualClock()
        self.rng = random.Random(7)
        self.pauses: list[float] = []
        self.agents: list[StandaloneContainers] = []

    async def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.clock.advance(seconds)
        await asyncio.sleep(0)

    def backends(self) -> Backends:
        return Backends(
            runtime=self.runtime,  # type: ignore[arg-type]
            images=self.images,  # type: ignore[arg-type]
            volumes=VolumeStore(self.directories),
            networks={ContainerOwner.STANDALONE: self.networks, ContainerOwner.TASK: FakeDataPlane()},
            directories=self.directories,
            log_archive=LogArchive(self.directories.log_archive, Retention(), self.clock),
            events=EventFeed(self.clock),
            clock=self.clock,
            rng=self.rng,
            loops=Supervisor("swarmd", self.clock, random.Random(7)),
            sleep=self.sleep,
        )

    async def agent(self) -> StandaloneContainers:
        """`engine` and `service` then belong to this process."""
        self.engine = Engine(self.backends())
        agent = StandaloneContainers(self.engine, self.networks, Records(self.directories), self.rng)  # type: ignore[arg-type]
        self.service = NodeContainersService(self.engine, agent)
        self.agents.append(agent)
        await agent.start()
        return agent

    async def close(self) -> None:
        for agent in self.agents:
            await agent.close()


def records(agent: StandaloneContainers) -> dict[str, containers.LocalContainer]:
    return {controller.id: controller.record for controller in agent.controllers()}


def request(name: str = "", image: str = "web", **spec: object) -> containers.CreateContainerRequest:
    made = containers.CreateContainerRequest(name=name, spec=containers.LocalContainerSpec(**spec))  # type: ignore[arg-type]
    made.spec.task.container.image = image
    return made


def volume(target: str, source: str = "") -> types.Mount:
    return types.Mount(type=types.MOUNT_TYPE_VOLUME, target=target, source=source)


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    host = Host(tmp_path)
    yield host
    await host.close()
