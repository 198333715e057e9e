"""Helpers for streaming calls: the first message, relaying a stream, and results in parts."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, cast

import grpc

from swarm.basics.errors import InvalidArgument, Unavailable, from_rpc
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled


async def in_parts[T](
    collect: Callable[[Callable[[T], None]], Awaitable[object]], interval: float | None
) -> AsyncGenerator[tuple[list[T], bool]]:
    """Runs `collect`, which passes each result to its argument. Yields the new results, and whether they are the last: when
    `collect` ends, and before that every `interval` seconds, even if there are none."""
    results: list[T] = []
    collecting = asyncio.ensure_future(collect(results.append))
    is_last = False
    try:
        while not is_last:
            await asyncio.wait([collecting], timeout=interval)
            if is_last := collecting.done():
                collecting.result()
            part = results.copy()
            results.clear()
            yield part, is_last
    finally:
        await cancel_and_wait(collecting)


def start_call[T](method: Callable[..., T], requests: Any, **options: Any) -> T:
    """Calls a method of a stub with a request or an iterator of requests. An iterator is cancelled when the call ends.

    If the other side ends a call, gRPC leaves its task waiting for the next request forever."""
    if not isinstance(requests, AsyncIterator):
        return method(requests, **options)

    async def until_done() -> AsyncIterator[Any]:
        reading = asyncio.current_task()
        assert reading is not None
        cast(Any, call).add_done_callback(lambda _: reading.cancel())
        async for request in requests:
            yield request

    call = method(until_done(), **options)
    return call


async def first_of[T](requests: AsyncIterator[T], part: str) -> T:
    """The first message of a stream, which must hold `part`. Raises InvalidArgument."""
    first: Any = await anext(requests, None)
    if first is None:
        raise InvalidArgument("nothing was sent")
    if first.WhichOneof("part") != part:
        raise InvalidArgument(f"the first message must hold the {part}")
    return cast(T, first)


async def relayed[T, ResponseT](
    method: Callable[..., grpc.aio.StreamStreamCall[T, ResponseT]],
    first: T,
    requests: AsyncIterator[T],
    peer: str,
    *,
    handshake: bool = False,
) -> AsyncGenerator[ResponseT]:
    """Calls `method` of `peer` with `first` and then `requests`, and yields its responses. A slow reader on either
    side slows down the other side. Raises the peer's error, or Unavailable if the connection breaks.

    With `handshake`, `requests` wait for the response to `first`. If the peer refuses `first` while we write another
    request, gRPC may report a broken connection instead of the reason."""
    call = method()
    responded = asyncio.Event()

    async def send() -> None:
        try:
            await call.write(first)
            if handshake:
                await responded.wait()
            async for request in requests:
                await call.write(request)
            await call.done_writing()
        except grpc.aio.AioRpcError, asyncio.InvalidStateError:  # reading the responses raises the reason
            raise_if_cancelled()
        except BaseException:
            call.cancel()  # the peer must neither wait for the rest nor take a part for the whole
            raise

    sending = asyncio.create_task(send())
    try:
        async for response in call:
            responded.set()
            yield response
    except grpc.aio.AioRpcError as error:
        raise_if_cancelled()
        raise from_rpc(error, peer) from error
    except asyncio.CancelledError:  # the channel was closed, for example after our certificate was renewed
        raise_if_cancelled()
        raise Unavailable(f"the connection to {peer} was replaced; try again") from None
    finally:
        call.cancel()
        await cancel_and_wait(sending)


async def converse[T, ResponseT](
    method: Callable[..., Any], first: T, answer: Callable[[ResponseT], Awaitable[T | None]]
) -> ResponseT | None:
    """Calls `method` of a stub with `first`, and then sends what `answer` returns for each response.

    Returns the last response, or None. Raises what gRPC or `answer` raises."""
    answers: asyncio.Queue[T | None] = asyncio.Queue()

    async def requests() -> AsyncIterator[T]:
        yield first
        while (request := await answers.get()) is not None:
            yield request

    call, response = method(requests()), None
    try:
        async for response in call:
            if (request := await answer(response)) is not None:
                answers.put_nowait(request)
    finally:
        answers.put_nowait(None)
        call.cancel()
    return response
