"""`python -m orchestrator.manager`, which also logs how long its event loop stalls. `tests.bench.stalls` reads those lines."""

import asyncio
import os
import sys
import time

from swarm.rpc import loop

from orchestrator.manager.__main__ import main

TICK = 0.002  # seconds
LEAST = 0.002  # seconds; shorter stalls are not logged
PREFIX = "stall"
FIGURES = CALLBACK, TURN, WALL = ("callback", "turn", "wall")


def _note(figure: str, seconds: float) -> None:
    if seconds >= LEAST:
        os.write(sys.stderr.fileno(), f"{PREFIX} {figure} {seconds:.4f}\n".encode())


def _timed_callback(handle: asyncio.Handle, run=asyncio.Handle._run) -> None:
    began = time.thread_time()
    run(handle)
    _note(CALLBACK, time.thread_time() - began)


def _tick(cpu: float, due: float) -> None:
    """A timer waits for all callbacks of a turn, and for the threads that hold the GIL."""
    _note(TURN, time.thread_time() - cpu)
    _note(WALL, time.monotonic() - due)
    asyncio.get_running_loop().call_later(TICK, _tick, time.thread_time(), time.monotonic() + TICK)


async def _ticking(manager) -> None:
    _tick(time.thread_time(), time.monotonic())
    await manager


if __name__ == "__main__":
    plain_run = loop.run
    asyncio.Handle._run, loop.run = _timed_callback, lambda manager: plain_run(_ticking(manager))
    sys.exit(main())
