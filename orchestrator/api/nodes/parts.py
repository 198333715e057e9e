"""Passes the answers of many nodes on in parts, so that a command can show the first ones while others are missing."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from swarm.basics.errors import SwarmError
from swarm.basics.names import some_of
from swarm.rpc.streams import in_parts
from swarm.v1.types_pb2 import Node

from orchestrator.api.nodes.agents import Answer, by_name
from orchestrator.core.store.tables import node_name

PART_INTERVAL = 0.2  # seconds
MAX_NAMED = 3  # nodes in `waiting_for`


@dataclass
class AnswerBatch[ResponseT]:
    """Some answers, sorted by the nodes' names."""

    responses: list[tuple[Node, ResponseT]]
    missing: list[str]  # a sentence for each node that failed or is unreachable
    waiting_for: str = ""  # empty in the last part

    @classmethod
    def of(cls, answers: Iterable[Answer[ResponseT]], waiting_for: str = "") -> AnswerBatch[ResponseT]:
        found, missing = by_name(answers)
        part = cls([], missing, waiting_for)
        for node, response in found:
            if isinstance(response, SwarmError):
                part.missing.append(f'node "{node_name(node)}": {response}')
            else:
                part.responses.append((node, response))
        return part


@dataclass(frozen=True)
class NodeQuestion[ResponseT]:
    """A question to many nodes.

    `ask` calls its argument with the answer of each of the `nodes`. `then` names what else it waits for."""

    nodes: Sequence[Node]
    ask: Callable[[Callable[[Answer[ResponseT]], None]], Awaitable[object]]
    then: str = "the nodes"

    async def whole(self) -> AnswerBatch[ResponseT]:
        answers: list[Answer[ResponseT]] = []
        await self.ask(answers.append)
        return AnswerBatch.of(answers)

    async def parts(self) -> AsyncGenerator[AnswerBatch[ResponseT]]:
        """Yields the answers in parts, as they arrive. There is only one part if all nodes answer quickly."""
        waiting = {node.id: node_name(node) for node in sorted(self.nodes, key=node_name)}
        async with aclosing(in_parts(self.ask, PART_INTERVAL)) as parts:
            async for answers, is_last in parts:
                for node, _ in answers:
                    del waiting[node.id]
                yield AnswerBatch.of(
                    answers, "" if is_last else some_of(list(waiting.values()), MAX_NAMED) or self.then
                )
