"""The daemon: the parts that run whether or not this node is in a swarm.

The local socket opens at the start. `Membership` starts everything else, either at once if the node is already a
member, or when it becomes one.

Neither the socket nor the agent port responds before the engine has adopted the containers of an earlier process. Callers
wait in the kernel's queue meanwhile, so no service has to wait itself.
"""

import asyncio
import logging
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from swarm.audit.queue import LAST_SEND_TIMEOUT, AuditQueue
from swarm.basics.clock import Clock
from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.retry import keep_trying
from swarm.concurrency.supervision import Loop, Supervisor
from swarm.concurrency.timers import sleep_about
from swarm.host import footprint
from swarm.host.labs import in_lab
from swarm.monitoring.service import MetricsService
from swarm.rpc import reads
from swarm.rpc.servers import RpcServer
from swarm.v1 import node_pb2_grpc
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.containers_pb2_grpc import add_NodeContainersServicer_to_server
from swarm.v1.dispatcher_pb2 import VolumeUsers
from swarm.v1.inside_pb2_grpc import add_NodeInsideServicer_to_server
from swarm.v1.monitoring_pb2_grpc import add_MetricsServicer_to_server, add_NodeUsageServicer_to_server
from swarm.v1.system_pb2_grpc import add_NodeSystemServicer_to_server
from swarm.v1.traffic_pb2_grpc import add_NodeProxyServicer_to_server

from agent.containers.backends import Backends, NetworkBackend
from agent.containers.engine import Engine
from agent.containers.events import EventFeed
from agent.containers.lab_socket import LabSocket
from agent.exec.sessions import ExecSessions
from agent.host import systemd
from agent.host.disk import discard_tree
from agent.host.layout import ContainerOwner, Directories
from agent.images.build.interface import BuildingStore
from agent.images.peers.peers import Peers
from agent.logs.archive import LogArchive
from agent.metrics import AgentMetrics
from agent.network import drift
from agent.network.bridge.networks import StandaloneNetworks
from agent.network.firewall.keeper import Firewall
from agent.network.host.addresses import HostAddresses
from agent.network.host.notifications import HostChange
from agent.network.plane import LinuxDataPlane
from agent.node import children, shutdown, updates
from agent.node.cleanup import CleanedStore, Cleanup
from agent.node.cleanup_delay import CleanupDelay
from agent.node.docker_socket import DockerSocket
from agent.node.host_usage import host_usage
from agent.node.member import JoinedNode
from agent.node.membership import Membership
from agent.node.memory.keeper import MemoryKeeper
from agent.node.options import Options
from agent.node.parts import NodeParts
from agent.node.paths import PathProbes
from agent.node.routing import HostRoutes
from agent.node.usage_history import UsageRecorder
from agent.proxy.configuration import CHROOT
from agent.proxy.proxy import PROXY_DIRECTORY, Proxy
from agent.proxy.traffic.access_log import AccessLog
from agent.proxy.traffic.meter import Meter
from agent.runtime.cdi import CdiFiles
from agent.runtime.interface import Runtime
from agent.services.containers import NodeContainersService
from agent.services.image_peers import ImagePeersService
from agent.services.images import ImagesService
from agent.services.inside import InsideService
from agent.services.local_node import LocalNodeService
from agent.services.logs import NodeAgentService
from agent.services.system import SystemService
from agent.services.traffic import NodeProxyService
from agent.services.usage import NodeUsageService
from agent.services.volumes import NodeVolumesService
from agent.session.reads import Handlers
from agent.standalone.containers import StandaloneContainers
from agent.standalone.records import Records
from agent.tasks.worker import TaskWorker
from agent.volumes.inventory import SCRATCH
from agent.volumes.plugins.drivers import Drivers
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

SWEEP_INTERVAL = 5.0  # seconds between two runs of the orphan reaper
# Temporary files below the state directory. They are useless after the process that wrote them.
_TEMPORARY = ("uploads", "images-temporary", f"volumes/{SCRATCH}")
# The events after which a name means a user's own image, and those after which it means a registry's.
_NAMING, _WITH_REGISTRY = ("tag", "load", "import"), ("pull", "push")


class _Images(BuildingStore, CleanedStore, Protocol):
    pass


