"""The calls about the cluster as a whole: its settings, tokens, CA, certificates, unlock key and backups."""

import asyncio
from collections.abc import AsyncIterator
from copy import deepcopy

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotLeader
from swarm.identity.peers import Role
from swarm.identity.tokens import new_secret
from swarm.network.addresses import join_address
from swarm.rpc.servers import current_peer
from swarm.rules.feature_levels import OLDEST
from swarm.specs.https.console import console_spec
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api import views
from orchestrator.api.calls import Calls, Context, require_written
from orchestrator.api.services.port_conflicts import check_proxy_ports
from orchestrator.api.site_calls import (
    check_acme_change,
    check_address_change,
    check_console_change,
    check_proxy_constraints,
    constraint_warnings,
)
from orchestrator.core.identity import rotation, unlock_key
from orchestrator.core.identity.authority import Subject, join_token
from orchestrator.core.identity.certificates import (
    check_may_allow_remote_raft_snapshots,
    check_may_save_raft_snapshot,
    record_certificate,
    revoke_certificates,
)
from orchestrator.core.identity.membership import manager_addresses, require_cluster, split_advertised_address
from orchestrator.core.identity.named_proxies import check_host_name_is_unambiguous, resolve_proxy_host_names
from orchestrator.core.identity.signing import create_replacement_ca, sign
from orchestrator.core.images import catalog
from orchestrator.core.objects import backups
from orchestrator.core.objects.encryption import check_encryption_change
from orchestrator.core.services.guard_warnings import login_without_console_warnings, trusted_subnet_warnings
from orchestrator.core.services.resuming import restart_updates_after_isolation
from orchestrator.core.services.routes import check_route_secrets
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.hidden import without_hidden_fields
from orchestrator.core.teams.visibility import hide_private_fields
from orchestrator.features.findings.network.encryption import mesh_progress
from orchestrator.validation.clusters import check_cleanup_change, check_cluster_spec

_CERTIFICATE_ROLES = {"admin": Role.ADMIN, "viewer": Role.VIEWER, "server": Role.SERVER}
_KEPT_IF_UNSET = ("encryption", "safe_updates", "patch_layers", "team_limits")  # only an explicit value turns them off


