"""Sends read-only requests (*reads*) to agents through their sessions, whichever manager has them.

Only the leader knows which manager has a node's session. So this manager passes the reads for nodes without a session
here to all other managers, and each of them sends the reads for which it has a session. A manager that does not answer
adds no results.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import grpc
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.reads import Read
from swarm.rpc.streams import in_parts
from swarm.v1.dispatcher_pb2 import NodeReads, ReadResult, ReadResults
from swarm.v1.dispatcher_pb2_grpc import SessionReadsServicer, SessionReadsStub
from swarm.v1.types_pb2 import Node

from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.reads.local import LocalReads

log = logging.getLogger(__name__)

VARIABLE = "SWARM_FEW_NODES"
FEW_NODES = 50  # their connections open at once, and depend on no other manager
MAX_BATCH_BYTES = 1 << 20
BATCH_INTERVAL = 0.2  # seconds between two messages to the calling manager, at most
MANAGER_TIMEOUT = 5.0  # seconds that another manager may be silent; waiting is faster than new connections


def max_nodes_for_direct_calls() -> int:
    """The number of nodes up to which the API calls agents directly, instead of through their sessions."""
    text = os.environ.get(VARIABLE, "")
    if text and not text.isdecimal():
        log.warning(
            "the environment variable %s=%s is ignored; set it to a number of nodes, for example %d",
            VARIABLE,
            text,
            FEW_NODES,
        )
    return int(text) if text.isdecimal() else FEW_NODES


@dataclass(eq=False)
class SessionReads(SessionReadsServicer):
    """Sends read-only requests to agents through their sessions. It is also the gRPC service for the other managers.

    `others` returns the connections to the other managers. A node gets no request if `is_barred` is true for it.
    """

    hub: Dispatcher
    others: Callable[[], Iterable[grpc.aio.Channel]]
    is_barred: Callable[[Node], bool]
    few: int = field(default_factory=max_nodes_for_direct_calls)

    def __post_init__(self) -> None:
        self._local = LocalReads(self.hub.session_of, self.hub.clock)

    async def ask(
        self,
        read: Read[Any, Any],
        requests: Sequence[tuple[Node, bytes]],
        timeout: float,
        found: Callable[[ReadResult], None],
    ) -> None:
        """Sends each request to its node through the node's session, and calls `found` with each result.

        With `few` requests or fewer it sends nothing, because direct connections serve those better. It implements
        `orchestrator.api.nodes.reads.AskSessions`.
        """
        if len(requests) <= self.few:
            return
        here: list[NodeReads.Item] = []
        elsewhere: list[NodeReads.Item] = []
        for number, (node, request) in enumerate(requests):
            if not self.is_barred(node):
                items = elsewhere if self.hub.session_of(node.id) is None else here
                items.append(NodeReads.Item(id=number, node_id=node.id, request=request))
        unanswered = {item.id for item in (*here, *elsewhere)}

        def pass_on_once(result: ReadResult) -> None:
            if result.id in unanswered:  # while a node changes its manager, both may have a session
                unanswered.remove(result.id)
                found(result)

        reads = partial(NodeReads, method=read.method, timeout=timeout, volume_reports=read.is_reported)
        batches = [reads(items=items) for items in _split_by_size(elsewhere)]
        tasks = [
            asyncio.create_task(_read_through_other_manager(other, each, pass_on_once))
            for other in self.others()
            for each in batches
        ]
        try:
            await self._local.ask(reads(items=here), pass_on_once)
            waiting = set(tasks)
            while waiting and unanswered:
                _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(*tasks)

    async def Read(self, request: NodeReads, context: Any) -> AsyncIterator[ReadResults]:
        async with contextlib.aclosing(in_parts(partial(self._local.ask, request), BATCH_INTERVAL)) as parts:
            async for results, _ in parts:
                for batch in list(_split_by_size(results)) or [[]]:
                    yield ReadResults(results=batch)


async def _read_through_other_manager(
    channel: grpc.aio.Channel, reads: NodeReads, found: Callable[[ReadResult], None]
) -> None:
    call = SessionReadsStub(channel).Read(reads)
    try:
        with contextlib.suppress(grpc.aio.AioRpcError, TimeoutError):
            while True:
                async with asyncio.timeout(MANAGER_TIMEOUT):
                    message = await call.read()
                if not isinstance(message, ReadResults):  # the end
                    return
                for result in message.results:
                    found(result)
    finally:
        call.cancel()


def _split_by_size[PartT: (NodeReads.Item, ReadResult)](parts: Iterable[PartT]) -> Iterator[list[PartT]]:
    """Splits requests or results into lists that each fit into one gRPC message."""
    batch: list[PartT] = []
    size = 0
    for part in parts:
        batch.append(part)
        size += part.ByteSize()
        if size >= MAX_BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
