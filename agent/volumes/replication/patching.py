"""Passes the patches (changed blocks) from a gRPC stream to the thread that writes them (`blocks.spares`)."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncGenerator, Coroutine
from pathlib import Path
from typing import Any

from swarm.basics.errors import Conflict
from swarm.concurrency.cancellation import run_shielded
from swarm.v1.copies_pb2 import CopyTransfer, FilePatch

from agent.host.disk import disk_error
from agent.volumes.copies import CopyStore

SIGN_INTERVAL = 10.0  # seconds between two signs of life for the sender
STOP_DELAY = 0.1  # seconds until the thread notices that the call has ended
CHECKED_BYTES = 16 << 20  # between two checks of the free space


async def apply_patches(
    copies: CopyStore, volume: str, target: Path, patches: AsyncGenerator[FilePatch]
) -> AsyncGenerator[CopyTransfer]:
    """Writes the patches into the incoming copy at `target`.

    That can take long, because a file may have to be copied whole. So it regularly yields an empty response, which
    shows the sender that this node is alive."""
    spares, loop, abandoned = copies.spare_files(volume), asyncio.get_running_loop(), threading.Event()
    room = 0.0  # bytes until the next check

    def run_in_event_loop[T](work: Coroutine[Any, Any, T]) -> T:
        future = asyncio.run_coroutine_threadsafe(work, loop)
        while not abandoned.is_set():
            with contextlib.suppress(TimeoutError):
                return future.result(STOP_DELAY)
        future.cancel()
        raise InterruptedError

    async def next_patch() -> FilePatch | None:
        return await anext(patches, None)

    def check_free_space(size: int) -> None:
        nonlocal room
        if (room := room - size) < 0 or abandoned.is_set():
            room = min(run_in_event_loop(copies.writable_bytes(volume)), CHECKED_BYTES) - size

    messages = iter(lambda: run_in_event_loop(next_patch()), None)
    applying = asyncio.create_task(asyncio.to_thread(spares.apply_patches, target, messages, check_free_space))
    try:
        while not (await asyncio.wait([applying], timeout=SIGN_INTERVAL))[0]:
            yield CopyTransfer(data=b"")
        await applying
    except OSError as error:
        raise disk_error(error, target) from error
    except Conflict:
        spares.moment = ""
        raise
    finally:
        abandoned.set()
        await run_shielded(asyncio.wait([applying]))  # the thread must not write after the volume is released
