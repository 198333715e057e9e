"""What an agent finds on its host: a container runtime, images, the data plane and the proxy. They outlive the agent.

A container runs a coroutine of the application. It gets the real files of its volumes and secrets. The data plane and the
proxy only keep what the agent has told them, and the application finds its peers there.
"""

import asyncio
import hashlib
import signal
from collections import deque
from pathlib import Path

from swarm.basics.errors import NotFound
from swarm.v1.traffic_pb2 import Traffic
from swarm.v1.types_pb2 import Listener, Platform

from agent.images.interface import Image, ImageConfig, ResolvedImage
from agent.proxy.proxy import Proxy
from agent.runtime.interface import ContainerPhase, ContainerState
from tests.support.agents.fakes import FakeDataPlane, FakeImages

STEP = (0.01, 0.3)  # seconds in which the runtime creates, starts or stops a container
KEPT_TRAFFIC = 600.0  # seconds


class Container:
    def __init__(self, host, settings, program, pid):
        self.host, self.settings, self.program, self.pid, self.id = host, settings, program, pid, settings.id
        self.service = settings.labels["swarm.service"]
        self.stack = self.service.rpartition("_")[0]
        self.environment = dict(each.split("=", 1) for each in settings.environment)
        self.phase, self.exit_code, self.last_line = ContainerPhase.CREATED, None, ""
        self.is_paused = self.is_before_boot = self.has_sent_data = False
        self.ports, self.respond = [], lambda: 0  # its program sets both
        self.exited, self.process = asyncio.Event(), None

    @property
    def is_running(self):
        return self.phase is ContainerPhase.RUNNING

    def path(self, target):
        """Where the host has the volume or secret that is mounted there. None if there is none."""
        return next((Path(each.source) for each in self.settings.mounts if each.target == target), None)

    def listeners(self):
        return [Listener(address="0.0.0.0", port=port) for port in self.ports] if self.is_running else None

    def status_of_page(self):
        """0 if it does not respond."""
        return self.respond() if self.is_running else 0

    def exit(self, code):
        if self.phase is not ContainerPhase.EXITED:
            self.phase, self.exit_code = ContainerPhase.EXITED, code
            self.exited.set()
            if self.process is not None:
                self.process.cancel()

    def state(self):
        return ContainerState(
            self.id, self.phase, self.pid, self.exit_code, before_boot=self.is_before_boot, paused=self.is_paused
        )


class Runtime:
    def __init__(self, host):
        self._host, self._world = host, host.world
        self.held = {}  # by id

    def cut_power(self):
        for container in self.held.values():
            container.is_before_boot |= container.phase is not ContainerPhase.EXITED
            container.exit(128 + signal.SIGKILL)

    async def create(self, settings):
        await self._step()
        assert settings.id not in self.held, f"container {settings.id} is created twice"
        program = self._host.images.programs[settings.id]
        self.held[settings.id] = Container(self._host, settings, program, next(self._world.pids))
        return ()

    async def start(self, container_id):
        await self._step()
        container = self._get(container_id)
        if container.phase is ContainerPhase.CREATED:
            container.phase = ContainerPhase.RUNNING
            self._world.on_start(container)
            container.process = self._world.loop.start_anew(f"{self._host.name}/containers", self._run(container))
        return container.state()

    async def _run(self, container):
        container.last_line = await container.program.main(container)
        container.exit(1 if container.last_line else 0)
        self._world.on_exit(container)

    async def signal(self, container_id, number):
        container = self._get(container_id)
        await self._step()
        container.exit(128 + number)

    async def wait(self, container_id):
        container = self._get(container_id)
        await container.exited.wait()
        return container.state()

    async def state(self, container_id):
        return self.held[container_id].state() if container_id in self.held else None

    async def delete(self, container_id):
        if container := self.held.pop(container_id, None):
            container.exit(128 + signal.SIGKILL)

    def rank_as_database(self, container_id, *, reserved_nano_cpus, own_score):
        pass  # simulated hosts are never full

    async def memory_kills(self, container_id):
        return 0

    async def pause(self, container_id):
        self._get(container_id).is_paused = True

    async def resume(self, container_id):
        self._get(container_id).is_paused = False

    async def containers(self):
        return [each.state() for each in self.held.values()]

    def _get(self, container_id):
        if container_id not in self.held:
            raise NotFound(f"there is no container {container_id}")
        return self.held[container_id]

    async def _step(self):
        await asyncio.sleep(self._world.rng.uniform(*STEP))