class ClusterCalls(Calls):
    """A part of `ControlService`."""

    async def GetInfo(self, request: control_pb2.GetInfoRequest, context: Context) -> control_pb2.GetInfoResponse:
        return views.info(self._seen(), self.consensus.status(), self.node_id, self.version)

    async def GetCluster(
        self, request: control_pb2.GetClusterRequest, context: Context
    ) -> control_pb2.GetClusterResponse:
        snapshot = await self._read()
        cluster = without_hidden_fields(require_cluster(snapshot))
        if cluster.feature_level < OLDEST:  # the migration is about to raise it, and clients would refuse the swarm
            raise NotLeader("the leader has not yet converted the data of an earlier version; repeat in a moment")
        response = control_pb2.GetClusterResponse(
            cluster=cluster, rotation=rotation.progress(snapshot), mesh_progress=mesh_progress(snapshot)
        )
        hide_private_fields([response.cluster], current_peer())
        return response

    async def UpdateCluster(
        self, request: control_pb2.UpdateClusterRequest, context: Context
    ) -> control_pb2.UpdateClusterResponse:
        check_cluster_spec(request.spec)
        old_proxy = require_cluster(self.store.snapshot()).spec.proxy
        added = [subnet for subnet in request.spec.proxy.trusted if subnet not in old_proxy.trusted]
        old_console, console = map(console_spec, (require_cluster(self.store.snapshot()).spec, request.spec))
        warnings: list[str] = []
        if console.routes and console != old_console:
            await asyncio.to_thread(check_route_secrets, self.store.snapshot(), console, old_console)
            warnings += await check_proxy_ports(self.store.snapshot(), self.agent_channel)

        def decide(snapshot: Snapshot) -> list[Change]:
            cluster = copy_of(require_cluster(snapshot))
            check_may_allow_remote_raft_snapshots(cluster.spec, request.spec, current_peer())
            backups.check_swarm_backup_plan(snapshot, cluster.spec, request.spec, current_peer())
            check_acme_change(snapshot, cluster.spec.acme, request.spec.acme)
            check_address_change(snapshot, cluster.spec.proxy, request.spec.proxy)
            check_console_change(snapshot, cluster.spec, request.spec)
            if request.spec.data_path_port != cluster.spec.data_path_port:
                raise InvalidArgument("data_path_port: only `swarm init` chooses it; it cannot change")
            before = require_cluster(snapshot).spec
            check_cleanup_change(before, request.spec)
            cluster.spec.CopyFrom(_with_kept_settings(before, request.spec))
            check_encryption_change(snapshot, before, cluster.spec)
            for named in resolve_proxy_host_names(cluster, snapshot.nodes):
                check_host_name_is_unambiguous(named)
            check_proxy_constraints(snapshot, cluster)
            cluster.meta.version = request.version
            return [
                Update(unlock_key.update_unlock_key(cluster)),
                *restart_updates_after_isolation(snapshot, cluster, self.clock.wall()),
            ]

        written = await self._write(types_pb2.Cluster, request.request_id, decide)
        after = self.store.snapshot()
        warnings += trusted_subnet_warnings(after, added)
        warnings += constraint_warnings(after, old_proxy)
        if console != old_console:
            warnings += login_without_console_warnings(after, (service.spec for service in after.services.routed()))
            await self.until_served(console)
        return control_pb2.UpdateClusterResponse(
            cluster=without_hidden_fields(require_written(written)), warnings=warnings
        )

    async def GetJoinTokens(
        self, request: control_pb2.GetJoinTokensRequest, context: Context
    ) -> control_pb2.GetJoinTokensResponse:
        return _tokens(await self._read(), self.enrolment_port)

    async def RotateJoinToken(
        self, request: control_pb2.RotateJoinTokenRequest, context: Context
    ) -> control_pb2.GetJoinTokensResponse:
        if request.role not in (types_pb2.NODE_ROLE_WORKER, types_pb2.NODE_ROLE_MANAGER):
            raise InvalidArgument("role: say whose token to rotate, worker or manager")

        def decide(snapshot: Snapshot) -> list[Change]:
            cluster = copy_of(require_cluster(snapshot))
            if request.role == types_pb2.NODE_ROLE_MANAGER:
                cluster.join_secrets.manager = new_secret()
            else:
                cluster.join_secrets.worker = new_secret()
            return [Update(cluster)]

        await self._write(types_pb2.Cluster, request.request_id, decide)
        return _tokens(self.store.snapshot(), self.enrolment_port)

    async def RotateAuthority(
        self, request: control_pb2.RotateAuthorityRequest, context: Context
    ) -> control_pb2.RotateAuthorityResponse:
        before = require_cluster(await self._read())
        if self._replayed(types_pb2.Cluster, request.request_id) is None:
            rotation.check_may_rotate(self.store.snapshot())
        now = self.clock.wall()
        ca = await create_replacement_ca(before, request.certificate_pem, request.private_key_pem, now=now)

        def decide(snapshot: Snapshot) -> list[Change]:
            rotation.check_may_rotate(snapshot)
            cluster = copy_of(require_cluster(snapshot))
            if cluster.ca != before.ca:
                raise FailedPrecondition("the CA was rotated meanwhile")
            rotation.begin_rotation(snapshot, cluster, ca)
            return [Update(cluster)]

        written = require_written(await self._write(types_pb2.Cluster, request.request_id, decide))
        ending = [each for each in written.certificates if not each.HasField("revoked_at")]
        return control_pb2.RotateAuthorityResponse(ending=ending)

    async def GetUnlockKey(
        self, request: control_pb2.GetUnlockKeyRequest, context: Context
    ) -> control_pb2.UnlockKeyResponse:
        return _unlock_key(await self._read())

    async def RotateUnlockKey(
        self, request: control_pb2.RotateUnlockKeyRequest, context: Context
    ) -> control_pb2.UnlockKeyResponse:
        def decide(snapshot: Snapshot) -> list[Change]:
            cluster = copy_of(require_cluster(snapshot))
            if not cluster.spec.autolock:
                raise FailedPrecondition(
                    "the managers are not locked, so there is no unlock key; `swarmctl swarm update --autolock=true` makes one"
                )
            return [Update(unlock_key.update_unlock_key(cluster, rotate=True))]

        await self._write(types_pb2.Cluster, request.request_id, decide)
        return _unlock_key(self.store.snapshot())

    async def IssueCertificate(
        self, request: control_pb2.IssueCertificateRequest, context: Context
    ) -> control_pb2.IssueCertificateResponse:
        if request.role not in _CERTIFICATE_ROLES:
            raise InvalidArgument(f"role: {request.role!r} is not known; say admin, viewer or server")
        subject = Subject(request.name, _CERTIFICATE_ROLES[request.role], tuple(request.addresses))
        cluster = require_cluster(await self._read())
        now = self.clock.wall()
        chain = await sign(cluster, request.csr_pem, subject, now=now)

        def decide(snapshot: Snapshot) -> list[Change]:
            cluster = copy_of(require_cluster(snapshot))
            record_certificate(cluster, chain, request.role, now)
            return [Update(cluster)]

        await self._write(types_pb2.Cluster, "", decide)
        return control_pb2.IssueCertificateResponse(certificate_pem=chain, ca_pem=cluster.ca.certificate_pem)

    async def RevokeCertificate(
        self, request: control_pb2.RevokeCertificateRequest, context: Context
    ) -> control_pb2.RevokeCertificateResponse:
        revoked: list[types_pb2.IssuedCertificate] = []

        def decide(snapshot: Snapshot) -> list[Change]:
            cluster = copy_of(require_cluster(snapshot))
            revoked[:] = revoke_certificates(cluster, request.reference, self.clock.wall())
            return [Update(cluster)]

        await self._write(types_pb2.Cluster, request.request_id, decide)
        return control_pb2.RevokeCertificateResponse(certificates=revoked)

    async def SaveSnapshot(
        self, request: control_pb2.SaveSnapshotRequest, context: Context
    ) -> AsyncIterator[control_pb2.SnapshotChunk]:
        from orchestrator.api.images import saving  # loads tarfile

        check_may_save_raft_snapshot(require_cluster(await self._read()), current_peer())
        async for data in self.save_snapshot():
            yield control_pb2.SnapshotChunk(data=data)
        snapshot = self.store.snapshot()
        archive = saving.ImageArchive(snapshot, self.agent_channel)
        if request.images:
            async for data in archive.chunks():
                yield control_pb2.SnapshotChunk(images=data)
        if names := sorted(
            {catalog.name_used_by_revision_or_release(snapshot, image) for image in saving.used_images(snapshot)}
        ):
            yield control_pb2.SnapshotChunk(own_images=names, left_out=archive.left_out)


