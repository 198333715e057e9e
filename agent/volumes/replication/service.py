"""The gRPC service `NodeCopies`: takes copies of volumes from the nodes that use them (their *primary nodes*)."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import Conflict, FailedPrecondition, PermissionDenied
from swarm.concurrency.cancellation import run_shielded
from swarm.rpc.servers import current_peer
from swarm.rpc.streams import first_of
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import (
    ChecksumRequest,
    ChecksumResponse,
    ComparisonRecord,
    CompleteCopiesRequest,
    CompleteCopiesResponse,
    CopyTransfer,
    UpdateComparisonRequest,
)
from swarm.v1.copies_pb2_grpc import NodeCopiesServicer

from agent.volumes.copies import CopyStore, copy_target_ids
from agent.volumes.replication.comparison.receiver import ChecksumResponder


@dataclass(eq=False)
class NodeCopiesService(NodeCopiesServicer):
    """Receives copies of volumes from their primary nodes.

    `volumes` returns the volumes that the managers assigned to this node. `prepare` is called before each run of rsync,
    and `arrived` whenever a copy may have changed. `compared` answers requests for checksums."""

    copies: CopyStore
    node_id: str
    volumes: Callable[[], Iterable[types.Volume]]
    arrived: Callable[[], None] = lambda: None
    prepare: Callable[[types.Volume, CopyTransfer.Start], Awaitable[None]] | None = None
    compared: ChecksumResponder | None = None

    async def Receive(self, requests: AsyncIterator[CopyTransfer], context: Any) -> AsyncIterator[CopyTransfer]:
        from agent.volumes.replication.transfer import receive

        start = (await first_of(requests, "start")).start
        volume = check_sender(self.volumes(), start, current_peer().name, self.node_id)
        if self.prepare is not None:
            try:
                await self.prepare(volume, start)
            except Conflict:
                self.arrived()  # the managers must hear of the better copy
                raise
        async with aclosing(receive(self.copies, start, requests)) as answers:
            async for answer in answers:
                yield answer
        self.arrived()

    async def Complete(self, request: CompleteCopiesRequest, context: Any) -> CompleteCopiesResponse:
        """Switches to the new copies of several volumes that were copied at one instant: all of them, or none."""
        for name in request.volumes:
            check_sender(
                self.volumes(),
                self.copies.metadata_of_waiting_copy(name, request.set_round),
                current_peer().name,
                self.node_id,
            )
        try:
            await run_shielded(self.copies.complete_together(request))
        finally:
            self.arrived()
        return CompleteCopiesResponse()

    async def Checksum(self, request: ChecksumRequest, context: Any) -> ChecksumResponse:
        return await self._check_sender_and_get_responder(request).checksums(request)

    async def UpdateComparison(self, request: UpdateComparisonRequest, context: Any) -> ComparisonRecord:
        compared = self._check_sender_and_get_responder(request)
        try:
            return await run_shielded(compared.update(request))
        finally:
            if request.send_again or not request.record.HasField("position"):  # mere progress waits for the next report
                self.arrived()

    def _check_sender_and_get_responder(self, request: ChecksumRequest | UpdateComparisonRequest) -> ChecksumResponder:
        start = CopyTransfer.Start(volume=request.volume, generation=request.generation)
        check_sender(self.volumes(), start, current_peer().name, self.node_id)
        if self.compared is None:
            raise FailedPrecondition(f"node {self.node_id} does not support verifying volume copies by checksum")
        return self.compared


def check_sender(
    volumes: Iterable[types.Volume], start: CopyTransfer.Start, sender: str, receiver: str
) -> types.Volume:
    """Returns the volume that `start` names. Raises PermissionDenied unless `sender` is its primary node, and the
    managers want the node `receiver` to keep a copy of it."""
    for volume in volumes:
        if volume.spec.name == start.volume and receiver in copy_target_ids(volume):
            if (volume.home.node_id, volume.home.generation) == (sender, start.generation):
                return volume
            raise PermissionDenied(
                f"node {receiver} refuses the copy, because it does not know {sender} as the primary node of {start.volume}"
            )
    raise PermissionDenied(f"the managers have not told node {receiver} to keep a copy of the volume {start.volume}")
