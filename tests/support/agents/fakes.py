"""A host of memory: a runtime, an image store and a data plane that keep their state in dictionaries.

What they hold survives the agent objects of a test, as the real ones' state survives the agent process.
"""

import asyncio
import os
import random
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import AsyncMock

from swarm.basics.errors import NotFound, SwarmError
from swarm.basics.packing import packed
from swarm.concurrency.supervision import Supervisor
from swarm.specs.networking.ports import PortKey
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildOptions, BuildOutput, BuildResult, StepProgress

from agent.containers.backends import Backends
from agent.containers.engine import Engine
from agent.containers.events import EventFeed
from agent.host.layout import ContainerOwner, Directories
from agent.images.build.client import BuildClient
from agent.images.interface import (
    Image,
    ImageConfig,
    ImageDetails,
    MayPrune,
    Pruned,
    PushResult,
    Removed,
    ResolvedImage,
    StoredImage,
)
from agent.images.registry.credentials import Logins, OwnLogins, no_logins
from agent.images.signatures.verifier import Verifier
from agent.images.storage.partial import PartialImages
from agent.logs.archive import LogArchive
from agent.logs.retention import Retention
from agent.network.attachments import SwarmAttachments
from agent.network.interface import ContainerNetwork
from agent.network.view import NetworkView
from agent.runtime.interface import (
    ContainerEnded,
    ContainerPhase,
    ContainerProcess,
    ContainerSettings,
    ContainerState,
    ContainerStats,
    ExecResult,
    ExecSettings,
    Program,
)
from agent.runtime.order import Rank
from agent.session.mirror import Mirror
from agent.session.objects import NamedObjects
from agent.session.watermark import Watermark
from agent.tasks.host import TaskCounters, TaskHost
from agent.tasks.records import TaskRecords
from agent.tasks.supervisor import TaskSupervisor
from agent.volumes.store import VolumeStore
from tests.support.clock import ManualClock
from tests.support.waiting import TIMEOUT

ONE_PERCENT_FREE = os.statvfs_result((4096, 4096, 1_000_000, 10_000, 10_000, 0, 0, 0, 0, 255))
IMAGE = Image("sha256:id", "sha256:digest", "docker.io/library/web:latest", ImageConfig(command=("serve",)))


@dataclass
class FakeContainer:
    settings: ContainerSettings
    phase: ContainerPhase = ContainerPhase.CREATED
    exit_code: int | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    signals: list[int] = field(default_factory=list)
    before_boot: bool = False


class FakeRuntime:
    """`obeys`: containers end on the stop signal; else only on SIGKILL."""

    def __init__(self) -> None:
        self.held: dict[str, FakeContainer] = {}
        self.obeys = True
        self.create_error: SwarmError | None = None
        self.start_error: SwarmError | None = None
        self.delete_errors: list[SwarmError] = []
        self.probe_results: list[int] = []
        self.kills = 0  # for memory, in each container
        self.log: list[str] = []

    async def create(self, settings: ContainerSettings) -> tuple[str, ...]:
        await asyncio.sleep(0)
        if self.create_error is not None:
            raise self.create_error
        assert settings.id not in self.held, "created twice"
        self.held[settings.id] = FakeContainer(settings)
        self.log.append(f"create {settings.id}")
        return ()

    async def start(self, container_id: str) -> ContainerState:
        await asyncio.sleep(0)
        if self.start_error is not None:
            raise self.start_error
        container = self.held[container_id]
        if container.phase is ContainerPhase.EXITED:
            raise ContainerEnded(f"container {container_id} has ended already")
        container.phase = ContainerPhase.RUNNING
        self.log.append(f"start {container_id}")
        return self._state(container_id)

    async def signal(self, container_id: str, signal_number: int) -> None:
        container = self.held.get(container_id)
        if container is None:
            raise NotFound(container_id)
        container.signals.append(signal_number)
        self.log.append(f"signal {container_id} {signal_number}")
        if (self.obeys or signal_number == 9) and container.phase is not ContainerPhase.EXITED:
            self.end(container_id, 128 + signal_number)

    def end(self, container_id: str, exit_code: int) -> None:
        container = self.held[container_id]
        container.phase, container.exit_code = ContainerPhase.EXITED, exit_code
        container.ended.set()

    async def wait(self, container_id: str) -> ContainerState:
        if container_id not in self.held:
            raise NotFound(f"there is no container {container_id}")
        await self.held[container_id].ended.wait()
        return self._state(container_id)

    def _state(self, container_id: str) -> ContainerState:
        container = self.held[container_id]
        return ContainerState(
            container_id, container.phase, 4711, container.exit_code, before_boot=container.before_boot
        )

    async def state(self, container_id: str) -> ContainerState | None:
        return self._state(container_id) if container_id in self.held else None

    async def delete(self, container_id: str) -> None:
        await asyncio.sleep(0)
        if self.delete_errors:
            raise self.delete_errors.pop()
        self.held.pop(container_id, None)
        self.log.append(f"delete {container_id}")

    async def exec(self, container_id: str, arguments: tuple[str, ...], *, timeout: float) -> ExecResult:
        return ExecResult(self.probe_results.pop(0) if self.probe_results else 0, b"probed")

    def program(self, container_id: str, settings: ExecSettings) -> Program:
        variables = ("env", *settings.environment) if settings.environment else ()
        return Program((*variables, *settings.arguments))

    def attachment(self, container_id: str) -> Program:
        return Program(("cat",))

    def may_trace(self, container_id: str) -> bool:
        return False

    def bind_mounts(self, container_id: str) -> dict[str, Path]:
        return {}

    def move_out_of_agent(self, pid: int) -> None:
        pass

    async def stats(self, container_id: str) -> ContainerStats:
        return ContainerStats(0.0, 0, 0)

    consumption = stats

    def rank_as_database(self, container_id: str, *, reserved_nano_cpus: int, own_score: int) -> None:
        if held := self.held.get(container_id):
            held.settings = replace(held.settings, rank=Rank.DATABASE)

    async def memory_kills(self, container_id: str) -> int:
        return self.kills

    async def running_processes(self, container_id: str) -> list[ContainerProcess]:
        return []

    async def clear(self) -> None:
        self.log.append("clear")

    async def containers(self) -> list[ContainerState]:
        return [self._state(container_id) for container_id in self.held]


