"""A host with the product's real daemons: the membership of `swarmd`, and a manager process.

Both run all the loops that they register, except those in `LEFT_OUT`. So a new loop of the product runs here too.
"""

import random
import shutil
from functools import partial

from swarm.basics.clock import SystemClock
from swarm.basics.names import CLUSTER_PORT, ENROLMENT_PORT
from swarm.concurrency.supervision import ROUTINE, Supervisor
from swarm.rpc.servers import RpcServer
from swarm.v1 import node_pb2_grpc
from swarm.v1.system_pb2_grpc import add_NodeSystemServicer_to_server
from swarm.v1.traffic_pb2_grpc import add_NodeProxyServicer_to_server

from agent.containers.backends import Backends
from agent.containers.engine import Engine
from agent.containers.events import EventFeed
from agent.host.layout import ContainerOwner, Directories
from agent.logs.archive import LogArchive
from agent.network.firewall.keeper import Firewall
from agent.node.member import JoinedNode
from agent.node.options import Options
from agent.node.parts import NodeParts
from agent.node.record import NodeFile
from agent.services.images import ImagesService
from agent.services.logs import NodeAgentService
from agent.services.system import SystemService
from agent.services.traffic import NodeProxyService
from agent.services.volumes import NodeVolumesService
from agent.volumes import guard
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore
from orchestrator.manager import process
from orchestrator.manager.keys import ManagerKeys
from orchestrator.manager.options import ManagerPaths, RunOptions
from tests.support.simulations.swarm.machines.consensus import Replica
from tests.support.simulations.swarm.machines.containers import CountingProxy, DataPlane, Images, Runtime
from tests.support.simulations.swarm.machines.processes import OrderedSet
from tests.support.simulations.swarm.repository import Workers

LEFT_OUT = {
    # They need the kernel or other programs.
    *("firewall", "proxy", "floating addresses", "console", "host checks", "closed ports", "garbage collection"),
    # The members of the log never change, and the simulation starts their managers.
    *("Raft membership", "roles", "role"),
    # All hosts run one version.
    "old managers",
    # They poll all the time, and no rule depends on them.
    *("backups", "autoscaling", "traffic", "leader alerts", "volume leases", "volumes of teams", "connections of teams"),
    "reading backups back",
}  # fmt: skip


class WatchedSupervisor(Supervisor):
    """Reports each failure of a loop that no election explains."""

    def __init__(self, program, world):
        super().__init__(program, SystemClock(), random.Random())
        self._world = world

    async def supervise(self, name, loop, *, fatal=()):
        if name not in self._world.left_out:
            await super().supervise(name, loop, fatal=fatal)

    def _count(self, name, error):
        if not isinstance(error, ROUTINE):
            self._world.on_exception(f'the loop "{name}" failed', error)
        return super()._count(name, error)


class Manager(process.Manager):
    def __init__(self, host):
        self._host = host
        options = RunOptions(
            paths=host.paths,
            listen=host.address,
            advertise=host.address,
            cluster_port=CLUSTER_PORT,
            enrolment_port=ENROLMENT_PORT,
            metrics="",
            metrics_token=None,
            join=(),
            ready_fd=None,
            agent_socket=host.options.node_socket,
        )
        super().__init__(options, ManagerKeys(host.paths), WatchedSupervisor("manager", host.world))
        self._sources.workers = Workers(host, self._sources.workers)

    def _make_consensus(self):
        self.store._watches = OrderedSet()
        return Replica(self._host.world.log, self._member, self.store)


