import asyncio
from collections.abc import AsyncIterator

import grpc
import pytest
from swarm.basics.errors import Unavailable
from swarm.rpc.cancellable_stream import CancellableStream
from swarm.rpc.streams import start_call

from tests.support.waiting import idle, until


async def test_values_then_the_end_again_and_again() -> None:
    async def numbers() -> AsyncIterator[int]:
        yield 1
        yield 2

    async with CancellableStream(numbers()) as pumped:
        assert [number async for number in pumped] == [1, 2]
        with pytest.raises(StopAsyncIteration):
            await anext(pumped)


async def test_a_failure_comes_after_the_values_before_it() -> None:
    async def failing() -> AsyncIterator[int]:
        yield 1
        raise ValueError("no more")

    async with CancellableStream(failing()) as pumped:
        assert await anext(pumped) == 1
        with pytest.raises(ValueError, match="no more"):
            await anext(pumped)


async def test_a_cancelled_wait_loses_nothing() -> None:
    ready = asyncio.Event()

    async def late() -> AsyncIterator[int]:
        await ready.wait()
        yield 1

    async with CancellableStream(late()) as pumped:
        waiting = asyncio.ensure_future(pumped.__anext__())
        await idle()
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
        ready.set()
        assert await anext(pumped) == 1


async def test_closing_runs_the_clean_up_in_the_generators_own_task() -> None:
    tasks = []

    async def careful() -> AsyncIterator[int]:
        tasks.append(asyncio.current_task())
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.Event().wait())
                while True:
                    yield 1
        finally:
            tasks.append(asyncio.current_task())

    pumped = CancellableStream(careful())
    assert await anext(pumped) == 1
    await pumped.close()
    assert len(tasks) == 2
    assert tasks[0] is tasks[1]


async def test_the_next_step_begins_when_the_next_value_is_asked_for() -> None:
    dealt_with: list[int] = []

    async def outbox() -> AsyncIterator[int]:
        for number in range(3):
            yield number
            dealt_with.append(number)

    async with CancellableStream(outbox()) as pumped:
        assert await anext(pumped) == 0
        await idle()
        assert dealt_with == []
        assert await anext(pumped) == 1
        assert dealt_with == [0]


async def test_closing_before_the_first_value_never_begins() -> None:
    begun = []

    async def numbers() -> AsyncIterator[int]:
        begun.append(1)
        yield 1

    async with CancellableStream(numbers()):
        await idle()
    assert begun == []


async def test_a_generator_that_is_cancelled_by_what_it_waits_for_is_no_endless_wait() -> None:
    """`swarmctl` waited for the next answer for ever: grpc.aio raises CancelledError where a call was cancelled on our own
    side, as by closing its connection, and the end of the stream never reached who took its values."""

    async def cut_off() -> AsyncIterator[int]:
        yield 1
        raise asyncio.CancelledError

    async with CancellableStream(cut_off()) as pumped:
        assert await anext(pumped) == 1
        async with asyncio.timeout(20):
            with pytest.raises(Unavailable, match="was interrupted"):
                await anext(pumped)


async def test_the_requests_of_a_call_are_cancelled_when_the_server_ends_it() -> None:
    never = asyncio.get_running_loop().create_future()
    waiting = asyncio.Event()

    async def requests():
        yield b"hello"
        waiting.set()
        yield await never

    async def respond(requests, context):
        await waiting.wait()
        return b"enough"

    methods = {"Talk": grpc.stream_unary_rpc_method_handler(respond)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("test", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            assert await start_call(channel.stream_unary("/test/Talk"), requests()) == b"enough"
            await until(never.cancelled)
    finally:
        await server.stop(0)
