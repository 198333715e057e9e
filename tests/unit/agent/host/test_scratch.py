"""Scratch directories."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from agent.host.disk import scratch
from tests.support.waiting import idle


async def test_it_is_removed_although_the_call_is_cancelled_during_the_clean_up(tmp_path: Path) -> None:
    """If a client dies, its stream ends first, and the cancellation follows."""
    loop, free = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    busy = loop.run_in_executor(None, free.wait)

    async def serve() -> None:
        async with scratch(tmp_path) as directory:
            (directory / "file").touch()

    call = asyncio.create_task(serve())
    await idle()
    call.cancel()
    await idle()
    free.set()
    await asyncio.gather(call, busy, return_exceptions=True)
    assert not list(tmp_path.iterdir())