class Host:
    def __init__(self, world, name, address, *, is_manager):
        self.world, self.name, self.address, self.is_manager = world, name, address, is_manager
        directory = world.directory / name
        self.options = Options(state=directory / "state", run=directory / "run", fixed_hostname=name)
        self.paths = ManagerPaths(self.options.state, self.options.run)
        self.directories = Directories(self.options.state, self.options.run)
        self.runtime, self.images = Runtime(self), Images(world.registry)
        self.data_plane = self.proxy = self.member = self.manager = self.volumes = self.guard = None
        self.processes = {}  # by program
        self.is_on, self.failing_captures = False, 0

    @property
    def is_reachable(self):
        return self.is_on and not self.world.network.is_cut(self.name)

    def boot(self):
        shutil.rmtree(self.options.run, ignore_errors=True)
        self.options.run.mkdir(parents=True)
        self.data_plane, self.proxy = DataPlane(), CountingProxy(self.options.run / "proxy", self.world.loop)
        self.is_on = True
        self.reconnect()
        self.start("swarmd")
        if self.is_manager:
            self.start("manager")

    async def cut_power(self):
        self.is_on = False
        self.disconnect()
        processes = [self.kill(program) for program in list(self.processes)]
        self.runtime.cut_power()
        if self.guard:
            self.guard.cancel()
        for each in processes:
            await self.world.loop.reap(each)

    def disconnect(self):
        self.world.network.cut(self.name)
        self.world.log.review()

    def reconnect(self):
        self.world.network.heal(self.name)
        self.world.log.review()

    def start(self, program):
        name = self.processes[program] = self.world.loop.new_process(self.name, program)
        main = self._run_manager if program == "manager" else self._run_swarmd
        self.world.loop.start_anew(name, self.world.watched(program, main()))

    def start_guard(self):
        """It outlives `swarmd`, and exits when no container needs a lease."""
        watching = self.world.watched("the lease guard", guard.kill_expired_containers(self.options.run))
        self.guard = self.world.loop.start_anew(f"{self.name}/guard", watching)

    def kill(self, program):
        """Returns the name of its process."""
        name = self.processes.pop(program)
        self.world.loop.kill(name)
        self.world.network.close_sockets(name)
        self.world.log.review()
        return name

    async def _run_manager(self):
        self.paths.manager.mkdir(exist_ok=True)
        self.manager = Manager(self)
        await self.manager.run()

    async def _run_swarmd(self):
        parts, file = self._parts(), NodeFile(self.options.state)
        self.member = JoinedNode(parts, file, file.load(), partial(self._add_services, parts))
        local = RpcServer()
        self._add_services(parts, local)
        local.listen_unix(self.options.node_socket)
        await local.start()
        await self.member.run()

    def _parts(self):
        """As `agent.daemon.Daemon` connects them."""
        clock, rng, directories = SystemClock(), random.Random(), self.directories
        supervisor = WatchedSupervisor("swarmd", self.world)
        volumes, freezer = VolumeStore(directories), Freezer(self.runtime, self.options.run / "frozen")
        self.volumes = volumes
        backends = Backends(
            runtime=self.runtime,
            images=self.images,
            volumes=volumes,
            networks={ContainerOwner.TASK: self.data_plane},
            directories=directories,
            log_archive=LogArchive(directories.log_archive, self.options.log_retention, clock),
            events=EventFeed(clock),
            clock=clock,
            rng=rng,
            loops=supervisor,
            freezer=freezer,
        )
        return NodeParts(
            options=self.options,
            engine=Engine(backends),
            images=self.images,
            data_plane=self.data_plane,
            volumes=volumes,
            freezer=freezer,
            firewall=Firewall(self.options.state),
            proxy=self.proxy,
            clock=clock,
            rng=rng,
            use_registry=lambda name: None,
            supervisor=supervisor,
        )

    def _add_services(self, parts, server):
        images = ImagesService(self.images, self.options.state, dict)
        volumes = NodeVolumesService(parts.volumes, parts.freezer, parts.clock, self.member.session.volume_users)
        node_pb2_grpc.add_ImagesServicer_to_server(images, server.server)
        node_pb2_grpc.add_NodeAgentServicer_to_server(NodeAgentService(parts.engine), server.server)
        node_pb2_grpc.add_NodeVolumesServicer_to_server(volumes, server.server)
        add_NodeSystemServicer_to_server(SystemService(parts.engine, lambda: self.member, self.options), server.server)
        add_NodeProxyServicer_to_server(NodeProxyService(self.proxy), server.server)
