"""Calls the agents of many nodes.

Most calls open a connection, which costs this manager 3 ms. If thousands began at once, they would all miss their deadlines,
and the manager would answer nobody else meanwhile. So they take turns.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TypeVar

import grpc
from swarm.errors import FailedPrecondition, SwarmError, Unavailable, from_rpc
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.v1 import types_pb2

from orchestrator.store.tables import node_name

T = TypeVar("T")
AnswerT = TypeVar("AnswerT")
AgentChannel = Callable[[types_pb2.Node], grpc.aio.Channel]

AT_ONCE = 50  # calls of one command that are in their turn
TURN = 0.5  # seconds, at most; a slower call goes on, but holds up no other


class Callers:
    """The calls of one command."""

    def __init__(self) -> None:
        self._free = asyncio.Semaphore(AT_ONCE)

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        await self._free.acquire()
        with contextlib.ExitStack() as turn:
            turn.callback(self._free.release)
            turn.callback(asyncio.get_running_loop().call_later(TURN, turn.close).cancel)
            yield


async def in_turns(items: Iterable[T], call: Callable[[T], Awaitable[AnswerT]]) -> list[AnswerT]:
    """Begins the calls in the order of `items`, and returns their answers in this order."""
    callers = Callers()

    async def in_turn(item: T) -> AnswerT:
        async with callers.turn():
            return await call(item)

    return await asyncio.gather(*map(in_turn, items))


async def ask_agents(
    nodes: Iterable[types_pb2.Node], ask: Callable[[types_pb2.Node], Awaitable[AnswerT]]
) -> tuple[list[tuple[types_pb2.Node, AnswerT | SwarmError]], list[str]]:
    """Calls `ask` for all `nodes`. Returns their answers or errors, and a sentence for each unreachable node, sorted
    by name."""

    async def ask_one(node: types_pb2.Node) -> AnswerT | SwarmError:
        if node.status.state == types_pb2.NODE_STATE_DOWN:
            return Unavailable("it is down")
        try:
            return await ask(node)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            return from_rpc(error, "its agent")

    asked = list(nodes)
    answers = zip(asked, await in_turns(asked, ask_one), strict=True)
    found: list[tuple[types_pb2.Node, AnswerT | SwarmError]] = []
    missing = []
    for node, answer in sorted(answers, key=lambda pair: node_name(pair[0])):
        if isinstance(answer, Unavailable):
            missing.append(f'node "{node_name(node)}" does not answer: {answer}')
        else:
            found.append((node, answer))
    return found, missing


async def ask_agent(node: types_pb2.Node, ask: Callable[[types_pb2.Node], Awaitable[AnswerT]]) -> AnswerT:
    """Calls `ask` for one node. Raises a SwarmError that names the node."""
    answers, missing = await ask_agents([node], ask)
    if missing:
        raise FailedPrecondition(missing[0])
    ((_, answer),) = answers
    if isinstance(answer, SwarmError):
        raise type(answer)(f'node "{node_name(node)}": {answer}')
    return answer
