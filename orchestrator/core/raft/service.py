"""The server side of the transport, on the manager's event loop. Other members call it.

The certificate of the connection identifies the caller, which must be a manager; see `Links.check_caller`. Requests go to
the thread of the Raft protocol, and responses go back on the same stream. Only the newest stream of each member is used.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.identity.authorization import Action, authorize
from swarm.identity.peers import peer_from_auth_context
from swarm.v1 import raft_pb2 as pb
from swarm.v1 import raft_pb2_grpc as rpc

from orchestrator.core.raft.framing import RESPONSE_KINDS, MessageReassembler, frames
from orchestrator.core.raft.response_queue import ResponseQueue
from orchestrator.core.raft.snapshots import file_name
from orchestrator.core.raft.transport import GrpcLinks, requested_log_id


class RaftService(rpc.RaftServicer):
    """The gRPC service that other members call."""

    def __init__(self, links: GrpcLinks) -> None:
        self._links = links

    async def Exchange(
        self, request_iterator: AsyncIterator[pb.RaftFrame], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[pb.RaftFrame]:
        """Takes requests from one member, and sends our responses back."""
        node_id = self._authenticated_caller_id(context)
        session = ResponseQueue(asyncio.get_running_loop())
        self._links.open_session(node_id, session)
        reading = asyncio.create_task(self._read_requests(node_id, request_iterator, session))
        try:
            yield pb.RaftFrame()
            while not session.replaced and not reading.done():
                await session.changed.wait()
                if taken := session.take_messages():
                    for frame in frames(taken):
                        # Not `yield`, which would check the caller again for each response.
                        await context.write(frame)
            if reading.done():
                reading.result()
        finally:
            await cancel_and_wait(reading)
            self._links.close_session(node_id, session)

    async def _read_requests(self, node_id: str, requests: AsyncIterator[pb.RaftFrame], session: ResponseQueue) -> None:
        reassembly = MessageReassembler()
        try:
            async for frame in requests:
                if frame.more:
                    self._links.post_peer_is_sending(node_id)
                for message in reassembly.add(frame):
                    if message.WhichOneof("kind") in RESPONSE_KINDS:
                        raise InvalidArgument(
                            "a manager sent a Raft response on the stream for requests; this is a bug"
                        )
                    self._links.post_message(node_id, message)
        finally:
            session.changed.set()

    async def InstallSnapshot(
        self, request_iterator: AsyncIterator[pb.RaftSnapshotPart], context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.RaftSnapshotReceipt:
        """Receives a snapshot from the leader. gRPC's flow control slows the leader down to the speed of our disk."""
        node_id = self._authenticated_caller_id(context)
        store = self._links.snapshots
        assert store is not None
        offer, received = pb.RaftSnapshotOffer(), 0
        with contextlib.ExitStack() as stack:
            incoming = None
            async for part in request_iterator:
                if incoming is None:
                    offer.CopyFrom(part.offer)
                    name = file_name(offer.index, offer.index_term)
                    incoming = stack.enter_context(await _run_to_completion_in_thread(store.begin_file, name))
                received += len(part.data)
                if received > offer.size:
                    raise InvalidArgument(
                        "the Raft snapshot was discarded, because it is longer than the leader announced"
                    )
                await _run_to_completion_in_thread(incoming.add, part.data)
                raise_if_cancelled()
            if incoming is None or received != offer.size:
                raise InvalidArgument(
                    "the Raft snapshot was discarded, because it is shorter than the leader announced"
                )
            await _run_to_completion_in_thread(incoming.finish)
            raise_if_cancelled()
        self._links.post_snapshot(node_id, offer, file_name(offer.index, offer.index_term))
        return pb.RaftSnapshotReceipt()

    def _authenticated_caller_id(self, context: grpc.aio.ServicerContext[Any, Any]) -> str:
        """The id of the calling member. It comes from the connection's certificate, never from a message."""
        peer = peer_from_auth_context(context.auth_context())
        authorize(peer, Action.ACT_AS_MANAGER)
        self._links.check_caller(peer.name, requested_log_id(context.invocation_metadata()))
        if self._links.receiver is None:
            raise Unavailable("this manager is starting or stopping; repeat later")
        return peer.name


async def _run_to_completion_in_thread[T](work: Callable[..., T], *arguments: Any) -> T:
    """Runs `work` on a thread and returns its result. Waits for the thread even if the call is cancelled.

    Otherwise the caller would close the file while the thread still writes, perhaps into another file that got the same
    descriptor. Call `raise_if_cancelled` afterwards.
    """
    running = asyncio.get_running_loop().run_in_executor(None, work, *arguments)
    while not running.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait({running})
    return running.result()
