"""Reads from the agents of many nodes: first through their sessions, then at their ports.

A connection costs ten times as much as a message in a session. But the sessions need not bring every result: a node may have
no session, and a read may fail or be too large. Those nodes get an ordinary call, which also finds out what is
wrong with them.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import DecodeError, Message
from swarm.basics.errors import DeadlineExceeded, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.reads import Read
from swarm.rules.task_causes import takes_calls
from swarm.v1.dispatcher_pb2 import ReadResult
from swarm.v1.types_pb2 import Node

from orchestrator.api.nodes.agents import AgentChannel, Answer, by_name, call_agents, call_each
from orchestrator.core.store import Store

DOWN_CHECK_INTERVAL = 1.0  # seconds between two looks at a node whose call has not ended

# Takes a read, each node with its serialized request, and the seconds for one read. Calls the last argument with each result
# that the sessions bring; its id is the position of the request.
type AskSessions = Callable[
    [Read[Any, Any], Sequence[tuple[Node, bytes]], float, Callable[[ReadResult], None]], Awaitable[None]
]


async def no_sessions(*_: object) -> None:
    """Brings no results."""


@dataclass(frozen=True)
class AgentReader:
    """Asks the agents of nodes. `channel` returns the connection to a node's agent."""

    store: Store
    channel: AgentChannel
    sessions: AskSessions = no_sessions

    async def read[RequestT: Message, ResponseT: Message](
        self, read: Read[RequestT, ResponseT], requests: Iterable[tuple[Node, RequestT]], timeout: float
    ) -> tuple[list[Answer[ResponseT]], list[str]]:
        """Calls a unary method, once for each node. Returns what `by_name` returns."""
        answers: list[Answer[ResponseT]] = []
        await self.read_each(read, list(requests), timeout, answers.append)
        return by_name(answers)

    async def read_each[RequestT: Message, ResponseT: Message](
        self,
        read: Read[RequestT, ResponseT],
        requests: Sequence[tuple[Node, RequestT]],
        timeout: float,
        found: Callable[[Answer[ResponseT]], None],
    ) -> None:
        """Like `read`, but calls `found` with each answer as soon as it is there."""
        rest = {node.id: (node, request) for node, request in requests}

        def take(number: int, result: list[ResponseT] | DeadlineExceeded) -> None:
            if result:
                node, _ = rest.pop(requests[number][0].id)
                found((node, result[0] if isinstance(result, list) else result))

        def call(node: Node) -> Awaitable[ResponseT]:
            method = self.channel(node).unary_unary(
                read.method,
                request_serializer=read.request.SerializeToString,
                response_deserializer=read.response.FromString,
            )
            return self.while_up(node, method(rest[node.id][1], timeout=timeout))

        await self.each_in_sessions(read, requests, timeout, take)
        await call_each([node for node, _ in rest.values()], call, found)

    async def call[T](
        self, nodes: Iterable[Node], ask: Callable[[Node], Awaitable[T]]
    ) -> tuple[list[Answer[T]], list[str]]:
        """Makes calls that may take long, as `call_agents` does, but gives up on nodes that go down."""
        return await call_agents(nodes, lambda node: self.while_up(node, ask(node)))

    async def while_up[T](self, node: Node, call: Awaitable[T]) -> T:
        """Awaits a call to a node.

        Raises Unavailable if the node goes down first. The connection to a hanging agent would last a minute."""
        asking = asyncio.ensure_future(call)
        try:
            while True:
                await asyncio.wait([asking], timeout=DOWN_CHECK_INTERVAL)
                if asking.done():
                    return asking.result()
                if (now := self.store.snapshot().nodes.get(node.id)) is None or not takes_calls(now):
                    raise Unavailable("it is down")
        finally:
            await cancel_and_wait(asking)

    async def in_sessions[RequestT: Message, ResponseT: Message](
        self, read: Read[RequestT, ResponseT], requests: Sequence[tuple[Node, RequestT]], timeout: float
    ) -> list[list[ResponseT] | DeadlineExceeded | None]:
        """The responses to each request. None means that the caller must call that node's port."""
        found: dict[int, list[ResponseT] | DeadlineExceeded] = {}
        await self.each_in_sessions(read, requests, timeout, found.__setitem__)
        return [found.get(number) for number in range(len(requests))]

    async def each_in_sessions[RequestT: Message, ResponseT: Message](
        self,
        read: Read[RequestT, ResponseT],
        requests: Sequence[tuple[Node, RequestT]],
        timeout: float,
        found: Callable[[int, list[ResponseT] | DeadlineExceeded], None],
    ) -> None:
        """Like `in_sessions`, but calls `found` with the position of a request and its responses as soon as they are there."""
        up = [number for number, (node, _) in enumerate(requests) if takes_calls(node)]

        def take(result: ReadResult) -> None:
            if result.outcome == ReadResult.OUTCOME_TIMED_OUT:
                found(up[result.id], DeadlineExceeded("its agent did not answer in time"))
                return
            with contextlib.suppress(DecodeError):
                found(up[result.id], [read.response.FromString(each) for each in result.responses])

        serialized = [(requests[number][0], requests[number][1].SerializeToString()) for number in up]
        await self.sessions(read, serialized, timeout, take)