class FakeImages:
    def __init__(self) -> None:
        self.builder = self
        self.directory = Path("/nonexistent/images")  # so its disk is never full
        self.partial = PartialImages(self.directory)
        self.image = IMAGE
        self.error: SwarmError | None = None
        self.troubles: list[str] = []  # what `ensure` reports
        self.pulling: asyncio.Event | None = None  # what `ensure` waits for
        self.rootfs: set[str] = set()
        self.logins = Logins()
        self.verifier = Verifier(Path("/nonexistent"), AsyncMock(), str)  # it has no rules
        self.held = 0
        self.named: dict[str, float] = {}
        self.stored: set[str] = set()  # ids, for `keep`
        self.kept: tuple[set[str], set[str]] = set(), set()  # used, published
        self.progress = ""
        self.calls: list[str] = []

    async def ensure(
        self,
        reference: str,
        digest: str = "",
        logins: OwnLogins = no_logins,
        on_stall: Callable[[str], None] = lambda _: None,
        *,
        own: bool = False,
        team: str = "",
        on_progress: Callable[[str], None] = lambda _: None,
    ) -> Image:
        self.calls.append(f"ensure {reference} {digest}".strip())
        for trouble in self.troubles:
            on_stall(trouble)
        if self.progress:
            on_progress(self.progress)
        if self.pulling is not None:
            await self.pulling.wait()
        if self.error is not None:
            raise self.error
        return self.image

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[None]:
        self.held += 1
        try:
            yield
        finally:
            self.held -= 1

    async def mount(
        self, container_id: str, image: Image, *, owner: ContainerOwner = ContainerOwner.TASK, brief: bool = False
    ) -> Path:
        assert self.held, "an image that nobody holds may be pruned before a container stands on it"
        self.rootfs.add(container_id)
        return Path("/nonexistent") / container_id

    async def discard(self, container_id: str) -> None:
        self.rootfs.discard(container_id)

    async def mounted(self) -> set[str]:
        return set(self.rootfs)

    async def image_of(self, container_id: str) -> ImageDetails:
        if container_id not in self.rootfs:
            raise NotFound(f"container {container_id} has no files on this node")
        return await self.inspect("web")

    async def resolve(self, reference: str, auth: str = "", *, with_config: bool = False) -> ResolvedImage:
        return ResolvedImage(reference, self.image.digest, [types.Platform(architecture="amd64", os="linux")])

    async def build(
        self, options: BuildOptions, client: BuildClient, network: Path | None = None
    ) -> AsyncGenerator[BuildOutput]:
        async with client.context("", ["."]) as (context, _):
            self.calls.append(f"build {sorted(path.name for path in context.iterdir())} {list(options.tags)}")
        yield BuildOutput(step=StepProgress(number=1, title="[1/1] RUN make", state=StepProgress.STATE_DONE))
        yield BuildOutput(result=BuildResult(image_id=self.image.id))

    async def pull(self, reference: str, auth: str = "", *, verify: bool = False) -> AsyncIterator[str]:
        yield f"pulling {reference}"

    async def push(self, reference: str, auth: str = "") -> AsyncIterator[str]:
        self.calls.append(f"push {reference}" + (f" as {auth}" if auth else ""))
        yield f"pushing {reference}"
        yield PushResult("sha256:in-the-registry")

    async def images(self, *, nameless: bool = False) -> list[StoredImage]:
        return []

    async def note_name(self, reference: str, at: float) -> None:
        self.named[reference] = at

    def named_at(self, reference: str, image_id: str) -> float:
        return self.named.get(reference, 0.0)

    def is_private(self, reference: str) -> bool:
        return False

    def stamp(self) -> object:
        return frozenset(self.stored)

    async def keep(
        self,
        *,
        used: Collection[str],
        published: Collection[str],
        expendable: Collection[str] = (),
        awaited: Collection[tuple[str, float]] = (),
    ) -> set[str]:
        self.kept = set(used), set(published)
        return self.stored.intersection(published)

    async def remove(self, reference: str, *, force: bool) -> Removed:
        return Removed(self.image.id, (reference,), is_deleted=False)

    async def manifest_size(self, reference: str, digest: str, auth: str = "") -> int:
        return 528

    async def disk_usage(self) -> list[system.DiskUsage]:
        item = system.DiskItem(name="web", size_bytes=2_000_000, tasks=sorted(self.rootfs))
        active = int(bool(self.rootfs))
        return [
            system.DiskUsage(type="Images", total=1, active=active, size_bytes=2_000_000, items=[item]),
            system.DiskUsage(type="Build Cache", total=3, size_bytes=1_000_000, reclaimable_bytes=1_000_000),
        ]

    async def prune(self, *, every: bool, allowed: MayPrune = lambda _made_at, _labels: True) -> Pruned:
        if not allowed(1.0, {"tier": "web"}):
            return Pruned((), 0)
        self.calls.append(f"prune every={every}")
        return Pruned((StoredImage(self.image.id, ("web",), self.image.digest, 5, 1.0),), 7)

    async def import_archive(self, archive: Path, reference: str, changes: list[str], comment: str = "") -> str:
        self.calls.append(f"import {reference} {archive.read_bytes()!r} {changes}")
        return self.image.id

    async def require(self, reference: str) -> Image:
        return await self.ensure(reference)

    async def inspect(self, reference: str) -> ImageDetails:
        stored = StoredImage(self.image.id, (reference,), self.image.digest, 5, 1.0)
        return ImageDetails(stored, "amd64", "linux", ("sha256:l",), {"Cmd": ["sh"]}, built_here=reference == "built")

    async def tag(self, source: str, target: str) -> tuple[str, str]:
        self.calls.append(f"tag {source} {target}")
        return self.image.id, f"docker.io/library/{target}:latest"

    async def load(self, archive: Path) -> list[str]:
        return [f"loaded:{archive.stat().st_size}"]

    async def repair_networks(self) -> list[str]:
        return []

    async def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        for _ in range(3):
            yield b"x" * 1_000_000


