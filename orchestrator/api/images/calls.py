"""The calls about the swarm's own images: to publish, list and remove them."""

import re

from swarm.basics.errors import InvalidArgument
from swarm.rpc.servers import current_peer
from swarm.specs.images.references import swarm_name
from swarm.v1 import control_pb2, types_pb2
from swarm.v1 import image_catalog_pb2 as messages
from swarm.v1.image_uploads_pb2 import ListImageHostsRequest, ListImageHostsResponse

from orchestrator.api.calls import Calls, Context, require_written
from orchestrator.api.images import on_nodes
from orchestrator.api.listing import page
from orchestrator.api.nodes.image_hosts import image_hosts
from orchestrator.core.images import catalog, publishing
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.builds import allowed_or_all_build_nodes, image_rights_of_caller
from orchestrator.core.teams.sources import check_image_names_of_teamless_push
from orchestrator.core.teams.visibility import visible_snapshot

_IMAGE_ID = re.compile(r"sha256:[0-9a-f]{64}")
_INPUTS = re.compile(r"([0-9a-f]{64})?")


class ImageCalls(Calls):
    """A part of `ControlService`."""

    async def PublishImage(
        self, request: messages.PublishImageRequest, context: Context
    ) -> messages.PublishImageResponse:
        snapshot = self.store.snapshot()
        names = publishing.validate_and_normalize_names(snapshot, request.names)
        check_image_names_of_teamless_push(snapshot, current_peer(), names)
        if not 0 < len(request.sources) <= publishing.MAX_VARIANTS:
            raise InvalidArgument(f"sources: name 1 to {publishing.MAX_VARIANTS} images, one for each platform")
        if not _INPUTS.fullmatch(request.build_inputs):
            raise InvalidArgument(f"build_inputs: {request.build_inputs[:80]!r} is not 64 hexadecimal digits")
        variants = []
        for source in request.sources:
            if not _IMAGE_ID.fullmatch(source.image_id):
                raise InvalidArgument(f"image_id: {source.image_id[:80]!r} is not `sha256:` and 64 hexadecimal digits")
            node, caller = find_node(snapshot, source.node), current_peer()
            rights = image_rights_of_caller(snapshot, caller)
            variant = await on_nodes.variant_on(node, source.image_id, self.agent_channel, rights)
            variant.image_id = source.image_id  # the caller decides what the names mean, and never a node
            variants.append(variant)
        offered = publishing.image_from_variants(variants)
        offered.bases.extend(publishing.digests_of_images_containing(self.store.snapshot(), request.bases))
        warnings = publishing.hidden_docker_hub_image_warnings(self._seen(), names)
        warnings += publishing.unpinned_service_warnings(self._seen(), names)
        written = await self._write(
            types_pb2.Image,
            request.request_id,
            lambda snapshot: publishing.publish_build(
                snapshot, offered, names, request.build_inputs, self.clock.wall()
            ),
        )
        image = catalog.table(self.store.snapshot()).get(written.id) if written is not None else None
        return messages.PublishImageResponse(image=require_written(image), warnings=warnings)

    async def UnpublishImage(
        self, request: messages.UnpublishImageRequest, context: Context
    ) -> messages.UnpublishImageResponse:
        image = await self._write(
            types_pb2.Image,
            request.request_id,
            lambda snapshot: publishing.unpublish(snapshot, request.name, force=request.force),
        )
        if image is None:  # the request was repeated
            return messages.UnpublishImageResponse()
        snapshot, name = self.store.snapshot(), swarm_name(request.name)
        # A name that stays on a manager's host would be published again.
        await on_nodes.remove_name(snapshot, image, name, self.agent_channel, force=request.force or image.used)
        response = messages.UnpublishImageResponse(digest=image.id)
        if (left := (await on_nodes.newest_named(snapshot, name, self.agent_channel)).variant) is not None:
            node = snapshot.nodes.name_of(left.holders[0].node_id)
            response.warnings.append(
                f"manager {node} still has an image {name}, which services will get; remove it on that host too"
            )
        return response

    async def ListPublishedImages(
        self, request: control_pb2.ListRequest, context: Context
    ) -> messages.ListPublishedImagesResponse:
        caller = current_peer()

        def show(whole: Snapshot) -> messages.ListPublishedImagesResponse:
            snapshot = visible_snapshot(whole, caller)
            images, token = page(catalog.table(snapshot), _order, request.page_size, request.page_token)
            listed = [_listed(snapshot, image) for image in images]
            return messages.ListPublishedImagesResponse(images=listed, next_page_token=token)

        if request.filters or request.stale:
            raise InvalidArgument("the list of the swarm's images takes no filters, and cannot be stale")
        return await run_scan_in_thread_if_large(await self._read(), show)

    async def ListImageHosts(self, request: ListImageHostsRequest, context: Context) -> ListImageHostsResponse:
        caller = current_peer()
        return await run_scan_in_thread_if_large(
            await self._read(), lambda state: image_hosts(allowed_or_all_build_nodes(state, caller), request)
        )


def _order(image: types_pb2.Image) -> tuple[str, str]:
    return "", image.id


def _listed(snapshot: Snapshot, image: types_pb2.Image) -> messages.PublishedImage:
    listed = messages.PublishedImage(image=image, used_as=catalog.name_used_by_revision_or_release(snapshot, image))
    for variant in image.variants:
        holders = sorted(map(node_name, catalog.live_holders(snapshot, variant)))
        nodes = (snapshot.nodes.get(holder.node_id) for holder in variant.holders if holder.confirmed)
        down = sorted(node_name(node) for node in nodes if node and node.status.state != types_pb2.NODE_STATE_READY)
        listed.variants.add(image_id=variant.image_id, holders=holders, down_holders=down)
    for service in catalog.services_with_revision_using(snapshot, image):
        (listed.services if catalog.service_uses_image(snapshot, service, image) else listed.rollback_services).append(
            service.spec.name
        )
    return listed
