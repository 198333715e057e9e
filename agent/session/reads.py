"""Serves the reads that a manager sends in the session (`swarm.rpc.reads`), with the handlers of the agent's port.

A read that fails, or whose result is too large, is declined. The manager then calls the port, and gets the error or the
result there.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any

from google.protobuf.message import Message
from swarm.basics.errors import ResourceExhausted, SwarmError
from swarm.rpc.reads import MAX_RESULT_BYTES, RUNNING_AFTER, Read
from swarm.v1.dispatcher_pb2 import AgentRead, ReadResult

log = logging.getLogger(__name__)

MAX_RUNNING = 32

type Handler = Callable[[Any, None], Awaitable[Message] | AsyncGenerator[Message]]  # a method of a servicer
type Handlers = Mapping[Read[Any, Any], Handler]


class Reads:
    """Serves the reads that a manager sends in the session.

    `handlers` returns none while the agent does not serve yet. `wake` is called when `results` has a new one."""

    def __init__(self, handlers: Callable[[], Handlers], wake: Callable[[], None]) -> None:
        self.results: deque[ReadResult] = deque()
        self._handlers = handlers
        self._wake = wake
        self._running: dict[int, asyncio.Task[None]] = {}  # by the id of the read

    def take(self, asked: AgentRead) -> None:
        """Starts or cancels a read."""
        if asked.cancel:
            if task := self._running.pop(asked.id, None):
                task.cancel()
            return
        handlers = self._handlers()
        read = next((each for each in handlers if each.method == asked.method), None)
        if read is None or len(self._running) >= MAX_RUNNING:
            self._send(ReadResult(id=asked.id, outcome=ReadResult.OUTCOME_DECLINED))
        else:
            self._running[asked.id] = asyncio.create_task(self._serve(asked, read, handlers[read]))

    def session_over(self) -> None:
        """Cancels all reads, and drops their results.

        It does not wait for their clean-up, which must not delay the next session."""
        for task in self._running.values():
            task.cancel()
        self._running.clear()
        self.results.clear()

    async def _serve(self, asked: AgentRead, read: Read[Any, Any], handler: Handler) -> None:
        def send(outcome: ReadResult.Outcome.ValueType, responses: list[bytes] | None = None) -> None:
            if self._running.get(asked.id) is task:  # the next manager may use the same id
                self._send(ReadResult(id=asked.id, outcome=outcome, responses=responses))

        task = asyncio.current_task()
        notice = asyncio.get_running_loop().call_later(RUNNING_AFTER, send, ReadResult.OUTCOME_RUNNING)
        try:
            async with asyncio.timeout(asked.timeout) as deadline:
                send(ReadResult.OUTCOME_DONE, await _responses(handler, read.request.FromString(asked.request)))
        except SwarmError, TimeoutError:
            send(ReadResult.OUTCOME_TIMED_OUT if deadline.expired() else ReadResult.OUTCOME_DECLINED)
        except Exception:
            log.exception("%s failed", asked.method)
            send(ReadResult.OUTCOME_DECLINED)
        finally:
            notice.cancel()
            if self._running.get(asked.id) is task:
                del self._running[asked.id]

    def _send(self, result: ReadResult) -> None:
        self.results.append(result)
        self._wake()


async def _responses(handler: Handler, request: Message) -> list[bytes]:
    """Calls the handler, and returns its serialized responses.

    Raises the handler's errors, and ResourceExhausted as soon as the responses are too large."""
    found: list[bytes] = []
    size = 0

    def add(response: Message) -> None:
        nonlocal size
        found.append(response.SerializeToString())
        size += len(found[-1])
        if size > MAX_RESULT_BYTES:
            raise ResourceExhausted("the result is too large for the session")

    call = handler(request, None)
    if isinstance(call, AsyncGenerator):
        async with aclosing(call):
            async for response in call:
                add(response)
    else:
        add(await call)
    return found