class Daemon:
    """Connects the parts of a node. `run` runs until `stop` is called or a signal arrives."""

    def __init__(
        self,
        options: Options,
        runtime: Runtime,
        images: _Images,
        data_plane: LinuxDataPlane,
        *,
        clock: Clock,
        rng: random.Random,
        use_registry: Callable[[str], None],
        supervisor: Supervisor,
        peers: Peers | None = None,
        memory: MemoryKeeper | None = None,
    ) -> None:
        self._options = options
        self._runtime = runtime
        self._supervisor = supervisor
        self._data_plane = data_plane
        self._routes = HostRoutes()
        self._repair_builds = images.builder.repair_networks
        self._image_peers = ImagePeersService(peers) if peers else None
        directories = Directories(options.state, options.run)
        events = EventFeed(clock)
        volumes = VolumeStore(
            directories,
            drivers=Drivers(options.plugin_directories),
            kill=lambda id_: runtime.signal(id_, signal.SIGKILL),
            emit=events.emit,
        )
        volumes.remove_records_of_interrupted_changes()
        freezer = Freezer(runtime, options.run / "frozen")
        firewall = Firewall(options.state)
        self._proxy = Proxy(options.run / PROXY_DIRECTORY, data_plane.published_tcp_ports)
        self._meter = Meter(self._proxy, clock)
        self._access_log = AccessLog(
            options.state / "logs" / "access",
            options.run / PROXY_DIRECTORY / CHROOT,
            lambda: self._proxy.snapshot,
            self._proxy.changed,
        )
        self._metrics = AgentMetrics(peers.sources if peers else {}, self._meter)
        self._usage = UsageRecorder(
            self._running_tasks,
            runtime.consumption,
            self._meter,
            lambda: host_usage(options.state),
            clock,
            file=options.state / "usage-history",
        )
        self._restore_firewall = firewall.restore
        networks = StandaloneNetworks(directories.local_networks, data_plane, clock, random.Random(rng.getrandbits(64)))
        by_owner: dict[ContainerOwner, NetworkBackend] = {
            ContainerOwner.TASK: data_plane,
            ContainerOwner.STANDALONE: networks,
        }
        archive = LogArchive(directories.log_archive, options.log_retention, clock)
        self._cleanup = Cleanup(options, images, archive, self._known_tasks, clock, CleanupDelay(options.state, clock))
        cdi = CdiFiles(options.cdi_directories)
        self._engine = Engine(
            Backends(
                runtime,
                images,
                volumes,
                by_owner,
                directories,
                archive,
                events,
                clock,
                rng,
                supervisor,
                cdi=cdi,
                freezer=freezer,
                lab_socket=LabSocket(options.docker_socket or options.run / "docker.sock") if in_lab() else None,
            )
        )
        self._may_serve = asyncio.Event()
        parts = NodeParts(
            options=options,
            engine=self._engine,
            images=images,
            data_plane=data_plane,
            volumes=volumes,
            clock=clock,
            rng=rng,
            use_registry=use_registry,
            supervisor=supervisor,
            peers=peers,
            follow_routes=self._routes.follow,
            addresses=HostAddresses(),
            memory=memory,
            probes=PathProbes(data_plane.overlays),
            counters=self._metrics.tasks,
            freezer=freezer,
            firewall=firewall,
            proxy=self._proxy,
            until_serving=self._may_serve.wait,
            read_handlers=self._read_handlers,
        )
        self._versions = parts.versions
        self.membership = Membership(parts, self._add_services)
        self._standalone = StandaloneContainers(self._engine, networks, Records(directories), parts.new_rng())

        async def image_event(action: str, subject: str, name: str) -> None:
            if action in _NAMING or action in _WITH_REGISTRY:
                await images.note_name(name, clock.wall() if action in _NAMING else 0.0)
            if action == "delete" and self.membership.member is not None:
                self.membership.member.kept_images.removed(subject)
            events.emit("image", action, subject, {"name": name})

        self._images = ImagesService(
            images,
            options.state,
            self._image_users,
            image_event,
            self._standalone.build_network,
            node_id=lambda: self.membership.member.record.node_id if self.membership.member else "",
            now=clock.wall,
        )
        self._containers = NodeContainersService(self._engine, self._standalone)
        self._logs = NodeAgentService(self._engine, self._access_log.path)
        self._volumes = NodeVolumesService(volumes, freezer, clock, self._volume_users)
        self._inside = InsideService(self._engine, ExecSessions(options.run, runtime.move_out_of_agent), freezer)
        self._system = SystemService(self._engine, self._member, options)
        self._usage_service = NodeUsageService(
            self._usage, runtime, lambda task_id: self._member().tasks.pids().get(task_id)
        )
        self._local = LocalNodeService(self.membership)
        self._audit = AuditQueue(self._report_audit, clock)
        self._stopped = asyncio.Event()
        self.restarts = False  # after `run`: another `swarmd` should follow at once

    def stop(self, *, restart: bool = False) -> None:
        self.restarts = restart and not self._stopped.is_set()
        self._stopped.set()

    async def _restart_after_updates(self) -> None:
        work = [self._options.state / name for name in (*_TEMPORARY, "build-work")]
        restart, rng = partial(self.stop, restart=True), random.Random(self._options.hostname)
        await updates.restart_after_updates(lambda: self.membership.member, work, restart, rng)

    async def run(self) -> bool:
        """Runs the daemon until it is stopped. Returns whether it stopped with its host, and so stopped all containers.

        Raises SwarmError if the local socket cannot be opened, if the node's record cannot be read, or if the
        membership fails. The containers keep running then, and systemd starts another daemon."""
        abandoned = [path for name in _TEMPORARY for path in (self._options.state / name).glob("*")]
        server = RpcServer(audit=self._audit.add)  # the managers record the calls that they relay
        self._add_services(server)
        node_pb2_grpc.add_LocalNodeServicer_to_server(self._local, server.server)
        server.listen_unix(self._options.node_socket)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self.stop)
        self.membership.resume()
        adopting = asyncio.create_task(self._supervisor.supervise("container adoption", self._adopt_containers))
        await self._may_serve.wait()
        await server.start()
        endpoint = await self._metrics.serve(self.membership, self._runtime)
        loops = asyncio.create_task(self._supervisor.run(self._loops(abandoned)))
        failure = asyncio.create_task(self.membership.until_failed())
        failure.add_done_callback(lambda _: self._stopped.set())
        log.info("swarmd listens on %s; state in %s", self._options.node_socket, self._options.state)
        with_host = False
        try:
            if not self._options.shut_down:
                await self._stopped.wait()
            with_host = self._options.shut_down or await systemd.is_shutting_down()
            if with_host:
                await shutdown.stop_containers(self.membership.member, self._standalone)
            elif failure.done():
                raise InternalError(f"this node stopped working in the swarm: {self.membership.problem}")
        finally:
            log.info("swarmd stops%s", "" if with_host else "; containers and their networks keep running")
            await cancel_and_wait(adopting, loops, failure)
            await self._standalone.close()
            if endpoint is not None:
                await endpoint.stop()
            await server.stop()
            await self._audit.flush(LAST_SEND_TIMEOUT)
            await self.membership.close()
            self._routes.close()
            if with_host:
                await shutdown.stop_helpers(self._options, self.membership.member, self._data_plane)
            await self._data_plane.stop()
        return with_host

    def _loops(self, abandoned: Iterable[Path]) -> dict[str, Loop]:
        return {
            "orphan reaper": partial(self._reap, abandoned),
            "Docker's socket": DockerSocket(self._options).run,
            "network repair": partial(drift.watch_host, self._keepers, self._repaired, self._engine.backends.clock),
            "clean-up": self._cleanup.run,
            "audit log": self._audit.run,
            "IPv6 relay": self._data_plane.watch_ipv6,
            "version checks": self._versions.watch,
            "library updates": self._restart_after_updates,
            "traffic meter": self._meter.run,
            "usage history": self._usage.run,
            "access log": self._access_log.run,
            "volume drivers": self._engine.backends.volumes.plugins.drivers.run,
            "volumes of plugins": self._engine.backends.volumes.plugins.run,
            "log archive": self._engine.backends.log_archive.run,
        }

    def _known_tasks(self) -> list[TaskWorker] | None:
        """The workers of this node's tasks. None on a host in no swarm, and until a manager has sent assignments."""
        member = self.membership.member
        if member is None or not member.assigned.ready.is_set():
            return None
        return list(member.tasks.workers.values())

    def _add_services(self, server: RpcServer) -> None:
        """Adds the services that both the local socket and the agent port offer."""
        node_pb2_grpc.add_ImagesServicer_to_server(self._images, server.server)
        node_pb2_grpc.add_NodeAgentServicer_to_server(self._logs, server.server)
        node_pb2_grpc.add_NodeVolumesServicer_to_server(self._volumes, server.server)
        add_NodeContainersServicer_to_server(self._containers, server.server)
        add_NodeInsideServicer_to_server(self._inside, server.server)
        add_NodeSystemServicer_to_server(self._system, server.server)
        add_NodeProxyServicer_to_server(NodeProxyService(self._meter), server.server)
        add_NodeUsageServicer_to_server(self._usage_service, server.server)
        metrics = MetricsService(partial(self._metrics.page, self.membership, self._runtime))
        add_MetricsServicer_to_server(metrics, server.server)
        if self._image_peers is not None:
            self._image_peers.register(server)

    def _read_handlers(self) -> Handlers:
        if not self._may_serve.is_set():
            return {}
        return {
            reads.VOLUMES: self._volumes.List,
            reads.FIND_VOLUME: self._volumes.Find,
            reads.TASK_LOGS: self._logs.TaskLogs,
            reads.FIND_LOGS: self._logs.FindLogs,
            reads.LOOK: self._inside.Look,
            reads.DISK_USAGE: self._system.GetDiskUsage,
            reads.USAGE_HISTORY: self._usage_service.GetUsageHistory,
            reads.CONTAINERS: self._containers.List,
        }

    def _keepers(self, change: HostChange) -> Iterator[drift.Keeper]:
        if HostChange.OURS in change:
            yield lambda: self._data_plane.verify(repair=True, containers=False)
            yield self._repair_builds
        if HostChange.RULESET in change:
            yield self._restore_firewall

    def _repaired(self, reason: str) -> None:
        """Emits the event of a repair: in the swarm, or else on this host."""
        if self.membership.member is not None:
            self.membership.member.report_repair(reason)
        else:
            name = self._options.hostname
            self._engine.backends.events.emit("daemon", "repair", name, {"name": name, "reason": reason})

    def _image_users(self) -> Counter[str]:
        """The number of tasks and standalone containers, by the digest or the id of their image."""
        member = self.membership.member
        standalone = Counter(one.view.image_id for one in self._engine.all(ContainerOwner.STANDALONE))
        return standalone if member is None else standalone + member.tasks.count_unfinished_by_image()

    def _running_tasks(self) -> dict[str, str]:
        """The service id of each running task, by task id."""
        member = self.membership.member
        return {worker.task_id: worker.task.service_id for worker in member.tasks.running()} if member else {}

    async def _volume_users(self, names: Sequence[str]) -> VolumeUsers:
        member = self.membership.member
        return VolumeUsers() if member is None else await member.session.volume_users(names)

    async def _report_audit(self, records: Sequence[AuditRecord]) -> None:
        await self._member().session.report_audit(records)

    def _member(self) -> JoinedNode:
        """Raises FailedPrecondition if this host is in no swarm."""
        if self.membership.member is None:
            raise FailedPrecondition("this host is in no swarm")
        return self.membership.member

    async def _adopt_containers(self) -> None:
        """Adopts the standalone containers, and retries until that works.

        After a failure the daemon serves without them, because the operator needs it to repair the host."""

        def failed(error: Exception) -> None:
            log.error("cannot adopt the standalone containers yet: %s", error)
            self._may_serve.set()

        try:
            await keep_trying(self._standalone.start, failed, rng=random.Random())
        finally:
            self._may_serve.set()

    async def _reap(self, abandoned: Iterable[Path], interval: float = SWEEP_INTERVAL) -> None:
        """Background work: removes abandoned files at the start, then regularly reaps orphans and returns free
        memory."""
        for path in abandoned:
            await discard_tree(path)
        reaper = children.OrphanReaper()
        while True:
            await sleep_about(interval)
            try:
                reaper.sweep(time.monotonic())
            except OSError as error:  # short of file descriptors for a moment
                log.warning("cannot reap orphans; retrying in %g s: %s", interval, error)
            footprint.release_free_memory()
