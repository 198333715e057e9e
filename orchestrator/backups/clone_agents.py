"""The calls to agents that clones and rehearsals need."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from swarm.basics.errors import NotFound, Unavailable
from swarm.host.restic import DATA_TIMEOUT, METADATA_TIMEOUT
from swarm.rpc.streams import converse
from swarm.v1 import node_pb2
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.node_pb2_grpc import ImagesStub, NodeAgentStub, NodeVolumesStub
from swarm.v1.types_pb2 import Node, RouteCheck, VolumeSpec

from orchestrator.api.nodes.agents import AgentChannel, call_agent
from orchestrator.api.volumes.on_nodes import REMOVE_TIMEOUT
from orchestrator.core.store.tables import node_name
from orchestrator.features.delivery.clones.keeping import ChooseImages, OnProgress

CALL_TIMEOUT = 30.0  # seconds


@dataclass
class Agents:
    """The calls to agents for clones and rehearsals.

    All methods raise SwarmError, and Unavailable if the node does not answer.

    `clone` prefers the `patient_channel`, because it starts over if its connection breaks."""

    channel: AgentChannel
    patient_channel: AgentChannel | None = None

    async def clone(
        self, node: Node, request: node_pb2.CloneVolumesRequest, on_progress: OnProgress
    ) -> node_pb2.CloneVolumesResponse:
        """A node that `waits` continues when `on_progress` has returned."""
        agent = NodeVolumesStub((self.patient_channel or self.channel)(node))

        async def answer(response: node_pb2.CloneVolumesResponse) -> node_pb2.CloneVolumesRequest | None:
            if _is_progress(response):
                await on_progress(response)
            return node_pb2.CloneVolumesRequest() if response.waits else None

        def start(requests: AsyncIterator[node_pb2.CloneVolumesRequest]) -> object:
            if request.together:
                return agent.CloneTogether(requests, timeout=DATA_TIMEOUT)
            return agent.Clone(request, timeout=DATA_TIMEOUT)

        made = await call_agent(node, lambda _: converse(start, request, answer), Unavailable)
        if made is None or _is_progress(made):
            raise Unavailable(f'node "{node_name(node)}" has not finished the copy')
        return made

    async def list_backups(self, node: Node, repository: BackupRepository) -> Sequence[Backup]:
        agent = NodeVolumesStub(self.channel(node))
        return (
            await call_agent(node, lambda _: agent.ListBackups(repository, timeout=METADATA_TIMEOUT), Unavailable)
        ).backups

    async def ask_route(self, node: Node, task_id: str, check: RouteCheck) -> int:
        agent, request = NodeAgentStub(self.channel(node)), node_pb2.AskRouteRequest(task_id=task_id, check=check)
        return (await call_agent(node, lambda _: agent.AskRoute(request, timeout=CALL_TIMEOUT), Unavailable)).status

    async def remove_volumes(self, node: Node, is_wanted: Callable[[VolumeSpec], bool]) -> None:
        agent = NodeVolumesStub(self.channel(node))

        async def remove(_: Node) -> None:
            listed = await agent.List(node_pb2.ListNodeVolumesRequest(), timeout=CALL_TIMEOUT)
            copies = (VolumeSpec(name=each.name) for each in listed.stored_copies)
            for spec in filter(is_wanted, (*(each.spec for each in listed.volumes), *copies)):
                with suppress(NotFound):
                    await agent.Remove(node_pb2.RemoveNodeVolumeRequest(name=spec.name), timeout=REMOVE_TIMEOUT)

        await call_agent(node, remove, Unavailable)

    async def remove_images(self, node: Node, choose: ChooseImages) -> None:
        """An image that still has containers loses its names now, and its files with the last container."""
        agent = ImagesStub(self.channel(node))

        async def remove(reference: str, _: Node) -> None:
            await agent.Remove(node_pb2.RemoveImageRequest(reference=reference, force=True), timeout=REMOVE_TIMEOUT)

        request = node_pb2.ListImagesRequest(nameless=True)
        listed = await call_agent(node, lambda _: agent.List(request, timeout=CALL_TIMEOUT), Unavailable)
        for reference in choose(listed.images):
            with suppress(NotFound):
                await call_agent(node, partial(remove, reference), Unavailable)


def _is_progress(response: node_pb2.CloneVolumesResponse) -> bool:
    return response.waits or response.HasField("copied_bytes")