def _tokens(snapshot: Snapshot, enrolment_port: int) -> control_pb2.GetJoinTokensResponse:
    cluster = require_cluster(snapshot)
    ca_pem = cluster.ca.certificate_pem
    return control_pb2.GetJoinTokensResponse(
        worker=join_token(ca_pem, cluster.join_secrets.worker),
        manager=join_token(ca_pem, cluster.join_secrets.manager),
        addresses=[
            join_address(split_advertised_address(address)[0], enrolment_port)
            for address in manager_addresses(snapshot)
        ],
        firewall=cluster.spec.firewall,
    )


def _unlock_key(snapshot: Snapshot) -> control_pb2.UnlockKeyResponse:
    return control_pb2.UnlockKeyResponse(unlock_key=unlock_key.text_of(require_cluster(snapshot).unlock_key))


def _with_kept_settings(stored: types_pb2.ClusterSpec, asked: types_pb2.ClusterSpec) -> types_pb2.ClusterSpec:
    """The spec to store."""
    spec = deepcopy(asked)
    given = {field.name for field, _ in spec.ListFields()}
    for field, value in stored.ListFields():
        if field.name in _KEPT_IF_UNSET and field.name not in given:
            spec.MergeFrom(types_pb2.ClusterSpec(**{field.name: value}))
    return spec
