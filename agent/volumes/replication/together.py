"""Takes volume snapshots for a clone or a backup at the same instant as other nodes do.

The leader of the managers coordinates this, and the node waits for it twice. It freezes (pauses) its containers only
when all nodes have copied most files, and thaws them only when all nodes have frozen theirs. So there is an instant at
which all are frozen, and each volume snapshot shows it.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from contextlib import aclosing, asynccontextmanager

from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import stopped

from agent.volumes.replication.freezing import Frozen

MAX_WAIT = 5.0  # seconds for which containers stay frozen because of other nodes


async def capture_with_other_nodes[T](
    capture: Callable[[Frozen], AsyncGenerator[T]], frozen: Frozen, signals: AsyncIterator[object], waits: T
) -> AsyncGenerator[T]:
    """Runs `capture` so that its freeze overlaps with those of other nodes, and yields its responses.

    It also yields the message `waits` twice: when this node is ready to freeze, and when it has frozen. The leader
    answers each with an item in `signals`."""
    responses: asyncio.Queue[T | None] = asyncio.Queue()

    async def wait_for_leader(timeout: float | None) -> None:
        try:
            async with asyncio.timeout(timeout):
                await anext(signals)
        except TimeoutError, StopAsyncIteration:
            raise Unavailable(
                "the volumes cannot be copied at one instant, because the other nodes did not pause their containers "
                "in time; try again"
            ) from None

    @asynccontextmanager
    async def frozen_with_others(users: Callable[[], Iterable[str]]) -> AsyncIterator[None]:
        responses.put_nowait(waits)
        await wait_for_leader(None)  # the call has a deadline
        async with frozen(users):
            responses.put_nowait(waits)
            yield
            await wait_for_leader(MAX_WAIT)

    async def queue_responses() -> None:
        async with aclosing(capture(frozen_with_others)) as capturing:
            async for response in capturing:
                responses.put_nowait(response)

    task = asyncio.create_task(queue_responses())
    task.add_done_callback(lambda _: responses.put_nowait(None))
    try:
        while (response := await responses.get()) is not None:
            yield response
        await task
    finally:
        await stopped(task)
