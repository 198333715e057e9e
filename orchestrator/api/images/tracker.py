"""The gRPC service `ImageTracker`. `orchestrator.core.images.tracker` decides; this module waits, and asks agents.

The leader does not know which images the nodes store. It learns holders from the catalog, from running tasks and from the
nodes that finish a download. Only if neither these nor the registry deliver does it ask all agents.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import KW_ONLY, dataclass
from typing import Any

import grpc
from swarm.basics.clock import Clock
from swarm.basics.errors import PermissionDenied, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.rpc.servers import current_peer
from swarm.specs.images.references import parse_image_reference, swarm_name
from swarm.v1 import image_peers_pb2 as messages
from swarm.v1.image_peers_pb2_grpc import ImagePeersStub, ImageTrackerServicer, ImageTrackerStub
from swarm.v1.types_pb2 import Node

from orchestrator.api.forwarding.channels import agent_address
from orchestrator.api.nodes.agents import AgentChannel, map_limited
from orchestrator.core.images import catalog
from orchestrator.core.images.tracker import ImageKey, SourceAdvice, Tracker, request_period_for
from orchestrator.core.images.tracker_rights import (
    digest_and_its_indexes,
    has_same_architecture,
    likely_holders,
    may_fetch_image,
    variant_for_node,
)
from orchestrator.core.queries.advice import node_reference
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.failover_images import service_ids_needing_images

log = logging.getLogger(__name__)

CALL_TIMEOUT = 3.0  # seconds for an agent to say whether it has an image, and for the leader to grant a permit
ENOUGH_HOLDERS = 8  # a search ends when it has found these; more than one, because a worker may lie
SEARCH_PAUSE = 5  # periods between two searches for one image
PERMIT_PERIOD = 3.0  # seconds between two renewals of a permit
PERMIT_VALIDITY = 10.0
SWEEP_PERIOD = 60.0
MAX_COMPLAINTS = 64  # failed peers that are read from one request
MAX_MISSES = 4  # waiting nodes without news, after which the others are left to their next call

type _Queue = dict[asyncio.Future[messages.ImageAdvice], tuple[str, messages.LocateImageRequest]]  # with the node's id


@dataclass
class _Search:
    task: asyncio.Task[None]
    repeat_at: float


@dataclass(eq=False)
class TrackerService(ImageTrackerServicer):
    """Tells nodes where to get images. `has_image` asks a node's agent for a digest. The leader runs `run`."""

    snapshot: Callable[[], Snapshot]
    has_image: Callable[[Node, str], Awaitable[bool]]
    _: KW_ONLY
    clock: Clock

    def __post_init__(self) -> None:
        self._tracker = Tracker(self._can_send)
        self._permits: dict[str, float] = {}  # node id → until when
        self._searches: dict[ImageKey, _Search] = {}
        self._waiting: dict[str, _Queue] = {}  # by digest

    async def run(self) -> None:
        """Forgets what is no longer needed, and everything when the leadership ends."""
        self._tracker = Tracker(self._can_send, self.clock.monotonic())
        try:
            while True:
                await asyncio.sleep(SWEEP_PERIOD)
                now = self.clock.monotonic()
                self._tracker.forget_unused(now)
                self._permits = {node_id: until for node_id, until in self._permits.items() if now < until}
                self._searches = {key: each for key, each in self._searches.items() if self._tracker.is_tracking(key)}
        finally:
            searches, self._searches, self._tracker = self._searches, {}, Tracker(self._can_send)
            await cancel_and_wait(*(search.task for search in searches.values()))

    async def Locate(self, request: messages.LocateImageRequest, context: Any) -> messages.ImageAdvice:
        return await self.locate(current_peer().name, request)

    async def locate(self, node_id: str, request: messages.LocateImageRequest) -> messages.ImageAdvice:
        """Advises a node on an image.

        If the node has nothing to do, this waits for up to a period. Raises SwarmError if the node must help itself."""
        del request.failed_peers[:-MAX_COMPLAINTS]
        response = self._respond(node_id, request)
        busy = request.peer_id or request.pull in (request.PULL_RUNNING, request.PULL_STALLED)
        if request.outcome or request.unpacking or request.failed_peers or request.pull == request.PULL_FAILED:
            self._wake()
        if request.repeated and not (busy or request.outcome or _is_news(response)):
            return await self._wait(node_id, request, response.period)
        return response

    def _respond(self, node_id: str, request: messages.LocateImageRequest) -> messages.ImageAdvice:
        snapshot, node, digest, now = self.snapshot(), self._member(node_id), request.digest, self.clock.monotonic()
        response = messages.ImageAdvice(period=request_period_for(len(snapshot.nodes)))
        own, key = catalog.by_digest(snapshot, digest) is not None, ImageKey(digest, node.description.architecture)
        if not self._may_have(node, digest):
            if not own:
                raise PermissionDenied(f"node {node_name(node)} has no task with the image {digest}")
            response.refusal = _refusal(snapshot, node, "NAME")
            return response
        if not self._tracker.is_tracking(key):
            holders = likely_holders(snapshot, node, digest, self._failover_services(node, digest))
            self._tracker.add_holders(key, sorted(holders), now)
        if own:
            self._add_catalog(response.own, node, key)
        advice = self._tracker.advise(key, node_id, request, now, period=response.period, own=own)
        if advice.needs_holders and self._searching(key, node, response.period, any_architecture=own):
            advice = SourceAdvice()
        response.pull, response.exhausted = advice.pull, advice.exhausted
        if (peer := snapshot.nodes.get(advice.peer_id)) is not None:
            address = agent_address(peer, from_behind_nat=node.behind_nat)
            response.peer.MergeFrom(messages.ImagePeer(node_id=peer.id, name=node_name(peer), address=address))
        return response

    def _add_catalog(self, own: messages.OwnImage, node: Node, key: ImageKey) -> None:
        """Fills in `own`, and tells the tracker the holders that the catalog knows."""
        snapshot = self.snapshot()
        own.index = catalog.index_document(snapshot, key.digest)
        own.SetInParent()
        if (variant := variant_for_node(snapshot, node, key.digest)) is not None:
            own.size_bytes = variant.size_bytes
            holders = [each.id for each in catalog.nodes_that_can_send_image(snapshot, variant.image_id)]
            self._tracker.add_holders(key, holders, self.clock.monotonic())
            confirmed = (snapshot.nodes.get(each.node_id) for each in variant.holders if each.confirmed)
            own.unreachable_holders.extend(
                node_name(each) for each in confirmed if each and not catalog.can_send_images(each)
            )

    async def _wait(self, node_id: str, request: messages.LocateImageRequest, timeout: float) -> messages.ImageAdvice:
        queue, news = self._waiting.setdefault(request.digest, {}), asyncio.Future[messages.ImageAdvice]()
        queue[news] = node_id, request
        try:
            await asyncio.wait([news], timeout=timeout)
        finally:
            del queue[news]
            if not queue:
                del self._waiting[request.digest]
        return news.result() if news.done() else self._respond(node_id, request)

    def _wake(self) -> None:
        """Answers the waiting nodes that now have something to do. It gives up on an image after a few that have not."""
        for queue in self._waiting.values():
            misses: list[asyncio.Future[messages.ImageAdvice]] = []
            for news, (node_id, request) in queue.items():
                if len(misses) == MAX_MISSES:
                    break
                with contextlib.suppress(SwarmError):  # its own call raises it
                    if not news.done() and _is_news(response := self._respond(node_id, request)):
                        news.set_result(response)
                if not news.done():
                    misses.append(news)
            for news in misses:
                queue[news] = queue.pop(news)

    def _searching(self, key: ImageKey, node: Node, period: float, *, any_architecture: bool) -> bool:
        """Asks the agents for the image, unless that was done lately. Returns whether the search still runs."""
        search, now = self._searches.get(key), self.clock.monotonic()
        if search is None or (search.task.done() and search.repeat_at <= now):
            snapshot = self.snapshot()
            variant = variant_for_node(snapshot, node, key.digest)
            nodes = [
                each
                for each in snapshot.nodes
                if catalog.can_send_images(each) and (any_architecture or has_same_architecture(each, node))
            ]
            task = asyncio.create_task(self._search(key, variant.image_id if variant else key.digest, nodes))
            task.add_done_callback(lambda _: self._wake())
            search = self._searches[key] = _Search(task, now + SEARCH_PAUSE * period)
        return not search.task.done()

    async def _search(self, key: ImageKey, digest: str, nodes: list[Node]) -> None:
        found: list[str] = []

        async def ask(node: Node) -> None:
            if len(found) < ENOUGH_HOLDERS and await self.has_image(node, digest):
                found.append(node.id)
                self._tracker.add_holders(key, [node.id], self.clock.monotonic())
                self._wake()

        await map_limited(nodes, ask)

    # --------------------------------------------------------------------------------------------------------- rights

    async def ResolveName(
        self, request: messages.ResolveImageNameRequest, context: Any
    ) -> messages.ResolveImageNameResponse:
        snapshot, node = self.snapshot(), self._member(current_peer().name)
        if not catalog.can_publish_names(snapshot) or not swarm_name(request.reference):
            return messages.ResolveImageNameResponse()
        digest = parse_image_reference(request.reference).digest
        image = catalog.by_digest(snapshot, digest) if digest else catalog.by_name(snapshot, request.reference)
        if digest and request.for_team:
            image = catalog.by_digest_in_repository(snapshot, request.reference, digest)
        if image is None:
            return messages.ResolveImageNameResponse()
        if not self._may_have(node, digest or image.id):
            raise PermissionDenied(f"image {request.reference}: {_refusal(snapshot, node, request.reference)}")
        variants = [each for each in image.variants if digest in ("", image.id, each.image_id)]
        image_ids = {each.platform.architecture: each.image_id for each in variants}
        return messages.ResolveImageNameResponse(digest=digest or image.id, image_ids=image_ids)

    async def AuthorizeTransfer(
        self, request: messages.AuthorizeTransferRequest, context: Any
    ) -> messages.AuthorizeTransferResponse:
        receiver = self._member(request.receiver_id)
        if not self._may_have(receiver, request.digest):
            raise PermissionDenied(f"node {node_name(receiver)} has no task with this image")
        return messages.AuthorizeTransferResponse()

    async def Permit(self, request: messages.PermitImagesRequest, context: Any) -> messages.PermitImagesResponse:
        self._permits[request.node_id] = self.clock.monotonic() + PERMIT_VALIDITY
        return messages.PermitImagesResponse()

    def _member(self, node_id: str) -> Node:
        node = self.snapshot().nodes.get(node_id)
        if node is None:
            raise PermissionDenied("only nodes of this swarm get its images")
        return node

    def _may_have(self, node: Node, digest: str) -> bool:
        permitted = self.clock.monotonic() < self._permits.get(node.id, 0.0)
        return may_fetch_image(self.snapshot(), node, digest, permitted=permitted) or any(
            self._failover_services(node, digest)
        )

    def _failover_services(self, node: Node, digest: str) -> Iterator[str]:
        """The ids of the services for whose failover the node needs the image."""
        snapshot = self.snapshot()
        return service_ids_needing_images(snapshot, node, digest_and_its_indexes(snapshot, digest))

    def _can_send(self, node_id: str) -> bool:
        node = self.snapshot().nodes.get(node_id)
        return node is not None and catalog.can_send_images(node)