class FakeDataPlane:
    def __init__(self) -> None:
        self.attaching: asyncio.Event | None = None  # what an attachment waits for
        self.namespaces: set[str] = set()
        self.views: list[NetworkView] = []
        self.errors: list[SwarmError] = []
        self.open_connections: list[int] = []
        self.remotes: list[str] = []
        self.extra_hosts: tuple[str, ...] = ()
        self.differences: list[str] = []  # between the kernel and the view
        self.programs: dict[PortKey, str] = {}  # by the ports of the host that they use
        self.removed = False
        self.attachments = SwarmAttachments(dict)

    async def start(self) -> None:
        pass

    async def apply(self, view: NetworkView) -> None:
        await asyncio.sleep(0)
        if self.errors:
            raise self.errors.pop()
        self.views.append(view)

    async def reserve(self, task_id: str) -> Path:
        await asyncio.sleep(0)
        self.namespaces.add(task_id)
        return Path("/nonexistent/netns") / task_id

    async def attach(
        self,
        task_id: str,
        attachments: tuple[types.NetworkAttachment, ...],
        extra_hosts: tuple[str, ...] = (),
        **_: object,
    ) -> ContainerNetwork:
        self.extra_hosts = extra_hosts
        await (self.attaching.wait() if self.attaching is not None else asyncio.sleep(0))
        self.namespaces.add(task_id)
        return ContainerNetwork(
            Path("/nonexistent/netns") / task_id, "nameserver 127.0.0.53\n", "127.0.0.1 localhost\n", ()
        )

    async def detach(self, task_id: str) -> None:
        await asyncio.sleep(0)
        self.namespaces.discard(task_id)

    async def watch_ipv6(self) -> None:
        await asyncio.Event().wait()

    def ipv6_ports(self) -> tuple[()]:
        return ()

    async def port_conflicts(self, ports: Collection[PortKey] | None = None) -> dict[PortKey, str]:
        return {port: program for port, program in self.programs.items() if ports is None or port in ports}

    async def published_tcp_ports(self) -> dict[int, str]:
        return {}

    def overlays(self) -> tuple[()]:
        return ()

    async def port_users(self, ports: Collection[object]) -> dict[object, str]:
        return {}

    def after_clean_up(self, callback: Callable[[], None]) -> None:
        callback()

    def mesh_status(self) -> types.MeshStatus:
        return types.MeshStatus()

    async def watch_mesh(self, report: object) -> None:
        await asyncio.Event().wait()

    async def refused_destinations(self) -> set[tuple[str, str]]:
        return set()

    async def tracked_connections(self) -> dict[str, int]:
        return {}

    async def used_services(self) -> set[str]:
        await asyncio.sleep(0.5)
        return set()

    async def silenced_programs(self) -> dict[PortKey, str]:
        return {("tcp", 8080): "nginx (pid 7)"} if self.differences else {}

    async def verify(self, *, repair: bool, containers: bool = True) -> list[str]:
        found = list(self.differences)
        if repair:
            self.differences.clear()
        return found

    async def attached(self) -> set[str]:
        return set(self.namespaces)

    async def connections(self, task_id: str) -> int:
        return self.open_connections.pop(0) if self.open_connections else 0

    async def called(self, task_id: str) -> Counter[str]:
        return Counter(self.remotes)

    async def clear(self) -> None:
        self.removed = True

    async def stop(self) -> None:
        pass


