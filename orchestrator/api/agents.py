"""Calls the agents of several nodes at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import grpc
from swarm.errors import FailedPrecondition, SwarmError, Unavailable, from_rpc
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.v1 import types_pb2

from orchestrator.store.tables import node_name

AnswerT = TypeVar("AnswerT")
AgentChannel = Callable[[types_pb2.Node], grpc.aio.Channel]


async def ask_agents(
    nodes: Iterable[types_pb2.Node], ask: Callable[[types_pb2.Node], Awaitable[AnswerT]]
) -> tuple[list[tuple[types_pb2.Node, AnswerT | SwarmError]], list[str]]:
    """Calls `ask` for all `nodes`. Returns their answers or errors, and a sentence for each unreachable node."""

    async def ask_one(node: types_pb2.Node) -> AnswerT | SwarmError:
        if node.status.state == types_pb2.NODE_STATE_DOWN:
            return Unavailable("it is down")
        try:
            return await ask(node)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            return from_rpc(error, "its agent")

    asked = sorted(nodes, key=node_name)
    answers = await asyncio.gather(*(ask_one(node) for node in asked))
    found: list[tuple[types_pb2.Node, AnswerT | SwarmError]] = []
    missing = []
    for node, answer in zip(asked, answers, strict=True):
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