async def agent_has_image(agent_channel: AgentChannel, node: Node, digest: str) -> bool:
    """Whether the node's agent says that it has the image. False if it does not answer."""
    try:
        request = messages.FindImageRequest(digest=digest)
        return (await ImagePeersStub(agent_channel(node)).Find(request, timeout=CALL_TIMEOUT)).found
    except grpc.aio.AioRpcError:
        raise_if_cancelled()
        return False


@contextlib.asynccontextmanager
async def permitted(manager_channel: Callable[[], grpc.aio.Channel], node: Node) -> AsyncIterator[None]:
    """Lets a node fetch the swarm's own images while the context lasts. Without a leader, it just does not get them."""

    async def ask() -> None:
        try:
            request = messages.PermitImagesRequest(node_id=node.id)
            await ImageTrackerStub(manager_channel()).Permit(request, timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            log.info("node %s may not fetch the swarm's images now: %s", node_name(node), error.details())

    async def renew() -> None:
        while True:
            await asyncio.sleep(PERMIT_PERIOD)
            await ask()

    await ask()
    renewing = asyncio.create_task(renew())
    try:
        yield
    finally:
        await cancel_and_wait(renewing)


def _is_news(response: messages.ImageAdvice) -> bool:
    return bool(response.HasField("peer") or response.pull or response.exhausted or response.refusal)


def _refusal(snapshot: Snapshot, node: Node, image: str) -> str:
    return (
        "it is one of the swarm's own images, and a worker gets only those of its tasks; "
        f"run `swarmctl image pull {image} --node {node_reference(snapshot, node)}` as an administrator"
    )
