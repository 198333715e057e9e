"""Calls the agents of many nodes.

Most calls open a connection, which costs this manager 3 ms. If thousands began at once, they would all miss their deadlines,
and the manager would serve no other calls meanwhile. So each command has a concurrency limit.

Keeping all connections open would take too much memory.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

import grpc
from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.rules.task_causes import takes_calls
from swarm.v1 import types_pb2

from orchestrator.core.store.tables import node_name

type AgentChannel = Callable[[types_pb2.Node], grpc.aio.Channel]
type Answer[ResponseT] = tuple[types_pb2.Node, ResponseT | SwarmError]

MAX_CONCURRENT = 50  # calls of one command
SLOT_TIMEOUT = 0.5  # seconds; a slower call continues, but frees its slot


class ConcurrencyLimit:
    """Limits the concurrent calls of one command."""

    def __init__(self, slot_timeout: float = SLOT_TIMEOUT) -> None:
        self._slot_timeout = slot_timeout
        self._free = asyncio.Semaphore(MAX_CONCURRENT)

    @contextlib.asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        await self._free.acquire()
        with contextlib.ExitStack() as held:
            held.callback(self._free.release)
            held.callback(asyncio.get_running_loop().call_later(self._slot_timeout, held.close).cancel)
            yield


async def map_limited[T, ResponseT](
    items: Iterable[T], call: Callable[[T], Awaitable[ResponseT]], slot_timeout: float = SLOT_TIMEOUT
) -> list[ResponseT]:
    """Starts the calls in the order of `items` under a concurrency limit, and returns their results in this order."""
    limit = ConcurrencyLimit(slot_timeout)

    async def limited(item: T) -> ResponseT:
        async with limit.slot():
            return await call(item)

    return await asyncio.gather(*map(limited, items))


async def call_each[ResponseT](
    nodes: Iterable[types_pb2.Node],
    ask: Callable[[types_pb2.Node], Awaitable[ResponseT]],
    found: Callable[[Answer[ResponseT]], None],
) -> None:
    """Calls `ask` for all `nodes`, and `found` with each response or error as soon as it is there."""

    async def ask_one(node: types_pb2.Node) -> None:
        response: ResponseT | SwarmError = Unavailable("it is down")
        try:
            if takes_calls(node):
                response = await ask(node)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            response = from_rpc(error, "its agent")
        except grpc.aio.UsageError:  # for example after this manager's certificate was renewed
            response = Unavailable("the connection to its agent was replaced")
        except Unavailable as error:
            response = error
        found((node, response))

    await map_limited(nodes, ask_one)


def by_name[ResponseT](answers: Iterable[Answer[ResponseT]]) -> tuple[list[Answer[ResponseT]], list[str]]:
    """The responses and errors, and a sentence for each unreachable node. Both are sorted by the nodes' names."""
    found, missing = [], []
    for node, response in sorted(answers, key=lambda answer: (node_name(answer[0]), answer[0].id)):
        if isinstance(response, Unavailable):
            missing.append(f'node "{node_name(node)}" does not answer: {response}')
        else:
            found.append((node, response))
    return found, missing


async def call_agents[ResponseT](
    nodes: Iterable[types_pb2.Node], ask: Callable[[types_pb2.Node], Awaitable[ResponseT]]
) -> tuple[list[Answer[ResponseT]], list[str]]:
    """Calls `ask` for all `nodes`. Returns what `by_name` returns."""
    answers: list[Answer[ResponseT]] = []
    await call_each(nodes, ask, answers.append)
    return by_name(answers)


async def call_agent[ResponseT](
    node: types_pb2.Node,
    ask: Callable[[types_pb2.Node], Awaitable[ResponseT]],
    unreachable: type[SwarmError] = FailedPrecondition,
) -> ResponseT:
    """Calls `ask` for one node. Raises a SwarmError that names the node; `unreachable` if the node does not answer."""
    responses, missing = await call_agents([node], ask)
    if missing:
        raise unreachable(missing[0])
    ((_, response),) = responses
    if isinstance(response, SwarmError):
        raise type(response)(f'node "{node_name(node)}": {response}')
    return response