class Registry:
    """An image is a program: an object with `main(container)`, which returns an error, or "" after a success."""

    def __init__(self):
        self.tags, self.programs = {}, {}  # digests by name, and programs by digest

    def publish(self, name, program):
        digest = self.tags[name] = "sha256:" + hashlib.sha256(repr(program).encode()).hexdigest()
        self.programs[digest] = program

    def program_of(self, name):
        return self.programs[self.tags[name]]

    def digest_of(self, reference):
        name, _, digest = reference.partition("@")
        if not (digest or name in self.tags):
            raise NotFound(f"the registry has no image {name}")
        return digest or self.tags[name]


class Images(FakeImages):
    def __init__(self, registry):
        super().__init__()
        self._registry, self.programs = registry, {}  # by the id of the container

    async def resolve(self, reference, auth="", *, with_config=False):
        platforms = [Platform(architecture="amd64", os="linux")]
        return ResolvedImage(reference, self._registry.digest_of(reference), platforms, {})

    async def ensure(self, reference, digest="", *arguments, **options):
        digest = digest or self._registry.digest_of(reference)
        return Image(digest, digest, reference, ImageConfig(command=("serve",)))

    async def inspect(self, reference):
        raise NotFound(f"this node keeps no image {reference}")

    async def mount(self, container_id, image, **options):
        self.programs[container_id] = self._registry.programs[image.digest]
        return await super().mount(container_id, image, **options)

    async def discard(self, container_id):
        self.programs.pop(container_id, None)
        await super().discard(container_id)


class DataPlane(FakeDataPlane):
    def __init__(self):
        super().__init__()
        self.endpoints = []  # of all networks on this host
        self.addresses = {}  # by the id of the task

    async def apply(self, view):
        self.endpoints = [each for overlay in view.overlays for each in overlay.endpoints]

    async def attach(self, task_id, attachments, **options):
        self.addresses[task_id] = [each.address.partition("/")[0] for each in attachments]
        return await super().attach(task_id, attachments, **options)

    async def detach(self, task_id):
        self.addresses.pop(task_id, None)
        await super().detach(task_id)


class CountingProxy(Proxy):
    """Keeps its routes without HAProxy. It is also the `Meter` of its responses."""

    def __init__(self, directory, clock):
        super().__init__(directory)
        self.routes, self._clock, self._responses = None, clock, deque()

    async def apply(self, snapshot):
        self.routes = snapshot

    def endpoints_of(self, domain):
        services = self.routes.services if self.routes else ()
        ids = {each.id for each in services if any(route.domain == domain for route in each.routes)}
        return [each for each in self.routes.endpoints if each.serving and each.service_id in ids] if ids else []

    def count(self, endpoint, status, requests):
        now = self._clock.monotonic()
        self._responses.append((now, endpoint, status // 100, requests))
        while self._responses[0][0] < now - KEPT_TRAFFIC:
            self._responses.popleft()

    async def traffic(self, seconds, service_ids=()):
        found, since = Traffic(seconds=seconds), self._clock.monotonic() - seconds
        for at, endpoint, digit, requests in reversed(self._responses):
            if at < since:
                break
            if not service_ids or endpoint.service_id in service_ids:
                service = found.services[endpoint.service_id]
                service.tasks[endpoint.task_id].classes[digit] += requests
                service.revisions[endpoint.revision_id].classes[digit] += requests
        return found
