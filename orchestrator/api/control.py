"""The gRPC service `Control`, which users and tools call to manage the cluster.

The calls about the cluster, images, services and stacks have their own modules; the others are here. They only read and
commit (see `calls`): the other modules of this package decide what to change.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import aclosing, suppress
from typing import Any

import grpc
from swarm.basics.clock import duration, timestamp
from swarm.basics.errors import NotLeader, SwarmError
from swarm.basics.packing import packed
from swarm.rpc.servers import RpcServer, current_peer
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.control_pb2_grpc import ControlStub, add_ControlServicer_to_server

from orchestrator.api import generic, lists, related, views
from orchestrator.api.age_keys import AgeKeyCalls
from orchestrator.api.calls import WRITE_TIMEOUT, Context, require_written
from orchestrator.api.cluster_calls import ClusterCalls
from orchestrator.api.credentials import ask_registry
from orchestrator.api.forwarding.forwarder import ServedBy
from orchestrator.api.images.calls import ImageCalls
from orchestrator.api.members import with_member_checks
from orchestrator.api.nodes import changes as nodes
from orchestrator.api.nodes.losses import removal_warnings
from orchestrator.api.plugins.calls import PluginCalls
from orchestrator.api.restores.calls import RestoreCalls
from orchestrator.api.site_calls import SiteCalls
from orchestrator.api.stacks.image_updates import ImageUpdates
from orchestrator.api.volumes import moves, promotion
from orchestrator.core.objects import backups, networks, plain
from orchestrator.core.queries.lookup import find, find_network, find_node, find_task
from orchestrator.core.store import Change, Snapshot, kinds
from orchestrator.core.store.hidden import without_hidden_fields
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.visibility import hide_private_fields
from orchestrator.core.volumes.given_volumes import record_given_volumes
from orchestrator.core.volumes.patterns import pattern_for
from orchestrator.validation.clusters import check_node_spec
from orchestrator.validation.networks import check_network_spec

log = logging.getLogger(__name__)

_ROUTES = {
    "GetInfo": ServedBy.ANYWHERE,
    "ListServiceHealth": ServedBy.ANYWHERE,
    "WatchService": ServedBy.LEADER_RESUMED,
    "WatchRelease": ServedBy.LEADER_RESUMED,
    "ServiceLogs": ServedBy.ANYWHERE_IF_FOUND,
}

REPORT_TIMEOUT = 30.0  # seconds for a node to report that a volume is gone


class ControlService(AgeKeyCalls, ClusterCalls, ImageCalls, PluginCalls, ImageUpdates, RestoreCalls, SiteCalls):
    """The servicer."""

    def register(self, server: RpcServer) -> None:
        """Serves all methods on `server`."""
        self.forwarder.register(server, add_ControlServicer_to_server, with_member_checks(self, self.store), _ROUTES)

    # -------------------------------------------------------------------------------------------------------------- nodes

    async def ListNodes(self, request: control_pb2.ListRequest, context: Context) -> control_pb2.ListNodesResponse:
        found = await self._shown(request, lambda each: lists.list_nodes(each, self.consensus.status(), request))
        hide_private_fields(found.nodes, current_peer())
        return found

    async def GetNode(self, request: control_pb2.GetRequest, context: Context) -> control_pb2.GetNodeResponse:
        def show(snapshot: Snapshot) -> control_pb2.GetNodeResponse:
            response = control_pb2.GetNodeResponse(node=find_node(snapshot, request.reference))
            if request.with_related:
                related.attach(response, related.of_nodes(snapshot, views.members(self.consensus.status())))
            return response

        found = await self._shown(request, show, of_one=True)
        hide_private_fields([found.node], current_peer())
        return found

    async def UpdateNode(
        self, request: control_pb2.UpdateNodeRequest, context: Context
    ) -> control_pb2.UpdateNodeResponse:
        check_node_spec(request.spec)

        def decide(snapshot: Snapshot) -> list[Change]:
            node = find_node(snapshot, request.reference)
            return nodes.update_node(node, request.spec, request.version, self.consensus.status(), snapshot)

        written = await self._write(types_pb2.Node, request.request_id, decide)
        return control_pb2.UpdateNodeResponse(node=written or find_node(self.store.snapshot(), request.reference))

    async def RemoveNode(
        self, request: control_pb2.RemoveNodeRequest, context: Context
    ) -> control_pb2.RemoveNodeResponse:
        response = control_pb2.RemoveNodeResponse(id=request.reference)

        def decide(snapshot: Snapshot) -> list[Change]:
            node = find_node(snapshot, request.reference, to_remove=True)
            response.id, response.warnings[:] = node.id, removal_warnings(snapshot, node)
            status = self.consensus.status()
            return nodes.remove_node(snapshot, node, status, self.clock.wall(), force=request.force)

        await self._write(types_pb2.Node, request.request_id, decide)
        return response

    async def TransferLeadership(
        self, request: control_pb2.TransferLeadershipRequest, context: Context
    ) -> control_pb2.TransferLeadershipResponse:
        snapshot = await self._read()
        node = find_node(snapshot, request.reference)
        if node.id == self.node_id:
            return control_pb2.TransferLeadershipResponse()
        nodes.check_can_lead(snapshot, node, self.consensus.status())
        await self.consensus.transfer_leadership(node.id, timeout=WRITE_TIMEOUT)
        # The forwarder now asks the new leader. So the call succeeds only if the chosen node has won the election.
        raise NotLeader("this manager has handed over its leadership")

    # -------------------------------------------------------------------------------------------------------------- tasks

    async def ListTasks(self, request: control_pb2.ListTasksRequest, context: Context) -> control_pb2.ListTasksResponse:
        return await self._shown(request, lambda snapshot: lists.list_tasks(snapshot, request, self.clock.wall()))

    async def GetTask(self, request: control_pb2.GetRequest, context: Context) -> control_pb2.GetTaskResponse:
        def show(snapshot: Snapshot) -> control_pb2.GetTaskResponse:
            task = find_task(snapshot, request.reference)
            revision = snapshot.revisions.get(task.revision_id)
            names = lists.names_of(snapshot, task, self.clock.wall())
            response = control_pb2.GetTaskResponse(task=task, revision=revision, names=names)
            if request.with_related:
                related.attach(response, related.of_tasks(snapshot, [task]))
            return response

        return await self._shown(request, show, of_one=True)

    # ----------------------------------------------------------------------------------------------------------- networks

    async def CreateNetwork(
        self, request: control_pb2.CreateNetworkRequest, context: Context
    ) -> control_pb2.CreateNetworkResponse:
        check_network_spec(request.spec)
        written = await self._write(
            types_pb2.Network,
            request.request_id,
            lambda snapshot: networks.create_network(snapshot, request.spec, ids=self.ids),
        )
        return control_pb2.CreateNetworkResponse(network=require_written(written))

    async def ListNetworks(
        self, request: control_pb2.ListRequest, context: Context
    ) -> control_pb2.ListNetworksResponse:
        return await self._shown(request, lambda snapshot: lists.list_networks(snapshot, request))

    async def GetNetwork(self, request: control_pb2.GetRequest, context: Context) -> control_pb2.GetNetworkResponse:
        def show(snapshot: Snapshot) -> control_pb2.GetNetworkResponse:
            network = find_network(snapshot, request.reference)
            if request.brief:
                return control_pb2.GetNetworkResponse(network=network)
            response = control_pb2.GetNetworkResponse(network=network, tasks=lists.tasks_on(snapshot, network))
            if seconds := networks.stop_timeout_of_blocking_tasks(snapshot, network):
                response.leave_timeout.CopyFrom(duration(seconds))
            return response

        return await self._shown(request, show, of_one=True)

    async def RemoveNetwork(self, request: control_pb2.RemoveRequest, context: Context) -> control_pb2.RemoveResponse:
        response = control_pb2.RemoveResponse(id=request.reference)

        def decide(snapshot: Snapshot) -> list[Change]:
            network = find_network(snapshot, request.reference)
            response.id = network.id
            return networks.remove_network(snapshot, network, force=request.force)

        await self._write(types_pb2.Network, request.request_id, decide)
        return response

    # ------------------------------------------------------------------------------------------ every other kind: plain calls

    async def CreateObject(
        self, request: control_pb2.CreateObjectRequest, context: Context
    ) -> control_pb2.ObjectResponse:
        kind = generic.called("CreateObject", request.kind)
        written = await self._write(
            kind.message,
            request.request_id,
            lambda snapshot: plain.create_object(snapshot, kind, request.spec, ids=self.ids),
            about=request,
        )
        return control_pb2.ObjectResponse(object=packed(without_hidden_fields(require_written(written))))

    async def ListObjects(self, request: control_pb2.ListRequest, context: Context) -> control_pb2.ListObjectsResponse:
        kind = generic.called("ListObjects", request.kind)
        return await self._shown(request, lambda snapshot: generic.list_objects(snapshot, kind, request))

    async def GetObject(self, request: control_pb2.GetRequest, context: Context) -> control_pb2.ObjectResponse:
        kind = generic.called("GetObject", request.kind)

        def show(snapshot: Snapshot) -> control_pb2.ObjectResponse:
            return control_pb2.ObjectResponse(
                object=packed(without_hidden_fields(find(snapshot, kind, request.reference)))
            )

        return await self._shown(request, show, of_one=True)

    async def UpdateObject(
        self, request: control_pb2.UpdateObjectRequest, context: Context
    ) -> control_pb2.ObjectResponse:
        kind = generic.called("UpdateObject", request.kind)
        written = await self._write(
            kind.message,
            request.request_id,
            lambda snapshot: plain.update_object_for_user(snapshot, kind, request, ids=self.ids),
            about=request,
        )
        current = written or find(self.store.snapshot(), kind, request.reference)
        return control_pb2.ObjectResponse(object=packed(without_hidden_fields(current)))

    async def RemoveObject(self, request: control_pb2.RemoveRequest, context: Context) -> control_pb2.RemoveResponse:
        kind = generic.called("RemoveObject", request.kind)
        response = control_pb2.RemoveResponse(id=request.reference)

        def decide(snapshot: Snapshot) -> list[Change]:
            found = find(snapshot, kind, request.reference)
            response.id, response.warnings[:] = found.id, plain.removal_warnings(snapshot, kind, found)
            return plain.remove_object_for_user(snapshot, kind, found, force=request.force)

        await self._write(kind.message, request.request_id, decide)
        return response

    async def CheckLogin(self, request: types_pb2.LoginSpec, context: Context) -> control_pb2.CheckLoginResponse:
        await ask_registry(request, self.agent_channel(find_node(self.store.snapshot(), self.node_id)))
        return control_pb2.CheckLoginResponse()

    # ------------------------------------------------------------------------------------------------------------ volumes

    async def ListVolumes(
        self, request: control_pb2.ListVolumesRequest, context: Context
    ) -> control_pb2.ListVolumesResponse:
        return await self._volumes.listed(await self._read(), request, current_peer())

    async def RemoveVolume(
        self, request: control_pb2.RemoveVolumeRequest, context: Context
    ) -> control_pb2.RemoveVolumeResponse:
        response = await self._volumes.removed(await self._read(), request)
        if not request.node and pattern_for(self.store.snapshot(), request.name):
            await self._until_unreported(request.name, response.nodes)
        declared = self.store.snapshot().table(kinds.VOLUME).by_name(request.name)
        if declared is not None and not request.node:
            remove = control_pb2.RemoveRequest(kind="volume", reference=declared.id, request_id=request.request_id)
            await self.RemoveObject(remove, context)
        return response

    async def _until_unreported(self, volume: str, nodes: Collection[str]) -> None:
        """Waits briefly until these nodes no longer report the volume.

        A pattern would declare a removed volume again while the last report of its node still has it."""
        with self.store.changes(kinds.NODE) as watch, suppress(TimeoutError):
            async with asyncio.timeout(REPORT_TIMEOUT):
                while any(node_name(node) in nodes for node in self.store.snapshot().nodes.with_volume(volume)):
                    await watch.next()

    async def RemoveVolumeCopy(
        self, request: control_pb2.RemoveVolumeRequest, context: Context
    ) -> control_pb2.RemoveVolumeResponse:
        return await self._volumes.removed_copy(await self._read(), request)

    async def PromoteVolume(
        self, request: control_pb2.PromoteVolumeRequest, context: Context
    ) -> control_pb2.PromoteVolumeResponse:
        is_for_slots = promotion.releases_slots(await self._read(), request)
        kind: type[Any] = types_pb2.Service if is_for_slots else types_pb2.Volume
        response = control_pb2.PromoteVolumeResponse()

        def decide(snapshot: Snapshot) -> list[Change]:
            changes = promotion.promote(snapshot, request, self.clock.wall(), ids=self.ids)
            response.taken_along[:] = promotion.taken_along(changes)
            return changes

        response.object.CopyFrom(packed(require_written(await self._write(kind, request.request_id, decide))))
        return response

    async def MoveVolume(
        self, request: control_pb2.MoveVolumeRequest, context: Context
    ) -> control_pb2.MoveVolumeResponse:
        response = control_pb2.MoveVolumeResponse()

        def decide(snapshot: Snapshot) -> list[Change]:
            changes, planned = moves.move_volume(snapshot, request, self.clock.wall(), ids=self.ids)
            response.CopyFrom(planned)
            return changes

        if request.dry_run:
            decide(await self._read())
        else:
            await self._write(types_pb2.Volume, request.request_id, decide)
            if not response.volumes:  # the request may have been repeated
                decide(self.store.snapshot())
        return response

    async def ListDepartures(
        self, request: control_pb2.GetRequest, context: Context
    ) -> control_pb2.ListDeparturesResponse:
        now = self.clock.wall()
        return await self._shown(request, lambda snapshot: moves.list_departures(snapshot, request.reference, now))

    async def ListBackups(
        self, request: control_pb2.ListBackupsRequest, context: Context
    ) -> control_pb2.ListBackupsResponse:
        return await self._volumes.backups(await self._read(), request, self.node_id)

    async def RequestBackup(
        self, request: control_pb2.RequestBackupRequest, context: Context
    ) -> control_pb2.ObjectResponse:
        written = await self._write(
            types_pb2.Volume, request.request_id, lambda snapshot: backups.request_backup(snapshot, request.volume)
        )
        return control_pb2.ObjectResponse(object=packed(require_written(written)))

    async def TransferVolume(
        self, requests: AsyncIterator[control_pb2.VolumeTransfer], context: Context
    ) -> AsyncIterator[control_pb2.VolumeTransfer]:
        async def on_restored(start: control_pb2.VolumeTransfer.Start, node_id: str) -> None:
            report = control_pb2.ReportRestoreRequest(volume=start.name, node_id=node_id)
            if start.HasField("backup_at") and start.backup_id and not start.apart:
                report.rewind.CopyFrom(types_pb2.Rewind(to=start.backup_at, at=timestamp(self.clock.wall())))
            try:
                await self._tell_leader(report)
            except (SwarmError, grpc.aio.AioRpcError) as error:  # the volume is restored all the same
                log.warning("cannot record the restore of the volume %s: %s", start.name, error)

        async with aclosing(self._volumes.transferred(self.store.snapshot(), requests, on_restored)) as responses:
            async for response in responses:
                yield response

    async def _tell_leader(self, report: control_pb2.ReportRestoreRequest) -> None:
        """Has the leader record a restore. Any manager serves a transfer, but only the leader can write."""
        if not _restored(self.store.snapshot(), report):
            return
        if (channel := await self.forwarder.leader_channel()) is None:
            await self.transactions.update(lambda snapshot: _restored(snapshot, report))
        else:
            await ControlStub(channel).ReportRestore(report, timeout=WRITE_TIMEOUT)

    async def ReportRestore(
        self, request: control_pb2.ReportRestoreRequest, context: Context
    ) -> control_pb2.ReportRestoreResponse:
        await self.transactions.update(lambda snapshot: _restored(snapshot, request))
        return control_pb2.ReportRestoreResponse()


def _restored(snapshot: Snapshot, report: control_pb2.ReportRestoreRequest) -> list[Change]:
    rewound = (
        backups.record_restore_from_backup(snapshot, report.volume, report.rewind) if report.HasField("rewind") else []
    )
    return [*record_given_volumes(snapshot, report.node_id, [report.volume]), *rewound]
