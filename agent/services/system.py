"""The gRPC service `NodeSystem`: the disk space, ports and problems of this host."""

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Any

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import VXLAN_PORT
from swarm.host import report
from swarm.network.addresses import split_address
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.networking.ports import conflict_messages, port_keys
from swarm.specs.storage.volumes import copy_holders
from swarm.specs.syntax.fields import label_matches
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ArchivedLog
from swarm.v1.system_pb2_grpc import NodeSystemServicer

from agent.containers.container import Container
from agent.containers.engine import Engine
from agent.containers.states import State
from agent.host.disk import tree_sizes
from agent.host.layout import ContainerOwner
from agent.images.storage.usage import short_name
from agent.logs import files as log_files
from agent.network.host.devices import underlay
from agent.network.layout import DEFAULT_MTU, mesh_namespace
from agent.network.overlay import probes
from agent.node.checks import check_host, finding, port_findings
from agent.node.member import JoinedNode
from agent.node.options import Options
from agent.node.paths import connection_error

MAX_CONNECTIONS = 1000  # of one request


class SystemService(NodeSystemServicer):
    """Serves the calls about this host as a whole.

    `member` returns this node's membership. It raises FailedPrecondition if the host is not in a swarm."""

    def __init__(self, engine: Engine, member: Callable[[], JoinedNode], options: Options) -> None:
        self._options = options
        self._engine = engine
        self._images = engine.backends.images
        self._log_archive = engine.backends.log_archive
        self._member = member

    async def FindPortConflicts(
        self, request: system.PortConflictsRequest, context: Any
    ) -> system.PortConflictsResponse:
        member, ports = self._member(), set(port_keys(request.ports))
        if member.proxy.is_running():  # the managers know whether it keeps its ports, or is about to stop
            ports -= {("tcp", number) for number in PROXY_PORTS}
        conflicts = await member.data_plane.port_conflicts(ports)
        return system.PortConflictsResponse(conflicts=conflict_messages(conflicts))

    async def Diagnose(self, request: system.DiagnoseRequest, context: Any) -> system.NodeDiagnosis:
        member = self._member()
        asked_at = timestamp(member.clock.wall())
        findings = await check_host(() if request.without_managers else member.record.managers)
        await member.versions.check()
        dropping = await member.firewall.dropping(request.unreachable_port) if request.unreachable_port else []
        for problem in (*dropping, *await asyncio.to_thread(member.host.find_problems)):
            findings.append(finding(problem.kind.partition("-")[0], problem.problem, problem.advice))
        if member.problem:
            findings.append(finding("swarmd", member.problem, "its log says more"))
        if cause := member.silence.cause:
            findings.append(finding("managers", *cause))
        plane = member.data_plane
        findings += port_findings(await plane.port_conflicts(), await plane.silenced_programs())
        for difference in await plane.verify(repair=request.fix):
            found = finding("networks", difference, "`swarmctl doctor --fix` repairs it")
            found.note = request.fix
            findings.append(found)
        return system.NodeDiagnosis(findings=findings, asked_at=asked_at, answered_at=timestamp(member.clock.wall()))

    async def GetRunning(self, request: system.RunningRequest, context: Any) -> system.Running:
        member = self._member()
        if not member.recovered.is_set():
            raise FailedPrecondition("this node has not adopted its tasks yet")
        return system.Running(task_ids=member.tasks.pids(), proxy=member.proxy.is_running())

    async def ExchangeProbes(self, request: system.ProbesRequest, context: Any) -> system.ProbesResponse:
        record, port = self._member().record, request.port or VXLAN_PORT
        if request.mesh_address:
            exchange = probes.Exchange(request.exchange_id, request.node_id, request.peers, request.mesh_mtu)
            namespace = mesh_namespace(self._options.run)
            try:
                await asyncio.to_thread(probes.run_in_mesh, exchange, request.mesh_address, namespace, port=port)
            except OSError as error:
                raise FailedPrecondition(f"encryption is not set up on this host: {error.strerror}") from error
        else:
            address = record.data_path_address or record.address
            under = await asyncio.to_thread(underlay, address)
            exchange = probes.Exchange(request.exchange_id, request.node_id, request.peers, under.mtu or DEFAULT_MTU)
            await asyncio.to_thread(probes.run, exchange, address if under.local else "", port=port)
        return system.ProbesResponse(
            received=[
                system.ReceivedProbes(
                    node_id=id_,
                    small=bool(peer.received & probes.SMALL),
                    large=bool(peer.received & probes.LARGE),
                    size=peer.size,
                )
                for id_, peer in exchange.peers.items()
            ]
        )

    async def TryConnections(self, request: system.ConnectionsRequest, context: Any) -> system.ConnectionsResponse:
        if len(request.addresses) > MAX_CONNECTIONS:
            raise InvalidArgument(f"a node tries at most {MAX_CONNECTIONS} connections at once")
        attempts = [connection_error(*address) for address in list(map(split_address, request.addresses))]
        return system.ConnectionsResponse(errors=await asyncio.gather(*attempts))

    async def GetReport(self, request: system.ReportRequest, context: Any) -> system.NodeReport:
        return system.NodeReport(files=await report.collect(self._options.state, self._options.log_file))

    async def GetDiskUsage(self, request: system.DiskUsageRequest, context: Any) -> system.DiskUsageResponse:
        images, build_cache = await self._images.disk_usage()
        logs = [*map(_log, self._engine.all()), *map(_archived_log, await self._log_archive.all())]
        usage = [
            images,
            _usage("Containers", await self._containers()),
            _usage("Local Volumes", await self._local_volumes()),
            build_cache,
            _usage("Logs", [log for log in logs if log.size_bytes]),
        ]
        if copies := await self._copies():
            usage.append(_usage("Volume Copies", copies))
        names = {container.id: container.short_name for container in self._engine.all()}
        for one in usage:
            for item in one.items:
                item.tasks[:] = sorted(names.get(id_, id_) for id_ in item.tasks)
            if not request.items:
                one.ClearField("items")
        return system.DiskUsageResponse(usage=usage)

    async def _containers(self) -> list[system.DiskItem]:
        """What containers have written to their root filesystems. A task has one only until it exits."""
        mounted = await self._images.mounted()
        found = [one for one in self._engine.all() if one.owner is ContainerOwner.STANDALONE or one.id in mounted]
        sizes = await tree_sizes([self._engine.backends.directories.rootfs(one.id, one.owner) for one in found])
        return [
            system.DiskItem(
                name=one.id if one.owner is ContainerOwner.TASK else one.view.name,
                size_bytes=size,
                tasks=[one.id] if one.state is not State.IDLE else [],
                created_at=one.view.created_at,
            )
            for one, size in zip(found, sizes, strict=True)
        ]

    async def _local_volumes(self) -> list[system.DiskItem]:
        return [
            system.DiskItem(
                name=volume.spec.name, size_bytes=volume.size_bytes, tasks=volume.tasks, created_at=volume.created_at
            )
            for volume in await self._member().volumes.listed(sizes=True)
        ]

    async def _copies(self) -> list[system.DiskItem]:
        """The copies of volumes that other nodes use. The user of a copy is its volume, if that still needs it."""
        member = self._member()
        stored = await member.volumes.copies.listed(sizes=True)
        volumes = member.assigned.mirror.every(types.Volume) if stored else ()
        users = {
            one.spec.name: [f"volume {one.spec.name}"] for one in volumes if member.record.node_id in copy_holders(one)
        }
        return [system.DiskItem(name=one.name, size_bytes=one.size_bytes, tasks=users.get(one.name)) for one in stored]

    async def Prune(self, request: system.PruneRequest, context: Any) -> system.PruneResponse:
        """Removes images, the build cache, and the logs of tasks that have exited."""
        until = seconds_of(request.until) if request.HasField("until") else math.inf

        def allowed(created_at: float, labels: Mapping[str, str]) -> bool:
            return created_at < until and all(label_matches(labels, wanted) for wanted in request.labels)

        images = await self._images.prune(every=request.all, allowed=allowed)
        logs = system.Pruned(type="Logs")
        for container in self._engine.all():
            size, changed_at = log_files.size_and_time(container.log_path)
            if size and _is_prunable(container) and allowed(changed_at, container.view.spec.task.container.labels):
                log_files.remove(container.log_path)
                logs.names.append(container.short_name)
                logs.reclaimed_bytes += size
        for archived in await self._log_archive.remove(
            lambda found: (each for each in found if allowed(seconds_of(each.exited_at), each.labels))
        ):
            logs.names.append(archived.task_name)
            logs.reclaimed_bytes += archived.size_bytes
        names = [short_name(image.id, image.names) for image in images.images]
        cache = system.Pruned(
            type="Build Cache",
            names=[record.id[:12] for record in images.cache],
            reclaimed_bytes=sum(record.size_bytes for record in images.cache),
        )
        removed = [system.Pruned(type="Images", names=names, reclaimed_bytes=images.reclaimed_bytes), cache, logs]
        return system.PruneResponse(pruned=[one for one in removed if one.names])


def _is_prunable(container: Container) -> bool:
    """Whether a prune may remove the container's log. A standalone container keeps its log until it is removed."""
    return container.owner is ContainerOwner.TASK and not container.needs_log


def _log(container: Container) -> system.DiskItem:
    size, changed_at = log_files.size_and_time(container.log_path)
    users = [] if _is_prunable(container) else [container.id]
    return system.DiskItem(name=container.short_name, size_bytes=size, tasks=users, created_at=timestamp(changed_at))


def _archived_log(log: ArchivedLog) -> system.DiskItem:
    return system.DiskItem(name=log.task_name, size_bytes=log.size_bytes, created_at=log.exited_at)


def _usage(type_: str, items: list[system.DiskItem]) -> system.DiskUsage:
    return system.DiskUsage(
        type=type_,
        total=len(items),
        active=sum(bool(item.tasks) for item in items),
        size_bytes=sum(item.size_bytes for item in items),
        reclaimable_bytes=sum(item.size_bytes for item in items if not item.tasks),
        items=items,
    )
