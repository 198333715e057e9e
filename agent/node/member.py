"""A node while it is in a swarm. Connects session, tasks, networks, role and agent port.

If `run` is cancelled because the daemon stops, containers, networks, resolver and manager process continue. After a
restart, the node first resumes what is on its disk. Only then does it open a session.
"""

import asyncio
import contextlib
import ipaddress
import logging
import os
from collections.abc import Awaitable, Callable
from functools import partial

from swarm.basics.clock import timestamp
from swarm.basics.errors import NodeRemoved, ResourceExhausted, SwarmError
from swarm.basics.names import AGENT_PORT, DISK_FULL, ENROLMENT_PORT
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.retry import keep_trying
from swarm.concurrency.supervision import Loop
from swarm.identity.peers import TlsFiles
from swarm.network.addresses import join_address, split_address, with_default_port
from swarm.network.mesh import agent_host
from swarm.rpc.channels import SLOW_HANDSHAKE, open_channel
from swarm.rpc.keepalive import DEAD_PEER_TIMEOUT
from swarm.rpc.probe import answers
from swarm.rpc.servers import RpcServer
from swarm.rpc.silence import examine
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.https.console import ConsoleSettings
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.networking.ports import conflict_messages
from swarm.text.advice import swarmctl
from swarm.text.escaping import one_line
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.containers.listeners import read_listeners
from agent.images.failover import FailoverFetcher
from agent.images.keeping import ImageKeeper
from agent.logs.last_line import last_line
from agent.network.firewall.addresses import PeerAddresses
from agent.network.firewall.keeper import Members
from agent.node.addresses.watch import AddressWatch
from agent.node.agent_port import AgentPort
from agent.node.description import describe
from agent.node.fitness.watch import FitnessWatch
from agent.node.host_watch import HostWatch
from agent.node.parts import NodeParts
from agent.node.paths import PathWatch, Port, neighbour_ports
from agent.node.port_conflicts import PortConflicts
from agent.node.record import NodeFile, NodeRecord
from agent.node.role import NodeRole
from agent.node.silence import SilenceWatch
from agent.plugins.keeper import PluginKeeper
from agent.proxy.console import ConsoleProcess
from agent.proxy.proxy import PROXY_DIRECTORY
from agent.proxy.snapshot import ProxySnapshot
from agent.session.assigned import Assigned
from agent.session.mirror import Mirror, Self
from agent.tasks import route_checks
from agent.tasks.closed_ports import ClosedPortScanner
from agent.tasks.host import TaskHost
from agent.tasks.records import TaskRecords
from agent.tasks.supervisor import TaskSupervisor
from agent.tasks.team_limits import TeamLimitWatcher
from agent.volumes.discarding import AnonymousVolumeCleaner
from agent.volumes.leases import Leases
from agent.volumes.replication.comparison.receiver import ChecksumResponder
from agent.volumes.replication.generations import save_copy_if_newer
from agent.volumes.replication.primary import PrimaryVolumes
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.reports import VolumeReporter
from agent.volumes.store import SwarmHooks

log = logging.getLogger(__name__)

CORES_PER_START = 2  # a start keeps one core busy (the OCI runtime), and the agent's own thread another