class Sink:
    """Remembers every status that was reported."""

    def __init__(self) -> None:
        self.reported: list[tuple[str, types.TaskStatus]] = []
        self.gone: set[str] = set()
        self.changed = asyncio.Event()
        self.has_leader = True
        self.waited: list[float] = []  # for confirmations that did not come

    def status(self, task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        self.reported.append((task_id, status))
        self.changed.set()

    async def confirmed(self, task_id: str, timeout: float) -> bool:
        self.waited += [] if self.has_leader else [timeout]
        return self.has_leader

    def forgotten(self, task_id: str) -> None:
        self.gone.add(task_id)
        self.changed.set()

    def states(self, task_id: str) -> list[str]:
        return [
            types.TaskState.Name(status.state).removeprefix("TASK_STATE_")
            for each, status in self.reported
            if each == task_id
        ]

    def last(self, task_id: str) -> types.TaskStatus:
        return next(status for each, status in reversed(self.reported) if each == task_id)

    async def until(self, task_id: str, state: types.TaskState.ValueType) -> types.TaskStatus:
        async with asyncio.timeout(TIMEOUT):
            while not any(each == task_id and status.state == state for each, status in self.reported):
                self.changed.clear()
                await self.changed.wait()
        return self.last(task_id)

    async def until_gone(self, task_id: str) -> None:
        async with asyncio.timeout(TIMEOUT):
            while task_id not in self.gone:
                self.changed.clear()
                await self.changed.wait()


class AllNetworks:
    async def wait_for_networks(self, network_ids: frozenset[str], timeout: float) -> None:
        pass


class FakeLeases:
    def __init__(self) -> None:
        self.granted = asyncio.Event()

    async def wait_for_task(self, task_id: str) -> None:
        await self.granted.wait()

    admit_task = wait_for_task


class FakeHost:
    """The host outlives the agents that a test starts on it."""

    def __init__(self, state: Path) -> None:
        self.state = state
        self.runtime = FakeRuntime()
        self.images = FakeImages()
        self.data_plane = FakeDataPlane()
        self.clock = ManualClock()
        self.sink = Sink()
        self.counters = TaskCounters()
        self.objects = NamedObjects()
        self.watermark = Watermark()
        self.is_unfit = False
        self.leases = FakeLeases()
        self.slept: list[float] = []
        self.mount_timeout = 10.0
        self.listeners: Callable[[], list[types.Listener] | None] = lambda: None
        self.http_status: Callable[[str], int] = lambda _: 0  # by the address of a task
        self.printed = b"cannot bind"  # the last line of each log
        self.starts = 4  # at once
        self.volumes = VolumeStore(Directories(state, state / "run"))

    async def sleep(self, seconds: float) -> None:
        """Time passes at once."""
        self.slept.append(seconds)
        self.clock.advance(seconds)
        await asyncio.sleep(0)

    async def read_listeners(self, pid: int) -> list[types.Listener] | None:
        return self.listeners()

    async def ask_route(self, address: str, port: int, check: types.RouteCheck, timeout: float) -> int:
        return self.http_status(address)

    async def last_line(self, path: Path, hide: Callable[[bytes], bytes]) -> str:
        return hide(self.printed).decode()

    def engine(self, loops: Supervisor | None = None) -> Engine:
        """That of a new agent process on this host."""
        return Engine(
            Backends(
                runtime=self.runtime,  # type: ignore[arg-type]
                images=self.images,  # type: ignore[arg-type]
                volumes=self.volumes,
                networks={ContainerOwner.TASK: self.data_plane},
                directories=Directories(self.state, self.state / "run"),
                log_archive=LogArchive(self.state / "logs" / "tasks", Retention(), self.clock),
                events=EventFeed(self.clock),
                clock=self.clock,
                rng=random.Random(7),
                loops=loops or Supervisor("swarmd", self.clock, random.Random(7)),
                sleep=self.sleep,
                mount_timeout=self.mount_timeout,
            )
        )

    def supervisor(self, engine: Engine | None = None) -> TaskSupervisor:
        """A new agent process on this host."""
        return TaskSupervisor(
            TaskHost(
                engine=engine or self.engine(),
                data_plane=self.data_plane,
                networks=AllNetworks(),
                objects=self.objects,
                records=TaskRecords(self.state / "tasks"),
                sink=self.sink,
                watermark=self.watermark,
                starts=asyncio.Semaphore(self.starts),
                node=lambda: types.NodeDescription(
                    hostname="host", address="192.0.2.7", os="linux", architecture="amd64"
                ),
                is_unfit=lambda: self.is_unfit,
                last_line=self.last_line,
                listeners=self.read_listeners,
                ask_route=self.ask_route,
                leases=self.leases,
                counters=self.counters,
            ),
            random.Random(7),
        )


def make_task(
    task_id: str = "t1", desired: types.TaskState.ValueType = types.TASK_STATE_RUNNING, *, attached: bool = False
) -> types.Task:
    task = types.Task(
        id=task_id,
        service_id="s1",
        revision_id="r1",
        slot=1,
        node_id="n1",
        desired_state=desired,
        service_name="web",
        status=types.TaskStatus(state=types.TASK_STATE_ASSIGNED),
    )
    if attached:
        task.attachments.add(network_id="net", address="10.0.0.5/20", mac="02:42:0a:00:00:05")
    return task


def make_revision(container: types.ContainerSpec | None = None) -> types.ServiceRevision:
    spec = types.ServiceSpec(name="web", task=types.TaskSpec(container=container or types.ContainerSpec(image="web")))
    return types.ServiceRevision(id="r1", service_id="s1", number=1, spec=spec)


def assignments(
    index: int, *objects: object, epoch: int = 1, complete: bool = False, more: bool = False
) -> dispatcher.Assignments:
    message = dispatcher.Assignments(epoch=epoch, index=index, complete=complete, more=more)
    names: dict[type, str] = {
        types.Task: "task",
        types.ServiceRevision: "revision",
        types.Network: "network",
        dispatcher.Endpoint: "endpoint",
        dispatcher.ServiceEndpoint: "service",
        dispatcher.NodePeer: "peer",
    }
    for each in objects:
        if isinstance(each, dispatcher.AssignedKey):
            message.removals.append(each)
        elif type(each) in names:
            message.changes.append(dispatcher.AssignedObject(**{names[type(each)]: each}))
        else:
            message.changes.append(dispatcher.AssignedObject(other=packed(each)))
    return message


def mirror_of(*objects: object, index: int = 1) -> Mirror:
    mirror = Mirror()
    mirror.receive(assignments(index, *objects, complete=True))
    return mirror
