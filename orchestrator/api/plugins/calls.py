"""The calls of `Control` about managed plugins."""

import asyncio
from collections.abc import Sequence
from functools import partial

import grpc
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, Unavailable, from_rpc
from swarm.rpc.servers import current_peer
from swarm.specs.images.plugins import privileges
from swarm.specs.images.references import parse_image_reference
from swarm.v1 import control_pb2 as control
from swarm.v1 import plugins_pb2 as plugins
from swarm.v1.node_pb2 import ImageRequest
from swarm.v1.node_pb2_grpc import ImagesStub
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.api.calls import Context, require_written
from orchestrator.api.credentials import own_auth
from orchestrator.api.images.trust import TrustCalls
from orchestrator.api.plugins import changes
from orchestrator.api.services.image_configs import REGISTRY_TIMEOUT
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Change, Snapshot, kinds

POLL_PERIOD = 0.2  # seconds


class PluginCalls(TrustCalls):
    async def ListPlugins(self, request: plugins.ListPluginsRequest, context: Context) -> plugins.ListPluginsResponse:
        snapshot = await self._read()
        found = sorted(snapshot.table(kinds.PLUGIN), key=lambda plugin: plugin.spec.name)
        return plugins.ListPluginsResponse(plugins=[changes.summary(snapshot, plugin) for plugin in found])

    async def GetPlugin(self, request: plugins.GetPluginRequest, context: Context) -> plugins.PluginSummary:
        deadline = self.clock.monotonic() + request.wait_seconds
        while True:
            snapshot = await self._read()
            found = changes.summary(snapshot, changes.find_plugin(snapshot, request.reference))
            if self.clock.monotonic() >= deadline or not any(node.pending for node in found.nodes):
                return found
            await asyncio.sleep(POLL_PERIOD)

    async def CheckPlugin(self, request: plugins.CheckPluginRequest, context: Context) -> plugins.CheckPluginResponse:
        resolved = await self._resolve_plugin(request.image)
        return plugins.CheckPluginResponse(privileges=privileges(resolved.config))

    async def InstallPlugin(self, request: plugins.InstallPluginRequest, context: Context) -> plugins.ChangedPlugin:
        resolved = await self._resolve_plugin(request.image)
        decide = partial(changes.install, request=request, resolved=resolved, id_=self.ids())
        warnings = await self._admit_changes(request.request_id, decide)
        written = await self._write(plugins.Plugin, request.request_id, decide)
        return plugins.ChangedPlugin(name=require_written(written).spec.name, warnings=warnings)

    async def UpdatePlugin(self, request: plugins.UpdatePluginRequest, context: Context) -> plugins.ChangedPlugin:
        before = changes.find_plugin(await self._read(), request.reference).spec
        resolved = await self._resolve_plugin(request.image) if request.image else None
        volumes = await self._volumes_of(before) if before.enabled and not request.force else ()
        decide = partial(changes.update, request=request, resolved=resolved, volumes=volumes)
        warnings = await self._admit_changes(request.request_id, decide)
        warnings += [
            f"the new version has no setting {key}" for key in changes.dropped_settings(before, resolved or before)
        ]
        await self._write(plugins.Plugin, request.request_id, decide)
        return plugins.ChangedPlugin(name=before.name, warnings=warnings)

    async def RemovePlugin(self, request: control.RemoveRequest, context: Context) -> control.RemoveResponse:
        if self._replayed(plugins.Plugin, request.request_id):
            return control.RemoveResponse(id=request.reference)
        found = changes.find_plugin(await self._read(), request.reference)
        volumes = () if request.force else await self._volumes_of(found.spec)

        def decide(snapshot: Snapshot) -> list[Change]:
            return changes.remove(snapshot, changes.find_plugin(snapshot, found.id), volumes, force=request.force)

        await self._write(plugins.Plugin, request.request_id, decide)
        return control.RemoveResponse(id=found.id)

    async def _volumes_of(self, plugin: plugins.PluginSpec) -> Sequence[control.VolumeSummary]:
        """Asks the nodes for the plugin's volumes, because only they know their standalone containers."""
        request = control.ListVolumesRequest(filters=[control.Filter(key="driver", value=plugin.name)])
        return (await self._volumes.listed(self.store.snapshot(), request, current_peer())).volumes

    async def _resolve_plugin(self, image: str) -> plugins.PluginSpec:
        """Asks the registry for the digest and the configuration. Raises SwarmError."""
        snapshot = await self._read()
        registry = parse_image_reference(image).qualified(require_cluster(snapshot).spec.default_registry).registry
        auth = own_auth(snapshot, "", LoginSpec(), registry)
        request = ImageRequest(reference=image, registry_auth=auth, with_config=True)
        agent = ImagesStub(self.agent_channel(find_node(snapshot, self.node_id)))
        try:
            found = await agent.Resolve(request, timeout=REGISTRY_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            cause = from_rpc(error, f"the registry of {image}")
            # A client would try again with another manager.
            raise (
                FailedPrecondition(str(cause)) if isinstance(cause, Unavailable | DeadlineExceeded) else cause
            ) from error
        from orchestrator.docker.plugins import read_config  # most swarms have no plugin

        config = read_config(image, found.config)
        return plugins.PluginSpec(image=found.reference, image_digest=found.digest, config=config)