class JoinedNode:
    """One membership. It begins when the node joins or the daemon starts, and ends when the node leaves or the daemon stops.

    It handles the session's messages (`SessionHandler`) and the tasks' reports (`StatusSink`).
    """

    def __init__(
        self, parts: NodeParts, file: NodeFile, record: NodeRecord, add_services: Callable[[RpcServer], None]
    ) -> None:
        self.record = record.with_boot()
        self.clock = parts.clock
        self._parts = parts
        self.versions = parts.versions
        self._options = parts.options
        self._file = file
        self._add_services = add_services
        self._boot_id = f"{parts.rng.getrandbits(128):032x}"
        self.tls = TlsFiles(self._options.certificates)
        self.session = parts.new_session(
            self,
            lambda: self.record.managers,
            self.tls.read,
            clock=self.clock,
            rng=parts.new_rng(),
            swarm_size=lambda: len(self.assigned.mirror.peers),
            read_handlers=parts.read_handlers,
        )
        self.role = NodeRole(parts, self.tls, lambda: self.record, self.session)
        self.silence = SilenceWatch(
            lambda: self.record.managers, lambda: bool(self.session.connected_to), self.tls, self.clock
        )
        self.data_plane = parts.data_plane
        self.firewall = parts.firewall
        self._addresses = PeerAddresses(lambda peer: peer.address)
        self._data_paths = PeerAddresses(lambda peer: peer.data_path_address)
        self.proxy = parts.proxy
        self._console = ConsoleProcess(self._options.run / PROXY_DIRECTORY, self._console_settings)
        self.assigned = Assigned(
            self._options.state / "assignments",
            self.data_plane,
            parts.new_rng(),
            self._self,
            apply_tasks=self._apply_tasks,
            apply_proxy=self._apply_proxy,
            acknowledge=self.session.networks_applied,
        )
        self.volumes = parts.volumes
        self.plugins = PluginKeeper(parts.engine.backends)
        self._leases: Leases = Leases(
            self._options.run,
            self._options.state / "logs" / "guard.log",
            volumes=lambda: self.primaries.volumes_in_use_here(),  # noqa: PLW0108 – the volumes and tasks are created next
            tasks=lambda: self.tasks.needs_lease_by_task(),  # noqa: PLW0108
            users=self.volumes.all_users,
            parent_of=self._cgroup_parent,
            on_first=lambda: self.primaries.changed(),  # noqa: PLW0108
        )
        cores = len(os.sched_getaffinity(0))
        self.tasks = TaskSupervisor(
            TaskHost(
                engine=parts.engine,
                data_plane=self.data_plane,
                networks=self.assigned.networks,
                objects=self.assigned.objects,
                records=TaskRecords(self._options.state / "tasks"),
                sink=self,
                watermark=self.assigned.watermark,
                starts=asyncio.Semaphore(max(1, cores // CORES_PER_START)),
                node=self.description,
                is_unfit=lambda: bool(self._fitness.is_unfit),
                last_line=last_line,
                listeners=lambda pid: asyncio.to_thread(read_listeners, pid),
                ask_route=route_checks.send_route_check,
                leases=self._leases,
                counters=parts.counters,
            ),
            parts.new_rng(),
        )
        self.primaries = PrimaryVolumes(
            self.volumes,
            parts.freezer,
            clock=self.clock,
            node_id=self.record.node_id,
            mirror=lambda: self.assigned.mirror,
            connect=lambda peer, patient=False: open_channel(
                self._agent_address(peer), self.tls.read(), peer.node_id, SLOW_HANDSHAKE, patient=patient
            ),
            answers=lambda peer: answers(self._agent_address(peer), DEAD_PEER_TIMEOUT),
            report=self.session.describe,
            host_name=lambda: self._options.hostname,
            is_leased=self._leases.was_ever_granted_lease,
        )
        self._discarder = AnonymousVolumeCleaner(self.volumes, parts.clock)
        self._volume_reporter = VolumeReporter(self.volumes, self.session.report_volumes)
        rng = parts.new_rng()
        self.kept_images = ImageKeeper(
            parts.images,
            self.record.node_id,
            lambda: self.assigned.mirror.every(types.Image),
            self.session.describe,
            rng,
            failover=FailoverFetcher(
                parts.images,
                lambda: self.assigned.mirror.every(dispatcher.FailoverImages),
                lambda: any(problem.kind == DISK_FULL for problem in self.host.problems.all()),
                self.session.describe,
                rng,
            ),
        )

        self._step_problem = ""
        self.recovered = asyncio.Event()  # the tasks of an earlier agent process are adopted
        self.is_shutting_down = False
        self.is_shutdown_confirmed = False  # the managers have stored `is_shutting_down`, and replace the tasks
        self._port_conflicts = PortConflicts(parts, self.session.reopen)
        self._restart: asyncio.Event | None = None  # while one is announced; it is set when a manager confirms it
        self._own_addresses = None
        if parts.addresses is not None:
            self._own_addresses = AddressWatch(self._options, parts.addresses, lambda: self.record, self.change_record)
        self.host = HostWatch(
            parts, self.session, self.tls, self.role, self.tasks, self._own_addresses, lambda: self.record.address
        )
        self._port = AgentPort(parts, self.tls, lambda: self.record, self._register_services)
        self._announced = record.address  # in the last session
        self._writing = asyncio.Lock()  # the record
        self._paths = PathWatch(self.session.describe)
        self._fitness = FitnessWatch(self.record.node_id, self.session, self.assigned, self.proxy)
        self._closed_ports = ClosedPortScanner(
            lambda: self.assigned.mirror, self.tasks.pids, self.session.describe, self.clock
        )
        self._team_limits = TeamLimitWatcher(
            lambda: self.assigned.mirror, self.volumes, self.data_plane, self.session.describe
        )
        self._repair: types.NetworkRepair | None = None

    # ------------------------------------------------------------------------------------------------------- running

    @property
    def problem(self) -> str:
        return self._step_problem or self._port.problem

    async def run(self) -> None:
        """Runs the node's part in the swarm. Raises NodeRemoved if the managers say that this node is no longer a member."""
        self._parts.use_registry(self.record.default_registry)  # first: on a full disk the next step waits
        await self._retry_step(self._write_record, ResourceExhausted)  # the boot counter, before any session
        self._parts.images.logins.expect()
        if self._own_addresses:
            await self._retry_step(self._own_addresses.check, OSError)
        await self._retry_step(self.host.read_routes, SwarmError)
        await self.volumes.copies.finish_interrupted_set()
        if self._parts.memory is not None:
            await asyncio.to_thread(self._parts.memory.begin)
        hooks = SwarmHooks(
            node_id=self.record.node_id,
            epoch=lambda: self.assigned.mirror.epoch,
            declared=self.assigned.objects.volume_named,
            changed=self._volumes_changed,
            admit=self._leases.admit,
            stop_copying=self.primaries.stop_copying,
            catch_up=self.primaries.catch_up,
        )
        peers, supervisor = self._parts.peers, self._parts.supervisor
        exchanging = peers.in_swarm(lambda: self.session.connected_to) if peers else contextlib.nullcontext()
        try:
            async with self.volumes.in_swarm(hooks), exchanging, asyncio.TaskGroup() as group:
                group.create_task(self._port.run())
                if not ipaddress.ip_address(self.record.listen_address).is_unspecified:
                    in_mesh = partial(self._port.run_in_mesh, lambda: bool(self.assigned.mirror.meshes))
                    group.create_task(supervisor.supervise("agent port in the mesh", in_mesh))
                group.create_task(supervisor.supervise("firewall", partial(self.firewall.run, self._members)))
                group.create_task(self.role.run())
                await self._retry_step(self._recover, SwarmError, OSError)
                group.create_task(supervisor.run(self._loops(), fatal=(NodeRemoved,)))
        finally:
            await self.tasks.close()
            await self._leases.refresh_guard()
            await self.assigned.written()

    def _loops(self) -> dict[str, Loop]:
        """The loops that start after the recovery."""
        loops: dict[str, Loop] = {
            "networks": self.assigned.networks.run,
            "mesh": partial(self.data_plane.watch_mesh, self.session.describe),
            "proxy": self.proxy.run,
            "floating addresses": partial(self.proxy.floating.run, self.session.describe),
            "console": self._console.run,
            "routes": self.assigned.proxy.run,
            "large services": partial(self.assigned.interest.run, self.session.want),
            "session": self.session.run,
            "volume copies": self.primaries.run,
            "volume reports": self._volume_reporter.run,
            "discarded volumes": self._discarder.run,
            "kept images": partial(self.kept_images.run, self.assigned.ready.wait),
            "volume leases": self._leases.run,
            "plugins": self.plugins.run,
            "driver reports": self._report_drivers,
            "port conflicts": self._port_conflicts.run,
            "closed ports": self._closed_ports.run,
            "connections of teams": self._team_limits.watch_refused_connections,
            "volumes of teams": self._team_limits.limit_and_watch_volume_sizes,
            "host checks": self.host.run,
            "failure reports": self._report_failed_loops,
        }
        if self._parts.probes is not None:
            loops["path probes"] = partial(self._parts.probes.run, self._paths, self._neighbours)
            loops["causes of silence"] = partial(self.silence.run, partial(examine, clock=self.clock))
            loops["fitness"] = partial(self._fitness.run, self._options.state, self._parts.probes.ingress_bridge)
        if self._own_addresses:
            loops["addresses"] = self._own_addresses.run
        return loops

    async def _report_failed_loops(self) -> None:
        """Describes the node again whenever a loop fails or recovers.

        This runs apart from the host checks, which may be the loop that fails."""
        while True:
            self.session.describe()
            await self._parts.supervisor.changed.wait()

    async def _report_drivers(self) -> None:
        while True:
            self.session.describe()
            await self.volumes.plugins.drivers.changed.wait()

    async def _retry_step(self, step: Callable[[], Awaitable[None]], *errors: type[Exception]) -> None:
        """Repeats a step of the start until it succeeds. Meanwhile the node's state shows the problem."""

        def failed(error: Exception) -> None:
            self._step_problem = str(error)
            log.error("this node cannot run tasks yet: %s", error)

        await keep_trying(step, failed, rng=self._parts.rng, on=errors, sleep=self._parts.sleep)
        self._step_problem = ""

    async def _write_record(self) -> None:
        """The write always completes, even if this is cancelled. Otherwise it could recreate the file after the node
        has left."""
        async with self._writing:
            await run_shielded(asyncio.to_thread(self._file.write, self.record))

    async def change_record(self, record: NodeRecord) -> None:
        """Applies a new record of the membership, and saves it.

        The change applies even if the disk is full. The next start finds it out again."""
        before, self.record = self.record, record
        if record == before:
            return
        self._parts.summary.withdraw()
        self._parts.use_registry(record.default_registry)
        self.firewall.changed()
        if (record.address, record.data_path_address) != (before.address, before.data_path_address):
            self.assigned.moved()
            self.session.reopen()  # the connection is dead, and the next hello has the new address
            self._port.moved()
        self.role.record_changed()
        try:
            await self._write_record()
        except ResourceExhausted as error:
            log.error("%s; continuing without saving the settings", error)

    def address_problem(self) -> str:
        """Why an address keeps this node from working, and the remedy. Empty if none does."""
        for lost in self._own_addresses.problems if self._own_addresses else ():
            return f"this node {lost.problem}: {lost.advice}"
        record = self.record
        if record.behind_nat or record.address == self._announced:
            return ""
        moved = f"this node has moved from {self._announced} to {record.address}, and has no session yet"
        allow = swarmctl("swarm update --allow-from {}", record.address)
        remedies = [f"run `{allow}` on a manager"] if self.firewall.is_enabled else []
        return "; ".join(filter(None, (moved, self.session.problem, *remedies)))

    async def _recover(self) -> None:
        """Resumes what an earlier agent process left."""
        await self._parts.freezer.thaw_containers_left_frozen()
        await self.data_plane.start()
        self.data_plane.attachments.begin(self.session.describe, self.assigned.networks.wait_for_networks)
        await self.tasks.prepare_recovery()
        await self.assigned.load()
        await self.tasks.accept_volume_options()
        self.recovered.set()

    def _volumes_changed(self) -> None:
        self.primaries.changed()
        self._volume_reporter.changed()
        self._discarder.changed()

    def _register_services(self, server: RpcServer) -> None:
        self._add_services(server)
        copies = NodeCopiesService(
            self.volumes.copies,
            self.record.node_id,
            lambda: self.assigned.mirror.every(types.Volume),
            self._volumes_changed,
            lambda volume, start: save_copy_if_newer(self.volumes, volume, start, self._parts.clock),
            ChecksumResponder(self.volumes, self.clock),
        )
        add_NodeCopiesServicer_to_server(copies, server.server)

    # ---------------------------------------------------------------------------------------------- session handler

    def described(self) -> types.NodeDescription:
        description = self.description()
        self.role.describe(description)
        description.shutting_down, description.restarting = self.is_shutting_down, self._restart is not None
        description.attachments.extend(self.data_plane.attachments.requests())
        self.primaries.describe(description)
        description.volume_drivers.extend(self.volumes.plugins.drivers.states())
        description.images.extend(self.kept_images.reports)
        description.failed_fetches.extend(self.kept_images.failover.failures)
        description.mesh.SetInParent()  # even an empty one tells the managers that this agent knows encryption
        description.mesh.MergeFrom(self.data_plane.mesh_status())
        description.host_networks.extend(self.host.routing.networks)
        description.closed_paths.extend(self._paths.closed.values())
        description.closed_tasks.extend(self._closed_ports.reports)
        description.proxy_addresses.extend(self.proxy.floating.held)
        description.limit_reports.extend(self._team_limits.reports)
        if self._fitness.fault is not None:
            description.fault.CopyFrom(self._fitness.fault)
        if self._repair is not None:
            description.last_repair.CopyFrom(self._repair)
        if self._parts.memory is not None:
            self._parts.memory.describe(description)
        return description

    async def announce_restart(self, timeout: float) -> bool:
        """Whether the managers will wait for the next `swarmd`, and not replace the tasks."""
        self._restart = confirmed = asyncio.Event()
        self.session.describe()
        try:
            await asyncio.wait_for(confirmed.wait(), timeout)
        except TimeoutError:
            self._restart = None
            self.session.describe()
        return self._restart is not None

    def report_repair(self, reason: str) -> None:
        """Tells the managers that the host's network was restored. They emit the event."""
        self._repair = types.NetworkRepair(at=timestamp(self.clock.wall()), reason=one_line(reason))
        self.session.describe()

    def hello(self) -> dispatcher.SessionHello:
        return dispatcher.SessionHello(
            boot_id=self._boot_id,
            boot_counter=self.record.boot_counter,
            description=self.described(),
            seen_epoch=self.assigned.mirror.epoch,
            seen_index=self.assigned.mirror.index,
            holdings=self.assigned.mirror.holdings(),
            cluster_id=self.record.cluster_id,
        )

    def description(self) -> types.NodeDescription:
        options, record = self._options, self.record
        generic = (*options.generic_resources, *self.host.devices)
        description = describe(options.hostname, record.address, record.agent_port, options.labels, generic)
        description.data_path_address = record.data_path_address
        description.port_conflicts.extend(conflict_messages(self._port_conflicts.programs))
        description.problems.extend([*self.host.problems.all(), *self._parts.supervisor.problems()])
        return description

    def _neighbours(self, tunnel_port: int) -> list[list[Port]]:
        """The ports of other nodes to probe.

        There are none without a session: the node is then cut off itself, and forgets what failed."""
        peers = self.assigned.mirror.peers.values() if self.session.connected_to else ()
        return neighbour_ports(
            self.record.node_id, peers, self.record.managers, tunnel_port, behind_nat=self.record.behind_nat
        )

    async def closed_tunnel_ports(self) -> tuple[int, ...]:
        """See `PathProbes`. It tries the managers' hosts, because other nodes may be down."""
        hosts = {split_address(manager)[0] for manager in self.record.managers}
        managers = [peer for peer in self.assigned.mirror.peers.values() if peer.address in hosts]
        others = (peer for peer in managers if peer.node_id != self.record.node_id)
        return await self._parts.probes.closed_tunnel_ports(others) if self._parts.probes else ()

    async def settings(self, settings: dispatcher.SessionSettings) -> None:
        if not self.session.connected_to:  # a session begins
            self._announced = self.record.address
        await self.change_record(self.record.with_settings(settings))
        await self._parts.images.verifier.use(settings.trust)
        self._parts.images.logins.use(settings.logins)
        self.plugins.use(settings.plugins)
        self._discarder.update_from_node(settings.node)
        self.role.settings(settings)
        self._fitness.take_verdict(is_unfit=is_out_of_service(settings.node))
        self.firewall.use(settings.firewall)
        if self._restart is not None and settings.node.description.restarting:
            self._restart.set()
        self.is_shutdown_confirmed = settings.node.description.shutting_down
        self.data_plane.attachments.answered(settings.node.attachments)

    async def assignments(self, message: dispatcher.Assignments) -> None:
        await self.assigned.receive(message)

    def _apply_tasks(self, mirror: Mirror) -> None:
        self.tasks.apply(mirror, is_confirmed=self.assigned.is_confirmed)
        self.primaries.on_new_assignments()
        self._team_limits.assigned.beat()
        self.kept_images.assigned()
        self.firewall.changed()

    def _agent_address(self, peer: dispatcher.NodePeer) -> str:
        host = agent_host(peer.address, peer.number, from_behind_nat=self.record.behind_nat)
        return with_default_port(host, peer.agent_port or AGENT_PORT)

    def _self(self) -> Self:
        record = self.record
        return Self(record.node_id, record.number, record.address, record.data_path_address, record.behind_nat)

    async def _apply_proxy(self, snapshot: ProxySnapshot | None) -> None:
        try:
            await self.proxy.apply(snapshot)
        finally:  # the proxy retries a change that failed
            self._console.follow(snapshot)
            if snapshot is not None:
                await self.proxy.floating.apply(snapshot.settings.election, self.record.address)
        self.firewall.changed()

    def _console_settings(self, domain: str) -> ConsoleSettings:
        """The settings of the console that this node's proxy serves.

        This host's manager comes first, on loopback: only there does it fully believe the addresses of browsers."""
        record = self.record
        own = [port for host, port in map(split_address, record.managers) if host == record.address]
        managers = [*(join_address("127.0.0.1", port) for port in own), *record.managers]
        return ConsoleSettings(domain, managers, ENROLMENT_PORT, self.tls.read().ca.decode())

    def _members(self) -> Members:
        record, mirror = self.record, self.assigned.mirror
        managers = {split_address(each)[0] for each in record.managers}
        others = self._addresses(mirror.peers).changed(added=managers, removed=[record.address])
        return Members(
            record.address,
            others,
            is_manager=record.address in managers,
            complete=mirror.index > 0,
            public=PROXY_PORTS if self.proxy.is_running() else (),
            data_path_address=record.data_path_address,
            data_paths=self._data_paths(mirror.peers),
            mesh=bool(mirror.meshes),
            plain=not mirror.meshes or not all(network.encrypted for network in mirror.networks.values()),
            behind_nat=record.behind_nat,
            local_address=self.host.routing.local_address,
            relayed=self.data_plane.ipv6_ports(),
        )

    def watermark(self, index: int) -> None:
        self.assigned.watermark.advance(index)

    def lease_request(self) -> int:
        return self._leases.request()

    async def leases(self, response: dispatcher.Leases) -> bool:
        return await self._leases.record_response(response)

    def _cgroup_parent(self, container_id: str) -> str:
        owner = self._parts.engine.backends.directories.owner_of(container_id)
        return owner.cgroup_parent(self._options.cgroup_parent)

    def session_over(self) -> None:
        self.role.session_over()
        self.silence.session_over()
        self.assigned.session_over()

    # ------------------------------------------------------------------------------------------------------ status sink

    def status(self, task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        self.session.status(task_id, status, urgent=urgent)

    async def confirmed(self, task_id: str, timeout: float) -> bool:
        return await self.session.confirmed(task_id, timeout)

    def forgotten(self, task_id: str) -> None:
        if not self.assigned.refusing:  # a leaving node still sends the last statuses
            self.session.forgotten(task_id)
